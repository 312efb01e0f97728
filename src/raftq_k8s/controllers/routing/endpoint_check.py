"""Helps Kubernetes to publish a new leader without delay, and creates an Event about the election.

The EndpointSlice controller of Kubernetes reads its own last write from a cache. If it sees the new label before that
cache shows the removal of the previous leader, it backs off. The back-off starts at one second and can grow to minutes,
but a further label change cuts it short. The leader takes two measures:

 1. Between the two writes that move the label, it waits a moment for Kubernetes to remove the previous leader.
 2. If the endpoints are still wrong some seconds later, it removes and reapplies its label, and again whenever they
    have changed but are still wrong. No pod has the label for a moment when it does so, which empties all these
    Services again. The leader therefore first waits long enough for a controller that is merely slow.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final

from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pod_model import pod_ordinal
from raftq_k8s.controllers.routing.services import RECENT_S, LabelServices
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeRejected
from raftq_k8s.kube.events import create_event
from raftq_k8s.kube.objects import ObjectReference, Uid
from raftq_k8s.node.status import Failover
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.status.change_reasons import describe_change
from raftq_k8s.util.control_loop import ControlLoop

log = logging.getLogger(__name__)

_MAX_CHECKS: Final = 40
"""Maximum number of times that a new leader checks whether the Services route to its pod.

The checks span about 2 minutes, because Kubernetes may need over a minute to resume updating endpoints after an API
outage.
"""
_REMOVAL_POLL_S: Final = 0.01


@dataclass(eq=False, repr=False)
class EndpointCheck:
    context: Context
    services: LabelServices
    interval_s: float
    _: KW_ONLY
    has_bridge: bool
    is_needed: Callable[[Term], bool]
    """Returns whether the endpoints must still be verified for the election in a given term."""
    write_label_again: Callable[[], Awaitable[bool]]
    """Removes and reapplies the leader label, and returns `True` if the removal succeeded."""

    def __post_init__(self) -> None:
        self._member = self.context.settings.member
        self._statefulset = self.context.settings.pods.statefulset
        self._loop = ControlLoop(log)
        self._labelled: asyncio.Queue[tuple[Term, Uid]] = asyncio.Queue()

    async def wait_for_removal(self, timeout_s: float) -> None:
        """Wait until Kubernetes has removed the agents' pods from the Services that select the label.

        Give up after `timeout_s` seconds, or if a request fails.
        """
        with contextlib.suppress(TimeoutError, KubeError):
            async with asyncio.timeout(timeout_s):
                while any((await self._routed_pods()).values()):  # noqa: ASYNC110 (the Role does not allow a watch)
                    await asyncio.sleep(_REMOVAL_POLL_S)

    def labelled(self, term: Term, uid: Uid) -> None:
        """Notify `run` that this agent's pod has received the leader label in `term`. `uid` is the pod's uid."""
        self._labelled.put_nowait((term, uid))

    async def run(self) -> None:
        """After each election of this member, create an Event and verify the Services' endpoints, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                term, uid = await self._labelled.get()
                await self._create_event(term, uid)
                tasks.create_task(self._check_endpoints(term, uid))  # the next Event must not wait

    async def _create_event(self, term: Term, uid: Uid) -> None:
        """Create the Kubernetes Event `LeaderElected` on this pod. A failed attempt is logged but not retried."""
        name = f"{self._member}.term-{term}.{uid[:8]}"
        message = _describe_election(self._member, term, self.context.node.failovers())
        pod = ObjectReference("Pod", self._member, uid)
        try:
            await create_event(self.context.client, name, pod, "LeaderElected", message)
        except KubeConflict:  # the Event exists, because this leader briefly lost its quorum in the same term
            pass
        except KubeError as error:
            self._loop.report("cannot create a Kubernetes Event about the change of leader", error, source="events")
        else:
            self._loop.resolved(source="events")

    async def _check_endpoints(self, term: Term, uid: Uid) -> None:
        """Poll the endpoints of the Services that select the label until each has this pod and no other agent's pod.

        Reapply the leader label if the endpoints are wrong, and again each time that they change but are still wrong.
        Give up after `_MAX_CHECKS` checks, if the Kubernetes API rejects a request, or when the check is no longer
        needed. A Service without EndpointSlices is ignored.
        """
        seen: dict[str | None, set[Uid]] = {}
        requested_s = 0.0
        for _ in range(_MAX_CHECKS):
            await asyncio.sleep(max(requested_s, self.interval_s))
            requested_s = 0.0
            if not self.is_needed(term):
                return
            try:
                wrong = self._stuck_services(await self._routed_pods(), uid)
                if not wrong:
                    return
                if not wrong.items() <= seen.items():
                    log.info(
                        "reapplying the leader label, because the endpoints of these Services do not match the new "
                        "leader yet: %s",
                        ", ".join(map(str, wrong)),
                    )
                    if await self.write_label_again():
                        seen = wrong
            except KubeRejected:
                return
            except KubeError as error:
                requested_s = error.retry_after_s

    def _stuck_services(self, routed: Mapping[str | None, set[Uid]], leader: Uid) -> dict[str | None, set[Uid]]:
        """Return the Services for which it is worth reapplying the label, with their pods.

        The bridge has spared a working Service any gap, so that Service must not pay for another one that is merely
        empty. Kubernetes may be unable to publish the pod there at all.
        """
        wrong = {service: pods for service, pods in routed.items() if pods != {leader}}
        if self.has_bridge and len(wrong) < len(routed):
            return {service: pods for service, pods in wrong.items() if pods}
        return wrong

    async def _routed_pods(self) -> dict[str | None, set[Uid]]:
        """Return the agents' pods that Kubernetes has published for each Service that selects the label."""
        try:
            names = [each.metadata.name for each in await self.services.list(max_age_s=RECENT_S)]
        except KubeRejected:  # a Role that the user has written may not allow this
            names = [object_names.leader_service(self._statefulset)]
        routed: dict[str | None, set[Uid]] = {}
        for each in await self.services.list_slices(names):
            ours = (pod.uid for pod in each.pods if pod_ordinal(pod.name, self._statefulset) is not None)
            routed.setdefault(each.service, set()).update(ours)
        return routed


def _describe_election(member: MemberId, term: Term, failovers: Sequence[Failover]) -> str:
    election = f"{member} was elected leader in term {term}"
    if failovers and failovers[-1].term == term and failovers[-1].from_ is not None:
        reason = f" ({describe_change(failovers[-1])})" if failovers[-1].is_timed else ""
        return f"{election}; the previous leader was {failovers[-1].from_}{reason}"
    return election
