"""Decides the writes of the bridge. The functions keep no state and read no clock.

The old leader label is removed before the new one is set, so a Service that selects the label would be empty for a
moment. kube-proxy and Ingress controllers can keep that state for seconds. A Service's endpoints are the union of all
its EndpointSlices, however. A new leader therefore adds its address in a slice of its own before it moves the label,
and the Service goes from the old leader, through both, to the new one.

Rules:

 1. *Shared slices.* All leaders use the same slice for a Service and IP family, and follow `slice_rules.py`.
    A leader writes its term on every slice of the bridge, even on one that it leaves empty. A late write of an earlier
    leader then has no effect.
 2. *Only what the Service would publish.* The leader publishes its pod only while the pod is Ready and not terminating,
    and either has the label or was elected less than `UNLABELLED_S` ago.
 3. *Only until Kubernetes has caught up.* Once the Service's own slice has the pod, the leader empties the bridge's.
 4. *A fixed pool.* RBAC can limit writes only to names that are known in advance, so the slices are numbered, and a
    label assigns each to its Service. A new slice is unassigned, because its creation is not conditional. A slice is
    reassigned only while it is empty, because kube-proxy would keep its last address for the previous Service.
 5. *Other members clean up.* A member that does not lead removes its own address at once. `CLEAN_UP_S` after the last
    change of leader, it also removes that of any pod that is not both labelled and Ready.

`tests/unit/controllers/routing/test_bridge_model.py` searches for counterexamples.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, TypeAlias

from msgspec.structs import replace

from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.own_address import OwnEndpoint, OwnRoute
from raftq_k8s.controllers.pod_model import LEADER, LeaderAnnotations
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing.slice_rules import RouteDecision, Serving, Withholding, decide_route_write, withdraw
from raftq_k8s.controllers.routing.slices import Slices
from raftq_k8s.handover.transfer_target import READY
from raftq_k8s.kube.objects import ContainerPort, EndpointPort, EndpointSlice, PodReference, Service, ServicePort

MAX_SERVICES: Final = 16
"""Number of slices in the pool for each IP family. The chart's Role lists their names."""
UNLABELLED_S: Final = 2.0
CLEAN_UP_S: Final = 5.0

Target: TypeAlias = tuple[str | None, str]
"""The name of a Service, and an IP family."""


def slice_names(statefulset: str, address_type: str) -> list[str]:
    """Return the names of the pool's EndpointSlices for the IP family `IPv4` or `IPv6`."""
    return [f"{object_names.bridge(statefulset)}-{slot}-{address_type.lower()}" for slot in range(MAX_SERVICES)]


def may_publish(pod: WatchedPod, own: PodReference, leader_for_s: float) -> bool:
    """Return whether a leader may have its address in the bridge (rule 2). `pod` is the pod with the leader's name."""
    is_own = pod.metadata.ours and pod.metadata.uid == own.uid
    return is_own and pod.health == READY and (pod.metadata.role == LEADER or leader_for_s < UNLABELLED_S)


def own_endpoints(services: Sequence[Service], own: OwnRoute, ports: Sequence[ContainerPort]) -> list[OwnEndpoint]:
    """Return what Kubernetes would publish for a pod with these `ports` in the first `MAX_SERVICES` of `services`."""
    return [
        replace(each, service=service.metadata.name, ports=tuple(_target_ports(service.spec.ports or (), ports)))
        for service in services[:MAX_SERVICES]
        for each in own.endpoints
        if each.address_type in (service.spec.ip_families or ())
    ]


def _target_ports(service_ports: Iterable[ServicePort], ports: Sequence[ContainerPort]) -> Iterator[EndpointPort]:
    """Yield the pod's port for each port of a Service. Like Kubernetes, skip a name that no container has."""
    for each in service_ports:
        named = (
            port.container_port for port in ports if (port.name, port.protocol) == (each.target_port, each.protocol)
        )
        if number := each.target_port if isinstance(each.target_port, int) else next(named, None):
            yield EndpointPort(each.name, number, each.protocol)


def caught_up(kubernetes_slices: Iterable[EndpointSlice], own: PodReference) -> set[Target]:
    """Return the Services and IP families for which Kubernetes has published the pod `own` as ready (rule 3)."""
    return {
        (each.service, each.address_type)
        for each in kubernetes_slices
        for endpoint in each.endpoints or ()
        if endpoint.target_ref and endpoint.target_ref.uid == own.uid and endpoint.conditions.ready is not False
    }


def decide_leader_writes(
    statefulset: str,
    observed: Slices,
    own: OwnRoute,
    leader: LeaderAnnotations,
    endpoints: Sequence[OwnEndpoint],
    done: Collection[Target],
) -> Iterator[RouteDecision]:
    """Yield the leader's next decision for each slice that exists or is needed.

    `endpoints` is the result of `own_endpoints`, or empty if the leader may not publish its pod. `done` is the result
    of `caught_up`. The slices of `own` are unassigned: their label names a Service that does not exist.
    """
    for unassigned in own.endpoints:
        family = unassigned.address_type
        waiting: dict[str | None, OwnEndpoint] = {
            each.service: each for each in endpoints if each.address_type == family
        }
        names = slice_names(statefulset, family)
        assigned = {name: waiting.pop(observed[name].service, None) for name in names if name in observed}
        for name in sorted(names, key=lambda name: name not in observed):
            found, endpoint = observed.get(name), assigned.get(name)
            if endpoint is None and waiting:
                newcomer = waiting.pop(next(iter(waiting)))
                if found is None:
                    yield decide_route_write(None, replace(unassigned, slice_name=name), Withholding(leader))
                elif not found.endpoints:
                    endpoint = newcomer
            if endpoint is not None:
                role = Withholding(leader) if (endpoint.service, family) in done else Serving(leader)
                yield decide_route_write(found, endpoint, role)
            elif found is not None:
                unchanged = replace(unassigned, service=found.service or own.service, ports=found.ports or ())
                yield decide_route_write(found, unchanged, Withholding(leader))


def is_stale(published: PodReference, pod: WatchedPod | None, own: PodReference, since_change_s: float) -> bool:
    """Return whether a member that does not lead should remove an address (rule 5). `pod` has the published name."""
    is_serving = pod is not None and pod.metadata.uid == published.uid and pod.is_serving
    return published.name == own.name or (since_change_s >= CLEAN_UP_S and not is_serving)


def decide_removals(observed: Slices, must_go: Callable[[PodReference], bool]) -> Iterator[RouteDecision]:
    """Yield the writes with which a member that does not lead removes the addresses of stale pods (rule 5)."""
    for found in observed.values():
        yield withdraw(found, frozenset(pod.uid for pod in found.pods if must_go(pod)))
