"""Removes members from the cluster after a scale-down, so that they no longer count towards the quorum.

A missing pod is not enough to remove a member, because the pod usually returns with its volume. A member has left
permanently only if its ordinal is no longer in the StatefulSet's range (`is_scaled_away`). Two processes act on that:

- The departing agent requests its own removal at the end of its shutdown, and waits for it (`complete_scaling`). Until
  then, it keeps voting and forwarding requests.
- Whenever a pod has been removed, and every 30 seconds, the leader checks for disconnected members. It removes a member
  if the scale-down affects its pod and that pod is gone or terminating. This covers pods that were killed, or that
  stopped while the Kubernetes API was down.

Raft removes one member at a time, and only while the remaining members have a quorum. No member is removed while the
Kubernetes API is unavailable.
"""

import asyncio
import logging
from typing import Final

import msgspec

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pod_model import pod_ordinal
from raftq_k8s.kube.errors import KubeBusy, KubeError
from raftq_k8s.kube.objects import StatefulSet
from raftq_k8s.kube.resources import POD_METADATA, STATEFUL_SETS
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.node.events.bus import RaftEvent
from raftq_k8s.raft.types import MemberId

log = logging.getLogger(__name__)

_POLL_S: Final = 0.05


class MemberTimings(msgspec.Struct, frozen=True):
    """Intervals and timeouts of the member controller, in seconds."""

    check: float = 30.0
    """Interval at which the leader checks for members to remove after a scale-down."""
    retry: float = 0.5
    """Minimum delay before `complete_scaling` reads the StatefulSet again after a response with status 429."""
    complete: float = 15.0
    """Maximum seconds that an agent delays its exit so that a scale-down can finish.

    The wait matters because the cluster may lose its quorum if a member exits before it has been removed.
    """


def is_scaled_away(member: MemberId, statefulset: StatefulSet | None) -> bool:
    """Return whether the StatefulSet has been scaled down so that it no longer includes this member's pod.

    Return `False` if the StatefulSet was deleted (`None`), is being deleted, or is scaled to 0. The whole cluster stops
    in those cases, and all members keep their membership so that they can return together.
    """
    if statefulset is None or statefulset.metadata.deletion_timestamp is not None or not statefulset.spec.replicas:
        return False
    ordinal = pod_ordinal(member, statefulset.metadata.name)
    start = statefulset.spec.ordinals.start
    replicas = statefulset.spec.replicas
    return ordinal is not None and ordinal not in range(start, start + replicas)


def setup(context: Context) -> None:
    context.manager.add("members", MemberController(context))


class MemberController(Reconciler):
    def __init__(self, context: Context, timings: MemberTimings = MemberTimings()) -> None:  # noqa: B008 (it is frozen)
        super().__init__(log, RetryDelays.between(timings.check, timings.check))
        self._client = context.client
        self._node = context.node
        self._member = context.settings.member
        self._statefulset = context.settings.pods.statefulset
        self._timings = timings
        self._may_lead = context.settings.may_lead

    async def reconcile(self) -> Result:
        await self._remove_departed_members()
        return Result(requeue_after=self._timings.check)

    def describe_failure(self, error: KubeError) -> str:
        return "cannot check whether disconnected members should be removed after a scale-down (will retry)"

    async def complete_scaling(self) -> None:
        """Delay this agent's exit until a scale-down in progress has finished. Await this at the end of a shutdown.

        If the scale-down removes this member, it requests its own removal. Otherwise, it keeps running while departing
        members are connected, because they may need its vote. This case arises when one upgrade both scales down and
        changes the pod template. The member then also becomes eligible for election again, because only a leader can
        remove members.

        After `MemberTimings.complete` seconds, or if the StatefulSet cannot be read, log a warning and return.
        """
        if self._node.status().cluster is None:
            return
        waiting_for = "the Kubernetes API is busy or slow"
        try:
            async with asyncio.timeout(self._timings.complete):
                statefulset = await self._read_statefulset_of_busy_api()
                waiting_for = "a member was not removed in time"
                if is_scaled_away(self._member, statefulset):
                    log.info("leaving the cluster because a scale-down of the StatefulSet removes this pod")
                    self._node.members.leave()
                elif self._may_lead and self._is_scaling(statefulset):
                    self._node.set_eligible(True)
                while self._is_scaling(statefulset):  # noqa: ASYNC110 (no event to wait for)
                    await asyncio.sleep(_POLL_S)
        except (TimeoutError, KubeError) as error:
            log.warning(
                "shutting down without confirming that any scale-down is complete: %s. If the StatefulSet was scaled "
                "down, the leader will keep trying to remove the surplus members. It can remove them only while the "
                "cluster has a quorum and is not paused",
                error if isinstance(error, KubeError) else waiting_for,
            )

    def _is_scaling(self, statefulset: StatefulSet | None) -> bool:
        """Return whether a scale-down still needs this member to run, as `complete_scaling` describes."""
        if is_scaled_away(self._member, statefulset):
            return self._node.status().fenced is None  # until it is fenced, its removal may be uncommitted
        connected = [member.name for member in self._node.members.statuses() if member.connected]
        return any(is_scaled_away(name, statefulset) for name in connected)

    async def _remove_departed_members(self) -> None:
        if self._node.status().quorum_left_ms <= 0:
            return  # this node does not lead, or has no quorum
        missing = [member.name for member in self._node.members.statuses() if not member.connected]
        if not missing:
            return
        statefulset = await self._client.find(STATEFUL_SETS, self._statefulset)
        for name in missing:
            if is_scaled_away(name, statefulset) and await self._is_pod_leaving(name):
                log.info("removing member %s because a scale-down of the StatefulSet deleted its pod", name)
                await self._node.dispatch(RaftEvent.ACK_NODE, {"id": name, "time": 0, "leave": True})

    async def _read_statefulset_of_busy_api(self) -> StatefulSet | None:
        """Read the StatefulSet, retrying while the API responds with 429. Raises `KubeError` for other failures."""
        while True:
            try:
                return await self._client.find(STATEFUL_SETS, self._statefulset)
            except KubeBusy as error:
                self._loop.report("cannot check yet whether a scale-down removes this pod (will retry)", error)
                await asyncio.sleep(max(self._timings.retry, error.retry_after_s))

    async def _is_pod_leaving(self, name: MemberId) -> bool:
        """Return whether the pod is gone or terminating. As long as it is neither, a scale-down may still be undone."""
        pod = await self._client.find(POD_METADATA, name)
        return pod is None or pod.deletion_timestamp is not None
