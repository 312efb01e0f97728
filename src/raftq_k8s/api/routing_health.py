"""Finds routing problems that Raft itself does not show, such as a leader whose pod is not Ready.

`GET /v1/cluster` returns them, and `raftq status`, `raftq doctor` and the web UI show them.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from raftq_k8s.handover.decision import StayReason
from raftq_k8s.models.direct_route import DirectRouteReport
from raftq_k8s.models.outage import Outage
from raftq_k8s.raft.types import MemberId

POD_NOT_READY: Final = "leader-pod-not-ready"
APPLICATION_UNHEALTHY: Final = "leader-application-unhealthy"
NO_ENDPOINT: Final = "no-leader-endpoint"
DIRECT_ROUTE: Final = "direct-route-broken"


class HealthReport(msgspec.Struct, frozen=True):
    """What an agent knows about its pod and about the application in that pod."""

    pod_ready: bool | None = None
    """Whether Kubernetes reports this pod as Ready. `None` outside of Kubernetes, until the pod has been read, while
    the agent cannot reach the Kubernetes API, and if the pod does not match its StatefulSet's selector.
    """
    application_healthy: bool | None = None
    """Whether the application passes `application_health_check`. `None` without that setting. The value is also
    false while a routed port has lost its listener.

    An application that the agent starts is checked only while it serves as the leader, and it can also report itself
    as unhealthy.
    """
    leader_endpoints: tuple[str, ...] | None = None
    """Names of the Ready pods with the leader label. A Service that selects the label routes to these pods. `None`
    outside of Kubernetes, until the pods have been read, and while the agent cannot reach the Kubernetes API.
    """
    handover_blocked: str | None = None
    """Why this agent remains the leader although it should hand over. `None` if no handover is blocked. The reasons are
    `disabled`, `paused`, `starting`, `no-successor`, `back-off`, `api-unavailable` and `transfer-failed`.
    """
    outage: Outage | None = None
    """For how long `leader_endpoints` has been empty. `None` if it is not empty, or is unknown."""
    closed_port: int | None = None
    """The routed port whose lost listener makes `application_healthy` false. `None` if there is no such port."""
    direct_route: DirectRouteReport | None = None
    """What the leader last saw of the direct route. `None` on other members, without a direct route, until the leader
    has read the route, and while it cannot reach the Kubernetes API.
    """


class RoutingProblem(msgspec.Struct, frozen=True):
    """A reason why traffic does not reach a healthy application on the leader."""

    code: str
    """Kind of problem: `leader-pod-not-ready`, `leader-application-unhealthy`, `no-leader-endpoint` or
    `direct-route-broken`.
    """
    message: str
    """Human-readable description of the problem."""
    handover_blocked: str | None = None
    """Why the unhealthy leader does not transfer its leadership. The values are those of `health.handover_blocked` in
    `/v1/status`.
    """


class DirectRouteFault(NamedTuple):
    service: str
    cause: str
    """What is wrong with the Service, as a clause such as `it has no endpoint`."""
    is_partial: bool = False
    """Whether the Service's other ports still work, as while a rollout adds a port."""


def find_direct_route_fault(route: DirectRouteReport | None) -> DirectRouteFault | None:
    """Return why the direct route does not reach the leader, or `None` if it does or if its state is unknown."""
    if route is None:
        return None
    if route.service_deleted:
        return DirectRouteFault(route.service, "it has been deleted")
    if not route.endpoints:
        return DirectRouteFault(route.service, "it has no endpoint")
    if route.other_pods:
        return DirectRouteFault(route.service, f"it routes to {', '.join(route.other_pods)}")
    if route.missing_ports:
        ports = " or ".join(map(str, route.missing_ports))
        return DirectRouteFault(route.service, f"it has no endpoint for port {ports}", is_partial=True)
    return None


def find_routing_problems(
    leader: MemberId | None, health: HealthReport, leader_endpoints: Sequence[str] | None
) -> Iterator[RoutingProblem]:
    """Yield the problems that keep traffic from reaching a healthy application on the leader. Root causes come first.

    `health` is the leader's report about itself. Pass an empty `HealthReport` if that report is unavailable.
    """
    blocked = next((each for each in StayReason if each == health.handover_blocked), None)
    stays = "" if blocked is None else f" Leadership stays there because {blocked.description}."
    if health.pod_ready is False:
        yield RoutingProblem(POD_NOT_READY, f"The leader's pod {leader} is not ready.{stays}", health.handover_blocked)
        stays = ""
    if health.application_healthy is False:
        state = "is unhealthy" if health.closed_port is None else f"has closed its port {health.closed_port}"
        message = f"The application on the leader {leader} {state}.{stays}"
        yield RoutingProblem(APPLICATION_UNHEALTHY, message, health.handover_blocked)
    if leader_endpoints is not None and not leader_endpoints:
        yield RoutingProblem(NO_ENDPOINT, "Services that select the leader label have no endpoint.")
    elif (fault := find_direct_route_fault(health.direct_route)) is not None:
        yield RoutingProblem(DIRECT_ROUTE, f"The direct route {fault.service} is broken: {fault.cause}.")
