"""The direct route: the Service `NAME-leader-direct`, whose endpoints the leader writes itself.

No pod has the labels that this Service selects, so Kubernetes adds no endpoints. A new leader replaces the address in
an EndpointSlice with its own. That is a single change to a single object, and traffic moves within 0.1 seconds. Routing
by label takes over a second: the old label is removed before the new one is added, and kube-proxy applies the second
change one second after the first.

There is one EndpointSlice for each IP family of the pods. `decide_route_write` returns the next write to a slice, given
the slice's state and this member's role. The function keeps no state.

Rules:

 1. *Conditional writes.* A write has no effect if the slice was changed or replaced after the decision (see
    `slice_writes`).
 2. *A higher term wins.* A leader writes its term along with its address. If it finds a higher term on the slice, it
    writes nothing and steps down, as it does for the leader label (see `label.protocol`).
 3. *One address.* A leader replaces the whole list of endpoints with its own address, or with an empty list while the
    application in its pod has not been promoted.
 4. *Other members only remove.* A member that does not lead may remove only the address of its own pod or of a pod that
    no longer exists. It leaves the term unchanged.

By rules 3 and 4, a slice never has more than one address, and that address belongs to the leader of the term on the
slice. An older leader never overwrites a newer one: by rule 1, its write would have been decided on the slice as the
newer leader left it, and by rule 2 such a write is not sent. The proof does not depend on clocks or on the order of
requests, so a write may arrive hours late. `tests/unit/controllers/test_direct_route_model.py` searches for
counterexamples.

*Deleted slices.* A recreated slice has no term. A leader that does not yet know that it was deposed could write its
address there, until its leader lease expires or the new leader overwrites the address. A slice is owned by the pod
whose address it contains and is deleted with that pod, so that no client waits for a pod that is gone. Before
Kubernetes 1.34, the garbage collector may delete a slice just after a new leader has taken it over
(kubernetes/kubernetes#114603). The leader therefore checks the slices again 6 seconds after its election.

*Stepping down.* A deposed leader leaves its address in place for the successor to replace. It forwards requests in the
meantime, and an empty slice would delay the switch by another second. It removes the address only if no leader is known
for 5 seconds, if it shuts down without a successor, or if its pod has an application that must no longer receive
traffic.
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.label.protocol import LeaderAnnotations
from raftq_k8s.controllers.own_route import OwnEndpoint, OwnRoute
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeForbidden, KubeInvalid, KubeNotFound
from raftq_k8s.kube.objects import Endpoint, EndpointSlice, PodReference, Uid
from raftq_k8s.kube.resources import ENDPOINT_SLICES, POD_METADATA, of_services
from raftq_k8s.kube.retry_delays import RetryDelays
from raftq_k8s.kube.runtime import ReconcileMetrics
from raftq_k8s.kube.slice_writes import CreateSlice, SliceWrite, WriteSlice, send
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import Leading, PromotedApplication, serving_role, watch_serving_role
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.util.control_loop import ControlLoop, all_completed

log = logging.getLogger(__name__)

_MAX_ROUNDS: Final = 10
"""Maximum number of attempts to update the EndpointSlices in one reconciliation.

If they are not enough, the controller retries after a delay.
"""

# --------------------------------------------------------------------------------------------------------------- rules


class Serving(msgspec.Struct, frozen=True):
    """The state of a leader that should publish its pod's address in the EndpointSlices."""

    leader: LeaderAnnotations


class Promoting(msgspec.Struct, frozen=True):
    """The state of a newly elected leader whose application is not ready for the leader's traffic yet.

    The EndpointSlices stay empty in the meantime.
    """

    leader: LeaderAnnotations


class Following(msgspec.Struct, frozen=True):
    """The state of a member that is not the leader.

    Such a member can remove addresses from EndpointSlices, but never adds any.
    """

    withdrawn: frozenset[Uid] = frozenset()
    """UIDs of the pods whose addresses this member should remove from the EndpointSlices.

    The address of any other pod stays until the next leader replaces it.
    """


RouteRole: TypeAlias = Serving | Promoting | Following


class HigherTerm(msgspec.Struct, frozen=True):
    """The decision that this leader must step down, because a newer leader has written the EndpointSlice.

    `term` is the Raft term to which this member must advance.
    """

    term: Term


RouteDecision: TypeAlias = SliceWrite | HigherTerm | None


def decide_route_write(observed: EndpointSlice | None, own: OwnEndpoint, role: RouteRole) -> RouteDecision:
    """Return the next write to an EndpointSlice, or `None` if this member has nothing to write.

    Return `HigherTerm` if a newer leader has written the slice. Pass `None` as `observed` if the slice does not exist.
    """
    match role:
        case Following(withdrawn):
            return _withdraw(observed, withdrawn)
        case Serving(leader):
            endpoints: tuple[Endpoint, ...] = (own.endpoint,)
        case Promoting(leader):
            endpoints = ()
    if observed is None:
        return CreateSlice(own.slice_name, own.service, own.address_type)
    shown = LeaderAnnotations.of(observed.metadata)
    if shown.win_over(leader):
        return HigherTerm(Term(max(shown.term, leader.term + 1)))
    if (shown, observed.endpoints or (), observed.ports) == (leader, endpoints, own.ports):
        return None
    return WriteSlice(observed, endpoints, own.ports, leader.encode(), owners=(own.pod,))


def _withdraw(observed: EndpointSlice | None, pods: frozenset[Uid]) -> WriteSlice | None:
    """Return a write that empties the EndpointSlice if it routes to one of `pods`. Otherwise return `None`."""
    if observed is None or not any(pod.uid in pods for pod in observed.pods):
        return None
    return WriteSlice(observed, ())


# --------------------------------------------------------------------------------------------------------- controller


class RouteTimings(RetryDelays, frozen=True):
    """Intervals and timeouts of the direct route controller, in seconds."""

    rejected_cap: float = 60.0
    leaderless: float = 5.0
    """Seconds that a member waits for a new leader before it removes a stale address from the EndpointSlices.

    A member removes only its own address or that of a deleted pod.
    """
    recheck: float = 6.0
    """Seconds to wait after a change of leader before reading the EndpointSlices again.

    This finds stale addresses, and refreshes the cached slices so that the next leader can write without reading first.
    """
    check: float = 600.0
    """Interval between checks of the EndpointSlices while nothing changes."""
    release: float = 1.0
    """Timeout for removing this pod's address during shutdown."""


def setup(context: Context) -> None:
    if (route := context.settings.direct_route) is not None:
        controller = DirectRouteController(context.client, context.node, route, application=context.application)
        controller.metrics = context.manager.metrics["direct-route"]
        context.manager.add("direct-route", controller)


class DirectRouteController:
    """Keeps the leader's address in the EndpointSlices of one Service.

    Failed Kubernetes API requests are logged and retried. The controller has its own loop instead of that of
    `kube/runtime.py`, because a deposed leader ignores `Retry-After` until its address is gone.
    """

    def __init__(
        self,
        client: KubeClient,
        node: Raftq,
        own: OwnRoute,
        *,
        application: PromotedApplication | None = None,
        timings: RouteTimings = RouteTimings(),  # noqa: B008 (it is frozen)
    ) -> None:
        self._client = client
        self._node = node
        self._own = own
        self._application = application
        self._timings = timings
        self._slices: dict[str, EndpointSlice] | None = None
        """The cached EndpointSlices, by name. `None` means that they must be read from the Kubernetes API again."""
        self._leadership: tuple[RouteRole, MemberId | None] | None = None
        """This member's role and the leader's name as last observed, used to detect changes."""
        self._may_be_routed = True
        """Whether an EndpointSlice may contain this pod's address, according to the latest API responses."""
        self._releasing = False
        self._lock = asyncio.Lock()
        self._loop = ControlLoop(log)
        self.metrics = ReconcileMetrics()
        self.pending = False
        """Whether the EndpointSlices still need to be checked or updated, for example after a change of leader."""

    async def run(self) -> None:
        """Keep the direct route up to date until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_serving_role(self._node, self._application, self._leadership_changed))
            tasks.create_task(self._reconcile_until_cancelled())

    async def release(self) -> None:
        """Stop publishing this pod's address, because the process is about to exit.

        If no other member is known to lead, or if the agent manages an application, also try to remove the address
        from the EndpointSlices. That attempt times out after `RouteTimings.release` seconds.
        """
        self._releasing = True
        try:
            async with asyncio.timeout(self._timings.release), self._lock:
                await self._reconcile()
        except (TimeoutError, KubeError) as error:
            log.warning(
                "could not check or update the Service %s before shutting down, so it may still route to this pod: %s",
                self._own.service,
                str(error) or "the Kubernetes API did not respond in time",
            )

    def _leadership_changed(self) -> None:
        leadership = (self._role(), self._node.leadership().leader)
        if leadership != self._leadership:
            self._leadership = leadership
            self.pending = True
            self._client.time_limits.start_again()
            self._loop.enqueue()

    def _role(self, absent: Iterable[Uid] = ()) -> RouteRole:
        """Return what this member should do with the direct route, as a `Serving`, `Promoting` or `Following` state.

        `absent` lists the pods that no longer exist.
        """
        leading = serving_role(self._node, None)
        if isinstance(leading, Leading) and not self._releasing:
            promoted = self._application is None or self._application.promoted_in() == leading.term
            annotations = LeaderAnnotations.by(leading)
            return Serving(annotations) if promoted else Promoting(annotations)
        if self._application is not None or self._lacks_successor():
            return Following(frozenset({self._own.pod.uid, *absent}))
        return Following()

    def _lacks_successor(self) -> bool:
        if self._releasing:
            return self._node.leadership().leader in (None, self._own.pod.name)
        return self._node.status().leaderless_ms >= self._timings.leaderless * 1000

    async def _reconcile_until_cancelled(self) -> None:
        changed = True
        while True:
            self._loop.dequeue()
            try:
                async with self._lock:
                    with self.metrics.measure():
                        self.pending = not await self._reconcile()
            except KubeError as error:
                self._loop.report(_describe(error), error)
                delay_s = self._timings.after_failure(self._loop, error)
                if not self._may_be_routed or not isinstance(self._role(), Following):
                    delay_s = max(delay_s, error.retry_after_s)
            else:
                if self.pending:
                    delay_s = self._timings.after_failure(self._loop)
                else:
                    self._loop.succeeded()
                    self._loop.resolved("the direct route needs no further changes from this member")
                    soon = changed or self._node.leadership().leader is None
                    delay_s = self._timings.recheck if soon else self._timings.check
            changed = await self._loop.wait(delay_s)
            if not changed:
                self._slices = None

    async def _reconcile(self) -> bool:
        """Update the EndpointSlices to match this member's role. Return `True` if nothing is left to write."""
        for _ in range(_MAX_ROUNDS):
            slices = self._slices
            if slices is None:
                listed = await self._client.list(ENDPOINT_SLICES, labels=of_services(self._own.service))
                slices = self._slices = {each.metadata.name: each for each in listed}
            self._may_be_routed = any(pod.uid == self._own.pod.uid for each in slices.values() for pod in each.pods)
            role = self._role(await self._absent_pods(slices.values()) if self._lacks_successor() else ())
            decisions = [decide_route_write(slices.get(own.slice_name), own, role) for own in self._own.endpoints]
            if terms := [each.term for each in decisions if isinstance(each, HigherTerm)]:
                self._loop.report(
                    f"stepping down as leader and advancing to Raft term {max(terms)}: an EndpointSlice of the Service "
                    f"{self._own.service} shows either a later term, or the same term with another cluster ID"
                )
                self._node.observe_term(max(terms))
                return False
            writes = [each for each in decisions if isinstance(each, CreateSlice | WriteSlice)]
            if not writes:
                return True
            await all_completed(map(self._write, writes))
        return False

    async def _absent_pods(self, slices: Iterable[EndpointSlice]) -> list[Uid]:
        """Return the pods that have an address in these EndpointSlices but no longer exist."""
        pods = {pod for each in slices for pod in each.pods} - {self._own.pod}
        return [pod.uid for pod in pods if await self._is_absent(pod)]

    async def _is_absent(self, pod: PodReference) -> bool:
        try:
            return (await self._client.get(POD_METADATA, pod.name)).uid != pod.uid
        except KubeNotFound:
            return True

    async def _write(self, write: SliceWrite) -> None:
        self._may_be_routed |= isinstance(write, WriteSlice) and bool(write.endpoints)
        try:
            written = await send(self._client, write)
        except (KubeNotFound, KubeConflict):
            self._slices = None
        except KubeError:
            self._slices = None  # the write may have taken effect despite the error
            raise
        else:
            if self._slices is not None:
                self._slices[written.metadata.name] = written
            if isinstance(write, WriteSlice):
                address = " ".join(address for each in write.endpoints for address in each.addresses)
                log.info("EndpointSlice %s now routes to %s", written.metadata.name, address or "no pod")


def _describe(error: KubeError) -> str:
    match error:
        case KubeForbidden():
            return (
                "cannot check or update the direct route, because the Kubernetes API refused a request (403). If an "
                "RBAC permission is missing, bind the Role NAME and the Role NAME-leader-direct of the chart to this "
                "pod's ServiceAccount. To route by label only, set directRoute.enabled=false"
            )
        case KubeInvalid():
            return "the Kubernetes API rejected a request to update the direct route (routing by label is not affected)"
        case _:
            return "cannot check or update the direct route, because a Kubernetes API request failed (will retry)"
