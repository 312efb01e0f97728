"""Adds the leader's Services, and prepares the Service through which the agents find each other."""

from collections.abc import Iterator, Sequence

from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.routing.ports import RAFT_PORT, Route, exclusive_ports, proxies_every_port
from raftq_k8s.cli.sidecar.workload import (
    Unsuitable,
    Workload,
    ensure,
    is_headless,
    name_of,
    selector_of,
    services_of,
    target_of,
)
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.pod_model import LEADER


def prepare_discovery(workload: Workload) -> None:
    """Check the Service in `serviceName`, and let it publish unready pods unless it may have clients.

    The agents also work without that: an unready pod connects to the Ready ones, and traffic needs a Ready pod anyway.
    """
    name = workload.spec.get("serviceName")
    if not name:
        raise Unsuitable(
            f"the StatefulSet {workload.name} has no serviceName, so its pods have no DNS names; set that field to a "
            "headless Service, which requires recreating the StatefulSet"
        )
    service = workload.find("Service", name)
    if service is None:
        raise Unsuitable(
            f"the input lacks the Service {name}, through which the agents find each other because it is the "
            "StatefulSet's serviceName; add that Service, or a headless Service of that name if there is none"
        )
    if service not in (services := services_of(workload)):
        raise Unsuitable(
            f"the Service {name} is the StatefulSet's serviceName, so the agents find each other through it, but its "
            "selector does not match all pods; select only labels of the pod template, and never the leader label"
        )
    clients_have_another = is_headless(service) and not all(map(is_headless, services))
    if not clients_have_another or exclusive_ports(workload, service):
        condition = "" if is_headless(service) else ", which requires CoreDNS"
        workload.notes.append(
            f"The Service {name} is unchanged, because it may have clients. The agents find each other through it"
            f"{condition}. Never add the leader label to its selector."
        )
        return
    ports = ensure(service["spec"], "ports", [])
    if all(each.get("name") not in (None, "raft") and each["port"] != RAFT_PORT for each in ports):
        ports.append({"name": "raft", "port": RAFT_PORT, "protocol": "TCP", "appProtocol": "tcp"})
    service["spec"]["publishNotReadyAddresses"] = True
    workload.notes.append(f"The agents find each other through the headless Service {name}, which lists unready pods.")


def leader_services(workload: Workload, routes: Sequence[Route], label_key: str, *, direct: bool) -> Iterator[Manifest]:
    """Yield the Service that selects the leader label, unless the user has written it, and the direct route."""
    name = object_names.leader_service(workload.name)
    services = []
    own = workload.find("Service", name)
    if own and selector_of(own).get(label_key) == LEADER:
        _check_targets(workload, own, routes)
        workload.notes.append(f"Your own Service {name} is unchanged. Remove it from the input to get the filter's.")
    else:
        ports = [each.fields | {"targetPort": _target_port(each, routes)} for each in routes]
        selector = _pod_selector(workload) | {label_key: LEADER}
        spec: Manifest = {"selector": selector, "ports": ports}
        if proxies_every_port(routes):
            # The proxy of an unready leader holds new connections until an application accepts them.
            spec["publishNotReadyAddresses"] = True
        services.append(workload.new("v1", "Service", name, spec=spec))
        if not direct and any(each.has_proxy and each.is_by_name for each in routes):
            workload.notes.append(
                f"Without the direct route, {name} fails during a rollout that changes the number of a container port."
            )
    if direct:
        route = _direct_service(workload, routes)
        if not own and proxies_every_port(routes):
            route["metadata"]["annotations"] = {object_names.BRIDGE_PORTS_ANNOTATION: "true"}
        services.append(route)
    yield from services
    if services:
        numbers = ", ".join(dict.fromkeys(str(each.fields["port"]) for each in routes))
        ingress = f" An Ingress or Gateway uses {name_of(services[-1])} instead." if direct else ""
        workload.notes.append(f"Clients reach the leader at {name}, port {numbers}.{ingress}")


def _target_port(route: Route, routes: Sequence[Route]) -> int | str:
    """Return the `targetPort` of `NAME-leader`.

    Without the proxy, the user's own target survives whatever their Service survives. A number that several protocols
    share keeps the generated name, because `kubectl apply` and Helm 3 would write a change to the wrong protocol.
    """
    is_shared = sum(each.fields["port"] == route.fields["port"] for each in routes) > 1
    if route.has_proxy or is_shared:
        return route.entry_name
    return route.target.name if route.is_by_name else route.target.number


def _pod_selector(workload: Workload) -> dict[str, str]:
    """Return the labels by which a Service selects the pods.

    They include the StatefulSet's own, because the NetworkPolicies of Amazon EKS compare a Service's selector with the
    selector of an egress rule.
    """
    labels = (workload.spec.get("selector") or {}).get("matchLabels") or {}
    return {**labels, SIDECAR_LABEL: workload.name}


def _direct_service(workload: Workload, routes: Sequence[Route]) -> Manifest:
    """Return the Service of the direct route, which selects no pod.

    Its target ports are numbers, because some readers resolve a name through the selected pods.
    """
    selector = _pod_selector(workload) | {"raftq.io/direct": "written-by-the-leader"}
    ports = [each.fields | {"targetPort": each.entry} for each in routes]
    name = object_names.direct_leader_service(workload.name)
    return workload.new("v1", "Service", name, spec={"selector": selector, "ports": ports})


def _check_targets(workload: Workload, service: Manifest, routes: Sequence[Route]) -> None:
    """Raise `Unsuitable` if the user's Service routes to a proxy's port that will not exist, or has another meaning."""
    declared = workload.declared_ports()
    for port in service["spec"].get("ports") or ():
        target = target_of(port, declared)
        valid = {each.target.number for each in routes} | {
            each.entry for each in routes if each.fields["port"] == port["port"]
        }
        if target is None or target.number not in valid:
            raise Unsuitable(
                f"your Service {name_of(service)} leads to the port {port.get('targetPort') or port['port']}, which "
                "may not reach the application with this sidecar; point it at the application's port, or remove it"
            )
