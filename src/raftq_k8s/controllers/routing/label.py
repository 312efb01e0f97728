"""Keeps the leader label on the Raft leader's pod. This module sends the writes that `label_rules.py` computes.

The controller reconciles when this node's role changes, when a watch reports a change by someone else (`pod_changed`),
about every 30 seconds in case the watch missed a change, and sooner after a failure. It writes nothing if the pods are
already correct. Errors of the Kubernetes API never reach the caller. The agent waits for the controller only at startup
(`clear_own_label`) and at shutdown (`release`), both times with a timeout. `endpoint_check.py` contains the steps that
follow once the label is set.

Three parts postpone writes, which the protocol allows at any time. A new leader gives the bridge time to copy the
former leader's endpoints (`bridge.py`), and Kubernetes a moment to notice the fence (`endpoint_check.py`). A former
leader may hold its label until it has a successor (`hold.py`).
"""

import asyncio
import contextlib
import logging
from collections import Counter
from enum import Enum, auto
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pod_model import LEADER, LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.controller import PodController
from raftq_k8s.controllers.routing import label_rules
from raftq_k8s.controllers.routing.bridge import BridgeController, Predecessor
from raftq_k8s.controllers.routing.endpoint_check import EndpointCheck
from raftq_k8s.controllers.routing.label_rules import label_patch
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.controllers.routing.services import LabelServices
from raftq_k8s.kube.errors import (
    KubeConflict,
    KubeError,
    KubeForbidden,
    KubeInvalid,
    KubeNotFound,
    KubeRejected,
    KubeUnreachable,
)
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.node.histograms import Histogram
from raftq_k8s.node.serving_role import Leading, NotLeading, watch_serving_role
from raftq_k8s.raft.types import NO_TERM, MemberId, Term
from raftq_k8s.util import log_markers
from raftq_k8s.util.control_loop import all_completed, backoff, loop_time

log = logging.getLogger(__name__)

_LAG_BUCKETS_S: Final = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)
_MAX_ROUNDS: Final = 10
"""Maximum number of steps in one reconciliation. Each step lists the pods or sends a batch of label writes.

If the steps are not enough, the controller retries after a delay.
"""


class LabelTimings(RetryDelays, frozen=True):
    """Intervals and timeouts of the label controller, in seconds."""

    check: float = 32.0
    """Seconds between periodic requests to list the pods.

    The default keeps an idle follower at about 120 API reads an hour.
    """
    bridge: float = 0.2
    """Maximum seconds that a new leader waits for the bridge before it moves the label."""
    bridge_while_served: float = 3.0
    """The same limit while the former leader still serves. The label must move within `bridge_rules.LIMIT_S`."""
    removal: float = 0.2
    """Maximum seconds that a new leader waits for Kubernetes to remove the former leader from the Services."""
    endpoints: float = 3.0
    """Seconds that a new leader waits before each check of the Services' endpoints.

    Kubernetes usually updates them within 50 ms, but a busy or backing-off controller needs one or two seconds.
    """
    clear: float = 2.0
    """Seconds allowed at startup for removing a stale leader label from this pod (`clear_own_label`)."""
    release: float = 1.0
    """Seconds allowed at shutdown for removing the leader label from this pod (`release`)."""
    fence: float = 1.0
    """Maximum seconds that a former leader waits for its successor to remove its label, before it does so itself."""


class _Outcome(Enum):
    SETTLED = auto()
    """The labels need no further writes from this member."""
    OUTRANKED = auto()
    """A pod shows a higher term, so this leader steps down."""
    BLOCKED = auto()
    """This leader may not label its pod (see `LabelDecision.blocked_by`)."""
    CONTENDED = auto()
    """The pods kept changing for `_MAX_ROUNDS` steps."""


def setup(context: Context) -> None:
    controller = context.manager.add("label", LabelController(context))
    context.transfers.subscribe(lambda target: controller.leave_label_to_successor())


class LabelController(Reconciler):
    def __init__(self, context: Context, timings: LabelTimings = LabelTimings()) -> None:  # noqa: B008 (it is frozen)
        super().__init__(log, timings)
        self._client = context.client
        self._node = context.node
        self._pod_controller = context.manager.get(PodController)
        self._pod_set = context.settings.pods
        self._member = context.settings.member
        self.state = label_rules.LabelState(self._member, context.settings.pod_uid)
        self._routing_role = context.manager.get(RoutingRole)
        self._bridge = context.manager.find(BridgeController)
        self._predecessor = None if self._bridge is None else Predecessor(context)
        self._application = context.application
        self._timings = timings

        self._role: Leading | NotLeading | None = None
        self._listed_at = 0.0
        """The time at which the pods were last listed, on the event loop's clock."""
        self._events: dict[MemberId, ObservedPod | None] = {}
        """The pods from unprocessed watch events, by name. A value of `None` means that the pod was deleted."""
        self._may_be_labelled = True
        """Whether this agent's pod may have the leader label, according to the latest API responses."""
        self._releasing = False
        self._fence_expected_until = 0.0
        self._handed_over_in = NO_TERM
        """The term of the last transfer. Watch events may be late, so only one with a higher term shows the fence."""
        self._fenced = asyncio.Event()
        self._lock = asyncio.Lock()
        self._must_list = True
        self._reconciled_as: Leading | NotLeading | None = None
        """This member's role at the end of the last reconciliation."""
        self._elected_at: float | None = None
        self._bridge_timer: asyncio.Task[None] | None = None
        """Runs from this member's election until the label may wait no longer for the bridge."""
        self._foreign_leaders: tuple[str, ...] = ()
        self._endpoint_check = EndpointCheck(
            context,
            LabelServices(context) if self._bridge is None else self._bridge.services,
            timings.endpoints,
            has_bridge=self._bridge is not None,
            is_needed=self._needs_endpoint_check,
            write_label_again=self._write_label_again,
        )
        self._pod_controller.subscribe(self.pod_changed)
        self._routing_role.subscribe(self._routing_role_changed)

        self.writes = Counter(written=0, conflict=0, gone=0, rejected=0, unreachable=0, withheld=0)
        """Number of label writes by outcome. A withheld write was not sent, because this member's role had changed."""
        self.pending = False
        """Whether the pods' role labels still need to be checked or updated, for example after a change of leader."""
        self.labelled_leaders: int | None = None
        """Number of pods with the leader label, or `None` from a change of this member's role until the next count."""
        self.labelled: dict[MemberId, bool] = {}
        """Whether each pod had the leader label in its last watch event. On a follower, `state` may be older."""
        self.lag = Histogram(_LAG_BUCKETS_S)
        """Histogram of the seconds from when this member starts to serve as the leader until its pod has the label."""

    async def clear_own_label(self) -> None:
        """Try to remove a leader label that a previous process left on this pod. Await this before starting Raft."""
        try:
            async with asyncio.timeout(self._timings.clear):
                await self._remove_own_label()
        except TimeoutError:
            log.warning(
                "timed out checking this pod for a stale leader label because the Kubernetes API is slow or "
                "unavailable; the check will be retried"
            )

    def leave_label_to_successor(self) -> None:
        """Give the next leader up to `LabelTimings.fence` seconds to remove this pod's leader label.

        The successor removes the old label and sets its own in quick succession, which minimizes the time without a
        labelled pod. That gap matters: a kube-proxy that syncs during it refuses connections for its whole
        `minSyncPeriod`. Postponing is safe, because the label protocol allows any write to be late.

        Do nothing if the agent manages an application. It has already been stopped, so it must not get traffic.
        """
        leadership = self._node.leadership()
        if leadership.role != "leader":
            return  # an earlier transfer has succeeded, and no fence will exceed its successor's term
        if self._application is None and self._may_be_labelled:
            self._fence_expected_until = loop_time() + self._timings.fence
            self._handed_over_in = leadership.term
            self._fenced.clear()

    async def _wait_for_fence(self) -> None:
        if loop_time() < self._fence_expected_until:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(self._fence_expected_until):
                    await self._fenced.wait()

    async def release(self) -> None:
        """Try to remove this pod's leader label, because the process is about to exit. The label is never set again."""
        await self._wait_for_fence()
        self._releasing = True
        self._client.time_limits.start_again()
        self._loop.enqueue()
        try:
            async with asyncio.timeout(self._timings.release):
                await self._remove_own_label()
        except TimeoutError:
            log.warning(
                "timed out making sure that this pod has no leader label, because the Kubernetes API is slow or "
                "unavailable; if the pod still has the label, the next leader will remove it"
            )

    def pod_changed(self, name: MemberId, pod: ObservedPod | None) -> None:
        """Record a watch event for a pod, and wake the controller. `pod` is `None` if the pod was deleted."""
        self._events[name] = pod
        if pod is None:
            self.labelled.pop(name, None)
        else:
            self.labelled[name] = pod.role == LEADER
        if name == self._member and (pod is None or pod.annotations.term > self._handed_over_in):
            self._fenced.set()
        self._loop.enqueue()

    async def run(self) -> None:
        self._role = None
        self.pending = True  # the first reconcile starts before the first call of `_role_changed`
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(watch_serving_role(self._node, self._application, self._role_changed))
                tasks.create_task(super().run())
                tasks.create_task(self._endpoint_check.run())
        finally:
            self._cancel_bridge_timer()

    def _role_changed(self) -> None:
        role = self._current_role()
        if role != self._role:
            self._role = role
            self._elected_at = loop_time() if isinstance(role, Leading) else None
            self._cancel_bridge_timer()
            if self._predecessor is not None and isinstance(role, Leading):
                self._bridge_timer = asyncio.create_task(self._run_bridge_timer(self._predecessor))
            self.labelled_leaders = None
            self.pending = True
            self._client.time_limits.start_again()
            self._loop.enqueue()

    def _current_role(self) -> Leading | NotLeading:
        return NotLeading() if self._releasing else self._routing_role.current(self._application)

    def _routing_role_changed(self) -> None:
        self._role_changed()
        self._loop.enqueue()

    def _holds_label(self) -> bool:
        return self._routing_role.is_holding and not self._releasing

    async def throttle(self) -> None:
        await self._wait_for_fence()

    def is_urgent(self) -> bool:
        """Return whether this member's role has changed, or whether it may have the label without leading."""
        must_remove_label = self._may_be_labelled and isinstance(self._role, NotLeading)
        return must_remove_label or self._role != self._reconciled_as

    async def reconcile(self) -> Result:
        # After a change of role, reuse the last known state, so that a deposed leader removes its label quickly.
        self._must_list = self._must_list or not self._was_enqueued or self._consume_events()
        try:
            async with self._lock:
                outcome = await self._update_labels(refresh=self._must_list)
        finally:
            self._reconciled_as = self._role
        self._must_list = outcome is _Outcome.CONTENDED
        self.pending = outcome is not _Outcome.SETTLED
        return Result(max(0.0, self._listed_at + self._timings.check - loop_time()), is_unfinished=self.pending)

    def describe_recovery(self) -> str:
        return "the role labels of the pods need no further changes from this member"

    def describe_failure(self, error: KubeError) -> str:
        match error:
            case KubeForbidden():
                return (
                    "the Kubernetes API refused a request to read or label the pods (403). If an RBAC permission is "
                    f"missing, {log_markers.ROLE_MISSING} of the chart to this pod's ServiceAccount"
                )
            case KubeInvalid():
                return "the Kubernetes API rejected a request to update the leader label"
            case _:
                return "cannot check or update the leader label, because a Kubernetes API request failed (will retry)"

    async def _update_labels(self, *, refresh: bool) -> _Outcome:
        """Update the pods' role labels to match this member's role. With `refresh`, list the pods first."""
        if isinstance(self._current_role(), NotLeading):  # a deposed leader may be unable to list the pods
            await self._send(() if self._holds_label() else self._removal(), NotLeading())
        must_list = refresh or self._member not in self.state.pods
        for _ in range(_MAX_ROUNDS):
            await self._wait_for_fence()  # a transfer may have begun during the previous step
            role = self._current_role()
            if isinstance(role, Leading):
                self._report_election(role)
            decision = None if must_list else self.state.decide(role)
            if decision is None:
                must_list = False
                await self._list_pods(role)
                continue
            self._report(decision)
            if decision.higher_term is not None:
                self._node.observe_term(decision.higher_term)
                return _Outcome.OUTRANKED
            if decision.blocked_by is not None:
                return _Outcome.BLOCKED
            if not decision.writes or self._holds_label():
                return _Outcome.SETTLED
            await self._wait_for_bridge(role)
            if any(map(self._unlabels_another_pod, decision.writes)):
                await self._fence_predecessor(decision.writes, role)
            else:
                await self._send(decision.writes, role)
        return _Outcome.CONTENDED

    async def _fence_predecessor(self, writes: tuple[label_rules.LabelWrite, ...], role: Leading | NotLeading) -> None:
        """Send the fences, and give Kubernetes time to notice them. The wait begins early to keep the gap short."""
        removal = asyncio.create_task(self._endpoint_check.wait_for_removal(self._timings.removal))
        try:
            await self._send(writes, role)
            if self.labelled_leaders == 0:
                await removal
        finally:
            removal.cancel()

    def _unlabels_another_pod(self, write: label_rules.LabelWrite) -> bool:
        pod = self.state.pods.get(write.name)
        return write.name != self._member and isinstance(pod, ObservedPod) and pod.role == LEADER

    async def _wait_for_bridge(self, role: Leading | NotLeading) -> None:
        timer = self._bridge_timer
        if self._bridge is None or timer is None or self._elected_at is None or not isinstance(role, Leading):
            return
        prepared = asyncio.create_task(self._bridge.wait_until_prepared(role.term))
        try:
            done, _ = await asyncio.wait((prepared, timer), return_when=asyncio.FIRST_COMPLETED)
        finally:
            prepared.cancel()
        if prepared in done:
            self._loop.resolved(source="bridge")
        elif not timer.cancelled():
            self._loop.report(
                "moving the leader label without waiting longer for the bridge, so Services that select the label "
                "may be empty for a moment. The Kubernetes API or this agent is slow",
                source="bridge",
            )

    async def _run_bridge_timer(self, predecessor: Predecessor) -> None:
        earliest_end = loop_time() + self._timings.bridge
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._timings.bridge_while_served):
                await predecessor.wait_while_serving(first_answer_s=self._timings.bridge)
        await asyncio.sleep(earliest_end - loop_time())

    def _cancel_bridge_timer(self) -> None:
        if self._bridge_timer is not None:
            self._bridge_timer.cancel()
            self._bridge_timer = None

    def _removal(self) -> tuple[label_rules.LabelWrite, ...]:
        """Return the write that labels this agent's pod as a follower, unless it has that label or is unknown."""
        return label_rules.decide_label_writes(self.state.pods, self.state.own, NotLeading()).writes

    async def _remove_own_label(self) -> None:
        """Remove the leader label from this agent's pod. Retry on failure, unless the API has rejected a request.

        This ignores `Retry-After` and has no timeout, so the caller must limit the time.
        """
        failures = 0
        async with self._lock:
            while True:
                try:
                    await self._read_pod(self._member)
                    if not self._removal():
                        return
                    await self._send(self._removal(), NotLeading())
                    if not self._removal():
                        return
                except KubeError as error:
                    self._loop.report(self.describe_failure(error), error)
                    if isinstance(error, KubeRejected):
                        return
                failures += 1
                await asyncio.sleep(backoff(failures, self._timings.retry, self._timings.retry_cap))

    def _consume_events(self) -> bool:
        """Clear the queued watch events, and return whether any of them requires listing the pods again.

        Events that only confirm this agent's own writes do not count.
        """
        events, self._events = self._events, {}
        return any(self._requires_list(name, pod) for name, pod in events.items())

    def _requires_list(self, name: MemberId, pod: ObservedPod | None) -> bool:
        known = self.state.pods.get(name)
        if pod is None or not isinstance(known, ObservedPod):
            return isinstance(known, ObservedPod) is (pod is None)
        if (pod.uid, pod.terminating) != (known.uid, known.terminating):
            return True
        # A follower lists the pods whenever its own pod changes, so that it need not do so as the next leader. With an
        # outdated version, its label write would conflict after the fence, while Services have no endpoint.
        if name == self._member and not isinstance(self._role, Leading):
            return pod.resource_version != known.resource_version
        return isinstance(self._role, Leading) and (pod.role, pod.annotations) != (known.role, known.annotations)

    async def _list_pods(self, role: Leading | NotLeading) -> None:
        self._listed_at = loop_time()
        leadership = self._node.leadership()
        listed = await self._pod_controller.list()
        self.state.listed(listed, role, leadership.term if leadership.leader is not None else None)
        self._check_own_pod()
        # A pod whose labels were changed may be missing from the list.
        unlisted = {self._member, *(role.voters if isinstance(role, Leading) else ())} - self.state.pods.keys()
        await all_completed(self._read_pod(name) for name in unlisted)
        self._count_leaders()

    async def _read_pod(self, name: MemberId) -> None:
        self.state.read(name, await self._pod_controller.read(name))
        self._check_own_pod()

    async def _send(self, writes: tuple[label_rules.LabelWrite, ...], role: Leading | NotLeading) -> None:
        await all_completed(self._write(write, role) for write in writes)
        self._count_leaders()

    async def _write(self, write: label_rules.LabelWrite, role: Leading | NotLeading) -> None:
        if self._current_role() != role:
            self.writes["withheld"] += 1
            return
        self._may_be_labelled |= write.name == self._member and write.role == LEADER
        try:
            written = await self._pod_controller.patch(write.name, label_patch(write, self._pod_set.label_key))
        except KubeNotFound:
            self.writes["gone"] += 1
            self.state.not_found(write)
        except KubeConflict:
            self.writes["conflict"] += 1
            self.state.conflict(write)
            self._must_list = True  # in the next reconciliation, if this one fails or keeps conflicting
            await self._read_pod(write.name)
        except KubeUnreachable:
            self.writes["unreachable"] += 1
            self.state.outcome_unknown(write)
            raise
        except KubeRejected:
            self.writes["rejected"] += 1
            raise
        else:
            self.writes["written"] += 1
            self.state.written(write, written)
            self._check_own_pod()
            log.info(
                "set the label %s=%s on pod %s (step: %s)",
                self._pod_set.label_key,
                write.role,
                write.name,
                write.purpose,
            )

    def _check_own_pod(self) -> None:
        pod = self.state.pods.get(self._member)
        if not isinstance(pod, ObservedPod):
            return
        self._may_be_labelled = pod.role == LEADER
        if self.state.own is None:
            self.state.own = label_rules.OwnPod(pod.name, pod.uid)

    def _count_leaders(self) -> None:
        pods = self.state.pods.values()
        self.labelled_leaders = sum(isinstance(pod, ObservedPod) and pod.role == LEADER for pod in pods)

    def _report_election(self, role: Leading) -> None:
        """Once this pod has the leader label after an election, record the delay and notify `EndpointCheck`."""
        pod = self.state.pods.get(self._member)
        if self._elected_at is None or not isinstance(pod, ObservedPod):
            return
        if (pod.role, pod.annotations) == (LEADER, LeaderAnnotations.by(role)):
            self.lag.observe(loop_time() - self._elected_at)
            self._elected_at = None
            self._endpoint_check.labelled(role.term, pod.uid)

    def _needs_endpoint_check(self, term: Term) -> bool:
        role = self._current_role()
        return isinstance(role, Leading) and role.term == term

    async def _write_label_again(self) -> bool:
        """Remove this pod's leader label, and set it again if this member leads. Return whether the removal worked."""
        async with self._lock:
            try:
                await self._send(self._removal(), self._current_role())
                pod = self.state.pods.get(self._member)
                is_removed = isinstance(pod, ObservedPod) and pod.role != LEADER
                await self._update_labels(refresh=False)
                return is_removed
            finally:
                self._loop.enqueue()

    def _report(self, decision: label_rules.LabelDecision) -> None:
        if decision.foreign_leaders != self._foreign_leaders:
            self._foreign_leaders = decision.foreign_leaders
            if decision.foreign_leaders:
                log.error(
                    "the leader's traffic may reach pods outside this StatefulSet. These pods match the "
                    "StatefulSet's selector and have the leader label: %s",
                    ", ".join(decision.foreign_leaders),
                )
        if decision.higher_term is not None:
            self._loop.report(
                f"stepping down as leader and advancing to Raft term {decision.higher_term}: a pod is annotated with "
                "either a later term, or the same term with another cluster ID"
            )
        if decision.blocked_by is not None:
            self._loop.report("cannot label this pod as leader", decision.blocked_by)
