"""Finds routing problems that Raft itself does not show, such as a leader whose pod is not Ready."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftq_k8s.raft.types import ClusterId, MemberId
from raftq_k8s.status.node import StayReason
from raftq_k8s.status.routing import DirectRouteReport, PortReport
from raftq_k8s.status.verdict.facts import ClusterView, HealthReport, Route, RoutingProblem

SEVERAL_CLUSTERS: Final = "several-clusters"
CLUSTER_REPLACED: Final = "cluster-replaced"
POD_NOT_READY: Final = "leader-pod-not-ready"
APPLICATION_UNHEALTHY: Final = "leader-application-unhealthy"
NO_ENDPOINT: Final = "no-leader-endpoint"
DIRECT_ROUTE: Final = "direct-route-broken"
PROXY_WITHOUT_LEADER: Final = "proxy-without-leader"

_UNREADY_ENDPOINT: Final = (
    "The unready leader gets traffic only from Services with publishNotReadyAddresses, the default of leaderPorts."
)
_NO_LABEL: Final = "Services that select the leader label may have no endpoint."


class RouteFault(NamedTuple):
    service: str
    cause: str
    """What is wrong with the Service, as a predicate such as `has no endpoint`."""
    is_partial: bool = False
    """Whether the Service's other ports still work, as while a rollout adds a port."""


def find_route_fault(route: Route, leader: MemberId | None) -> RouteFault | None:
    """Return why clients of a Service reach no leader, or `None` if they may reach one."""
    if route.is_direct and leader is None:  # only a leader writes the direct route
        return None
    if route.is_deleted:
        return RouteFault(route.service, "has been deleted")
    if not route.targets:
        return RouteFault(route.service, "has no endpoint")
    if route.is_direct and (others := sorted(set(route.targets) - {leader})):
        return RouteFault(route.service, f"routes to {', '.join(others)}")
    if route.missing_ports:
        return RouteFault(route.service, f"has no endpoint for port {_either(route.missing_ports)}", is_partial=True)
    return None


def find_direct_route_fault(report: DirectRouteReport | None, leader: MemberId | None) -> RouteFault | None:
    """Return the fault in the leader's report on the direct route, or `None` if there is no fault or no report."""
    if report is None or leader is None:
        return None
    targets = (report.other_pods or (leader,)) if report.endpoints else ()
    route = Route(report.service, targets, report.missing_ports, is_direct=True, is_deleted=report.service_deleted)
    return find_route_fault(route, leader)


def describe_silent_ports(ports: PortReport | None) -> str | None:
    """Return a clause such as `nothing listens on its port 8080`, or `None` if no routed port lacks a listener.

    This is no routing problem, because the port may be optional, and a service mesh may forward to localhost.
    """
    if ports is None or not ports.silent:
        return None
    closed = [port for port in ports.silent if port not in ports.on_localhost]
    clauses = [f"nothing listens on its port {_either(closed)}"] if closed else []
    clauses += [f"its port {port} listens only on localhost" for port in ports.on_localhost]
    return ", and ".join(clauses)


def _either(ports: Sequence[int | str]) -> str:
    return " or ".join(map(str, ports))


def describe_clusters(view: ClusterView) -> str | None:
    """Return a text such as `7f3c (web-1, web-2) and 91ab (web-0)`, or `None` if no other cluster has been met."""
    if not view.other_clusters:
        return None
    clusters = {view.cluster: [each.name for each in view.members if each.role != "away"] or [view.asked]}
    for name, cluster in view.other_clusters.items():
        clusters.setdefault(cluster, []).append(name)
    return " and ".join(f"{cluster} ({', '.join(names)})" for cluster, names in clusters.items())


def find_cluster_conflict(view: ClusterView) -> RoutingProblem | None:
    """Return the problem that the peers form several clusters, or `None` if no other cluster has been met."""
    if not view.other_clusters:
        return None
    others = " and ".join(sorted(set(view.other_clusters.values())))
    return RoutingProblem(
        SEVERAL_CLUSTERS,
        f"Clients may reach the clusters {view.cluster} and {others}, whose data may differ. "
        "A stopped cluster is reported for another 60 seconds.",
    )


def describe_replacement(new: ClusterId) -> RoutingProblem:
    """Return the problem that a recovery has replaced this cluster with `new`. It causes all other routing problems."""
    return RoutingProblem(CLUSTER_REPLACED, f"A recovery has replaced this cluster with cluster {new}.")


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
        yield RoutingProblem(NO_ENDPOINT, _UNREADY_ENDPOINT if health.pod_ready is False else _NO_LABEL)
    elif (fault := find_direct_route_fault(health.direct_route, leader)) is not None:
        yield RoutingProblem(DIRECT_ROUTE, f"The direct route {fault.service} is broken: it {fault.cause}.")
    if health.proxy_without_leader:
        message = f"The proxy in {leader} cannot follow the agents, so it drops its clients."
        yield RoutingProblem(PROXY_WITHOUT_LEADER, message)
