"""Adds leader Services to an agent."""

from functools import partial

from raftq_k8s.api.metric_definitions import MetricInfo, Readings
from raftq_k8s.api.server import HttpApi
from raftq_k8s.controllers.operator import ControllerInfo
from raftq_k8s.features.context import Feature, FeatureContext
from raftq_k8s.features.leader_services.api import ServiceApi
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.singletons.coordinator import namespace_of
from raftq_k8s.node.status import NodeStatus, RaftRole


def setup(context: FeatureContext) -> None:
    if context.kubernetes is not None and (namespaces := context.resolved.leader_services):
        services = context.manager.add("leader-services", LeaderServices(context.kubernetes, namespaces))
        context.kubernetes.on_role_change(services.role_changed)
        context.on_singleton_start.append(lambda start: services.election_changed(namespace_of(start.election)))
        serve(context.http, services)


def serve(http: HttpApi, services: LeaderServices) -> None:
    http.add(ServiceApi(http.node, services, http.limits.operation_timeout_s))
    http.metrics.add(_METRICS, partial(_read_metrics, services))


def _read_metrics(leader_services: LeaderServices, status: NodeStatus) -> Readings:
    leads = status.role is RaftRole.LEADER
    listed = leader_services.list().services if leads else ()
    services = {f"{each.namespace}/{each.name}": each for each in listed}
    yield "raftq_leader_service_led", {name: int(each.works) for name, each in services.items()}
    active = [(name, each.leader) for name, each in services.items() if each.leader is not None]
    yield "raftq_leader_service_active_info", active
    yield "raftq_leader_service_spares", {name: len(each.spares) for name, each in services.items()}
    yield "raftq_leader_service_changes_total", leader_services.changes()


_METRICS = (
    MetricInfo(
        "raftq_leader_service_led",
        "gauge",
        "1 if the leader Service (NAMESPACE/NAME) routes to a healthy pod, otherwise 0; reported only by the Raft "
        "leader",
        ("leader_service",),
    ),
    MetricInfo(
        "raftq_leader_service_active_info",
        "info",
        "The pod to which a leader Service routes; Raft leader only",
        ("leader_service", "active_pod"),
    ),
    MetricInfo(
        "raftq_leader_service_spares",
        "gauge",
        "Ready standby pods that could take over a leader Service; Raft leader only",
        ("leader_service",),
    ),
    MetricInfo(
        "raftq_leader_service_changes_total",
        "counter",
        "Times that this agent moved a leader Service to another pod, by reason",
        ("leader_service", "reason"),
    ),
)
_CONTROLLERS = (
    ControllerInfo(
        LeaderServices,
        watches="Services, EndpointSlices and Leases with kopf, the Raft role, singleton starts, probes of the pods, "
        "and a 30-second timer",
        writes="The EndpointSlices of leader Services, and Events",
        permissions="list, watch services; list, watch leases; list, watch, create, patch, delete endpointslices; "
        "create events",
    ),
)
LEADER_SERVICES = Feature(setup, _METRICS, _CONTROLLERS)
