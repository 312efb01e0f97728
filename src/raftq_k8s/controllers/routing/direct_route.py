"""The direct route: the Service `NAME-leader-direct`, whose endpoints the leader writes itself.

No pod has all labels that this Service selects, so Kubernetes adds no endpoints. A new leader replaces the address in
an EndpointSlice with its own. That is a single change to a single object, so kube-proxy needs only one update. Routing
by label needs two: the old label is removed before the new one is added, and kube-proxy applies the second change one
second after the first.

There is one EndpointSlice for each IP family of the pods. `slice_rules.py` has the rules for writing them, and proves
that a former leader never overwrites a newer one. The leader reads the slices every 12 seconds, and repairs them if
somebody has changed or deleted them. `direct_ports.py` keeps their ports in step with the Service.

*IP families.* The slices of a family that the Service lacks stay empty, because some readers, such as Traefik, use
every slice. `NAME-leader` is assumed to have the same families. In any further family, it relies on the bridge.

*Stepping down.* A deposed leader leaves its address in place for the successor to replace. It forwards requests in the
meantime, and an empty slice would delay the switch by another second. It removes the address if no leader has been
known for 5 seconds and it no longer holds the label (see `hold.py`), if it shuts down without a successor, or if its
pod has an application that must no longer receive traffic. A member of a cluster that a recovery has replaced removes
its address too. Without a leader, members also remove the address of a pod that no longer exists.

*Bridged ports.* The leader publishes its proxy's ports in `NAME-leader` too, by the same rules (`bridged_ports.py`).
That slice is written after the direct route's, because kube-proxy applies only the first of two changes at once.
"""

import asyncio
import logging
from collections.abc import Iterable
from copy import replace

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.own_address import OwnEndpoint, OwnRoute
from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.controllers.routing.bridged_ports import BridgedPorts
from raftq_k8s.controllers.routing.direct_ports import DirectPorts
from raftq_k8s.controllers.routing.port_rules import PodPorts
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.controllers.routing.slice_rules import (
    Following,
    RouteDecision,
    RouteRole,
    Serving,
    Withholding,
    decide_route_write,
)
from raftq_k8s.controllers.routing.slices import REPAIR_S, OwnSlices, Slices
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeInvalid, KubeRejected
from raftq_k8s.kube.objects import EndpointPort, EndpointSlice, PodReference, Uid
from raftq_k8s.kube.resources import POD_METADATA, of_services
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.node.serving_role import Leading, watch_serving_role
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.routing import DirectRouteReport

log = logging.getLogger(__name__)


class RouteTimings(RetryDelays, frozen=True):
    """Intervals and timeouts of the direct route controller, in seconds."""

    rejected_cap: float = 60.0
    leaderless: float = 5.0
    """Seconds without a leader after which a member removes its own address, or that of a deleted pod."""
    recheck: float = 6.0
    """Seconds to wait after a change of leader before reading the EndpointSlices again.

    This finds stale addresses, and refreshes the cached slices so that the next leader can write without reading first.
    """
    check: float = 600.0
    """Interval between a follower's checks of the EndpointSlices while nothing changes."""
    repair: float = REPAIR_S
    """The same interval for the leader."""
    release: float = 1.0
    """Timeout for removing this pod's address during shutdown."""


def setup(context: Context) -> None:
    if (route := context.settings.direct_route) is None:
        return
    client, manager = context.client, context.manager
    ports = DirectPorts(client, route.service, PodPorts(route.endpoints[0].ports, context.settings.http_port))
    bridged = BridgedPorts(context.settings.bridged_ports)
    readiness = manager.get(PodReadiness)

    def pods_changed() -> None:
        if (pod := readiness.pod(route.pod.name)) is not None:
            bridged.set_proxy(pod.proxy_arguments)
            ports.set_declared(pod.ports)

    readiness.subscribe(pods_changed)
    controller = DirectRouteController(context, route, ports, bridged)
    ports.subscribe(controller.ports_changed)
    manager.add("direct-route", controller)
    manager.add("direct-ports", ports)


class DirectRouteController(Reconciler):
    """Keeps the leader's address in the EndpointSlices of the direct route, and in those of the bridged ports."""

    def __init__(
        self,
        context: Context,
        own: OwnRoute,
        ports: DirectPorts,
        bridged: BridgedPorts,
        *,
        timings: RouteTimings = RouteTimings(),  # noqa: B008 (it is frozen)
    ) -> None:
        super().__init__(log, timings)
        self._client = context.client
        self._node = context.node
        self._own = own
        self.bridged = bridged
        self._routing_role = context.manager.get(RoutingRole)
        self._ports = ports
        self._application = context.application
        self._timings = timings
        self._leadership: tuple[RouteRole, MemberId | None] | None = None
        """This member's role and the leader's name as last observed, used to detect changes."""
        self._reconciled_under: tuple[RouteRole, MemberId | None] | None = None
        """The same when the last reconciliation began."""
        self._releasing = False
        self._lock = asyncio.Lock()
        services = {each.slice_name: each.service for each in (*own.endpoints, *self.bridged.slots)}
        selector = of_services(*dict.fromkeys(services.values()))
        self._slices = OwnSlices(context, own.pod, services.keys(), selector, self._loop)
        self._addresses: int | None = None
        self._routing_role.subscribe(self._leadership_changed)
        self._observed: list[EndpointSlice] = []
        self.pending = False
        """Whether the EndpointSlices still need to be checked or updated, for example after a change of leader."""

    @property
    def addresses(self) -> int | None:
        """The number of addresses that the leader last saw in its emptiest slice. `None` on other members.

        A slice without a port routes nothing, so it counts as empty. Only the Service's IP families count.
        """
        return None if isinstance(self._role(), Following) else self._addresses

    @property
    def report(self) -> DirectRouteReport | None:
        """What the leader last saw of the route. `None` on other members, and until the leader has read the slices."""
        if (addresses := self.addresses) is None:
            return None
        pods = {pod.name for each in self._observed for pod in each.pods}
        missing_ports = {*self._ports.missing_from(each.ports or ()) for each in self._observed}
        return DirectRouteReport(
            service=self._own.service,
            endpoints=addresses,
            other_pods=tuple(sorted(pods - {self._own.pod.name})),
            missing_ports=tuple(sorted(missing_ports)),
            service_deleted=self._ports.is_service_deleted,
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_serving_role(self._node, self._application, self._leadership_changed))
            tasks.create_task(super().run())

    async def release(self) -> None:
        """Stop publishing this pod's address, because the process is about to exit.

        If no other member is known to lead, or if the agent manages an application, also try to remove the address
        from the EndpointSlices. That attempt times out after `RouteTimings.release` seconds.
        """
        self._releasing = True
        try:
            async with asyncio.timeout(self._timings.release), self._lock:
                await self._update()
        except (TimeoutError, KubeError) as error:
            log.warning(
                "could not check or update the Service %s before shutting down, so it may still route to this pod: %s",
                self._own.service,
                str(error) or "the Kubernetes API did not respond in time",
            )

    def ports_changed(self) -> None:
        """Update the EndpointSlices if this member leads, because they may need other ports."""
        self._follow_annotation()
        if not isinstance(self._role(), Following):
            self.enqueue()

    def _follow_annotation(self) -> None:
        is_leading = not isinstance(self._role(), Following)
        self.bridged.set_requested(self._ports.requests_bridged_ports, is_leading=is_leading)

    def _leadership_changed(self) -> None:
        leadership = (self._role(), self._node.leadership().leader)
        if leadership != self._leadership:
            self._leadership = leadership
            self.pending = True
            self._addresses = None
            self._follow_annotation()
            self._ports.expire()
            self._client.time_limits.start_again()
            self._loop.enqueue()

    def _role(self, absent: Iterable[Uid] = ()) -> RouteRole:
        """Return what this member should do with the direct route. `absent` lists the pods that no longer exist."""
        leading = self._routing_role.current()
        if isinstance(leading, Leading) and not self._releasing:
            promoted = self._application is None or self._application.promoted_in() == leading.term
            annotations = LeaderAnnotations.by(leading)
            return Serving(annotations) if promoted else Withholding(annotations)
        if self._application is not None or self._routing_role.is_replaced or self._lacks_successor():
            return Following(frozenset({self._own.pod.uid, *absent}))
        return Following()

    def _lacks_successor(self) -> bool:
        if self._releasing:
            return self._node.leadership().leader in (None, self._own.pod.name)
        has_waited = self._node.status().leaderless_ms >= self._timings.leaderless * 1000
        return has_waited and not self._routing_role.is_holding

    def is_urgent(self) -> bool:
        """Return whether the leadership has changed, or whether a slice may route here without this member leading."""
        must_withdraw = self._slices.may_route_here and isinstance(self._role(), Following)
        return must_withdraw or self._leadership != self._reconciled_under

    async def reconcile(self) -> Result:
        self._reconciled_under = self._leadership
        if not self._was_enqueued:
            self._slices.forget()
        async with self._lock:
            self.pending = not await self._update()
        soon = self._was_enqueued or self._node.leadership().leader is None
        delay_s = self._timings.recheck if soon else self._timings.check
        if not isinstance(self._role(), Following):
            delay_s = min(delay_s, self._timings.repair)
            self._ports.enqueue()  # after the write, which would otherwise have to open another connection
        return Result(delay_s, is_unfinished=self.pending)

    def describe_failure(self, error: KubeError) -> str:
        match error:
            case KubeForbidden():
                return (
                    "cannot check or update the direct route, because the Kubernetes API refused a request (403). If "
                    "an RBAC permission is missing, bind the Role NAME and the Role NAME-leader-direct of the chart "
                    "to this pod's ServiceAccount. To route by label only, set the chart value directRoute.enabled "
                    "to false"
                )
            case KubeInvalid():
                return "the Kubernetes API rejected an update of the direct route (routing by label is not affected)"
            case _:
                return "cannot check or update the direct route, because a Kubernetes API request failed (will retry)"

    def describe_recovery(self) -> str:
        return "the direct route needs no further changes from this member"

    async def _update(self) -> bool:
        """Update the direct route and then the bridged ports. Return whether both are current. Raises `KubeError`."""
        try:
            is_current = await self._slices.update(self._decide)
        except KubeRejected:
            await self._update_bridged()  # a fault of the direct route must not keep a former leader in NAME-leader
            raise
        return await self._update_bridged() and is_current

    async def _update_bridged(self) -> bool:
        """Update the bridged ports. A rejection is only logged, so that it delays no repair of the direct route."""
        try:
            is_current = not self.bridged.slice_names or await self._slices.update(self._decide_bridged)
        except KubeRejected as error:
            self._loop.report(
                "the Kubernetes API rejected a request for the leader's own endpoint in NAME-leader, so that Service "
                "may be empty while the leader changes, or keep a former leader. Check that this pod's ServiceAccount "
                "has the Role NAME-bridge, and that the Service selects the leader label",
                error,
                source="bridged",
            )
            return True
        self._loop.resolved(source="bridged")
        return is_current

    async def _decide(self, slices: Slices) -> list[RouteDecision]:
        observed = [slices.get(own.slice_name) for own in self._own.endpoints]
        used = [slices.get(own.slice_name) for own in self._own.endpoints if self._ports.has_family(own.address_type)]
        self._addresses = min((len(each.endpoints or ()) if each and each.ports else 0 for each in used), default=0)
        self._observed = [each for each in observed if each is not None]
        role, ports = await self._role_for(observed), self._direct_ports(slices)
        return [self._decide_slice(slices, replace(own, ports=ports), role) for own in self._own.endpoints]

    async def _decide_bridged(self, slices: Slices) -> list[RouteDecision]:
        role = await self._role_for(slices.get(name) for name in self.bridged.slice_names)
        endpoints = self.bridged.endpoints(self._direct_ports(slices))
        return [self._decide_slice(slices, own, role) for own in endpoints]

    def _decide_slice(self, slices: Slices, own: OwnEndpoint, role: RouteRole) -> RouteDecision:
        if isinstance(role, Serving) and not self._ports.has_family(own.address_type):
            role = Withholding(role.leader)
        return decide_route_write(slices.get(own.slice_name), own, role)

    def _direct_ports(self, slices: Slices) -> tuple[EndpointPort, ...]:
        observed = (slices.get(own.slice_name) for own in self._own.endpoints)
        return self._ports.for_slice(next((each.ports for each in observed if each and each.ports), ()))

    async def _role_for(self, observed: Iterable[EndpointSlice | None]) -> RouteRole:
        return self._role(await self._absent_pods(filter(None, observed)) if self._lacks_successor() else ())

    async def _absent_pods(self, slices: Iterable[EndpointSlice]) -> list[Uid]:
        """Return the pods that have an address in these EndpointSlices but no longer exist."""
        pods = {*each.pods for each in slices} - {self._own.pod}
        return [pod.uid for pod in pods if await self._is_absent(pod)]

    async def _is_absent(self, pod: PodReference) -> bool:
        found = await self._client.find(POD_METADATA, pod.name)
        return found is None or found.uid != pod.uid
