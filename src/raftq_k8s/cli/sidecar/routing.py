"""Decides how traffic reaches the pods: the leader's Services, the agents' DNS names and the NetworkPolicy.

The clients' Services and the user's NetworkPolicies are never changed. Policies add up, so one more is enough.
The chart follows the same rules for its value `leaderPorts`, and a test compares the two.
"""

from collections.abc import Collection, Iterator, Sequence
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.common.suggestions import kubectl_in
from raftq_k8s.cli.network_policies import Direction, HostPeer, Match, PodPeer, PolicyPort, Restriction, has_port
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.workload import Unsuitable, Workload, ensure, name_of
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.pod_model import LEADER
from raftq_k8s.transport.dialer import HostPort

RAFT_PORT: Final = 7400
HTTP_PORT: Final = 7480
METRICS_PORT: Final = 7481
OWN_PORTS: Final = (RAFT_PORT, HTTP_PORT, METRICS_PORT)
_FIRST_PROXY_PORT: Final = 17000
_LAST_PROXY_PORT: Final = 32768
"""Linux takes the local ports of outgoing connections from here on."""
_POLICY_API: Final = "networking.k8s.io/v1"
_USUAL_API_PORTS: Final = (443, 6443)


class Route(NamedTuple):
    """A port of the leader's Services."""

    fields: Manifest
    """The port as the Service lists it, without its `targetPort`."""
    target: PolicyPort
    """The application's port."""
    entry: int
    """The port on which the pod receives the clients: the proxy's, or else the application's."""

    @property
    def entry_name(self) -> str:
        """The name of `entry` in every pod, so that a Service reaches both kinds of pod while the proxy is added."""
        return f"raftq-{self.target.protocol.lower()[:3]}-{self.target.number}"

    @property
    def has_proxy(self) -> bool:
        return self.entry != self.target.number


def find_routes(workload: Workload, chosen: Sequence[int], *, proxy: bool) -> list[Route]:
    """Return the ports that clients use today: those of the ordinary Services, headless Services or containers."""
    declared = workload.declared_ports()
    services = _services(workload)
    candidates = (
        [port for each in services if not _is_headless(each) for port in each["spec"].get("ports") or ()],
        [port for each in services for port in each["spec"].get("ports") or ()],
        [{**each, "port": each["containerPort"]} for each in declared],
        [{"port": number} for number in chosen],
    )
    found: dict[tuple[int, str], Route] = {}
    for ports in candidates:
        for port in ports:
            target = _target(port, declared)
            is_ours = (port.get("name"), port["port"]) == ("raft", RAFT_PORT) and ports is candidates[1]
            if target and target.protocol == "TCP" and target.number in OWN_PORTS and not is_ours:
                raise Unsuitable(
                    f"the sidecar needs the port {target.number}, which the application uses; change yours"
                )
            if target and not is_ours and (not chosen or port["port"] in chosen):
                _add_route(found, port, target, is_strict=ports is candidates[0])
        if found and {port for port, _ in found} >= set(chosen):
            break
    else:
        raise Unsuitable("neither a Service nor a container names a port of the application; give it with --port")
    used = {each["containerPort"] for each in declared} | {each.target.number for each in found.values()}
    entries: dict[PolicyPort, int] = {}
    for target in (each.target for each in found.values() if proxy and each.target.protocol == "TCP"):
        if target not in entries:
            entries[target] = _choose_entry(workload, target, used | set(entries.values()))
    return [each._replace(entry=entries.get(each.target, each.entry)) for each in found.values()]


def _add_route(found: dict[tuple[int, str], Route], port: Manifest, target: PolicyPort, *, is_strict: bool) -> None:
    names = {None, *(each.fields["name"] for each in found.values())}
    name = f"{target.protocol.lower()}-{port['port']}" if port.get("name") in names else port["name"]
    fields = {"name": name, "port": port["port"], "protocol": target.protocol}
    fields |= {"appProtocol": port["appProtocol"]} if port.get("appProtocol") else {}
    first = found.setdefault((port["port"], target.protocol), Route(fields, target, target.number))
    if is_strict and first.target != target:
        raise Unsuitable(
            f"the port {port['port']} leads to {first.target.number} in one Service and to {target.number} in "
            f"another; choose the pod's port instead, as in --port {target.number}"
        )


def _choose_entry(workload: Workload, target: PolicyPort, used: Collection[int]) -> int:
    """Return a port for the proxy that depends on few other ports, and that no rule opens wider than `target`."""
    rules = _restriction(workload, "ingress").rules
    others = [each["ports"] for each in rules if not has_port(each.get("ports"), target)]
    for number in range(_FIRST_PROXY_PORT + target.number % 1000, _LAST_PROXY_PORT):
        if number not in used and not any(has_port(each, PolicyPort(number)) for each in others):
            return number
    raise Unsuitable(
        f"a NetworkPolicy admits clients to the proxy's ports from {_FIRST_PROXY_PORT} whom it keeps from the port "
        f"{target.number}; narrow that rule, or add --no-proxy"
    )


def _target(port: Manifest, declared: Sequence[Manifest]) -> PolicyPort | None:
    """Return the pod's port to which a Service's port leads, or `None` if no container has the port that it names."""
    target, protocol = port.get("targetPort") or port["port"], port.get("protocol") or "TCP"
    for each in declared:
        if target in (each.get("name"), each["containerPort"]) and (each.get("protocol") or "TCP") == protocol:
            return PolicyPort(each["containerPort"], each.get("name") or "", protocol)
    return PolicyPort(target, "", protocol) if isinstance(target, int) else None


def agent_ports(routes: Sequence[Route]) -> list[Manifest]:
    """Return the ports that the agent's container declares for the leader's Services."""
    return _entries([each for each in routes if not each.has_proxy])


def proxy_ports(routes: Sequence[Route]) -> list[Manifest]:
    """Return the ports that the proxy's container declares for the leader's Services."""
    return _entries([each for each in routes if each.has_proxy])


def _entries(routes: Sequence[Route]) -> list[Manifest]:
    ports = {each.entry_name: {"containerPort": each.entry, "protocol": each.target.protocol} for each in routes}
    return [{"name": name, **port} for name, port in ports.items()]


def proxy_arguments(routes: Sequence[Route]) -> list[str]:
    forwarded = dict.fromkeys((each.entry, each.target.number) for each in routes if each.has_proxy)
    return [word for entry, target in forwarded for word in (f"--listen=:{entry}", f"--port={target}")]


def direct_route_settings(workload: Workload, routes: Sequence[Route]) -> dict[str, str]:
    ports = (f"{each.fields['name']}={each.entry}/{each.target.protocol}" for each in routes)
    return {"direct_route": object_names.direct_leader_service(workload.name), "direct_route_ports": ",".join(ports)}


def _services(workload: Workload) -> list[Manifest]:
    """Return the Services that select all of the StatefulSet's pods."""
    selectors = ((each, selector_of(each)) for each in workload.neighbours("Service"))
    return [each for each, selector in selectors if selector and selector.items() <= workload.labels.items()]


def selector_of(service: Manifest) -> dict[str, str]:
    return service["spec"].get("selector") or {}


def _is_headless(service: Manifest) -> bool:
    return bool(service["spec"].get("clusterIP") == "None")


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
    if service not in (services := _services(workload)):
        raise Unsuitable(
            f"the Service {name} is the StatefulSet's serviceName, so the agents find each other through it, but its "
            "selector does not match all pods; select only labels of the pod template, and never the leader label"
        )
    if not _is_headless(service) or len(services) == 1:
        condition = "" if _is_headless(service) else ", which requires CoreDNS"
        workload.notes.append(
            f"The Service {name} is unchanged, because it has clients. The agents find each other through it"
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
        ports = [each.fields | {"targetPort": each.entry_name} for each in routes]
        selector = {SIDECAR_LABEL: workload.name, label_key: LEADER}
        spec: Manifest = {"selector": selector, "ports": ports}
        if all(each.has_proxy for each in routes):
            # The proxy of an unready leader holds new connections until an application accepts them.
            spec["publishNotReadyAddresses"] = True
        services.append(workload.new("v1", "Service", name, spec=spec))
    if direct:
        services.append(_direct_service(workload, routes))
    yield from services
    if services:
        numbers = ", ".join(dict.fromkeys(str(each.fields["port"]) for each in routes))
        ingress = f" An Ingress or Gateway uses {name_of(services[-1])} instead." if direct else ""
        workload.notes.append(f"Clients reach the leader at {name}, port {numbers}.{ingress}")


def _direct_service(workload: Workload, routes: Sequence[Route]) -> Manifest:
    """Return the Service of the direct route, which selects no pod.

    Its target ports are numbers, because some readers resolve a name through the selected pods. Its selector also has
    the pods' labels, because the NetworkPolicies of Amazon EKS compare them with the selector of an egress rule.
    """
    labels = (workload.spec.get("selector") or {}).get("matchLabels") or {}
    selector = {**labels, SIDECAR_LABEL: workload.name, "raftq.io/direct": "written-by-the-leader"}
    ports = [each.fields | {"targetPort": each.entry} for each in routes]
    name = object_names.direct_leader_service(workload.name)
    return workload.new("v1", "Service", name, spec={"selector": selector, "ports": ports})


def _check_targets(workload: Workload, service: Manifest, routes: Sequence[Route]) -> None:
    """Raise `Unsuitable` if the user's Service routes to a proxy's port that will not exist, or has another meaning."""
    declared = workload.declared_ports()
    for port in service["spec"].get("ports") or ():
        target = _target(port, declared)
        valid = {each.target.number for each in routes} | {
            each.entry for each in routes if each.fields["port"] == port["port"]
        }
        if target is None or target.number not in valid:
            raise Unsuitable(
                f"your Service {name_of(service)} leads to the port {port.get('targetPort') or port['port']}, which "
                "may not reach the application with this sidecar; point it at the application's port, or remove it"
            )


def network_policy(workload: Workload, routes: Sequence[Route], api_servers: Sequence[HostPort]) -> Iterator[Manifest]:
    """Yield a policy for the directions in which the manifests' own policies already restrict the pods."""
    ingress, egress = _restriction(workload, "ingress"), _restriction(workload, "egress")
    members = {"podSelector": {"matchLabels": {SIDECAR_LABEL: workload.name}}}
    proxied = {each.target: each.entry for each in routes if each.has_proxy}
    between_members = _ports(RAFT_PORT, HTTP_PORT, *(each.number for each in proxied))
    rules: dict[str, list[Manifest]] = {}
    if ingress.names:
        rules["ingress"] = [{"from": [members], "ports": between_members}]
        for rule in ingress.rules:  # whoever reaches the proxy reaches the application
            entries = [entry for target, entry in proxied.items() if has_port(rule.get("ports"), target)]
            if entries and rule.get("ports"):
                rules["ingress"].append(rule | {"ports": _ports(*entries)})
    if egress.names:
        dns = {"ports": [{"port": 53, "protocol": "UDP"}, *_ports(53)]}  # no selector matches a cache on the node
        rules["egress"] = [{"to": [members], "ports": between_members}, dns]
        for host, port in api_servers:
            rules["egress"].append({"to": [{"ipBlock": {"cidr": str(ip_network(host))}}], "ports": _ports(port)})
        is_open = all(egress.allows(HostPeer(), PolicyPort(port)) is Match.YES for port in _USUAL_API_PORTS)
        if not api_servers and not is_open:
            raise Unsuitable(
                f"the NetworkPolicy {egress.names[0]} may keep the agents from the Kubernetes API; give each address "
                f"with --api-server ADDRESS:PORT (see: {kubectl_in('default', 'get endpointslice kubernetes')})"
            )
    if rules:
        spec = members | {"policyTypes": [each.title() for each in rules]} | rules
        yield workload.new(_POLICY_API, "NetworkPolicy", workload.own_name, spec=spec)
        note = f"The NetworkPolicy {workload.own_name} lets the pods connect to each other"
        if egress.names:
            note += " and to DNS and the API server" if api_servers else " and to DNS"
        if len(rules.get("ingress", ())) > 1:
            note += ". The clients that your policies admit may also use the proxy"
        workload.notes.append(f"{note}.")


def _restriction(workload: Workload, direction: Direction) -> Restriction:
    """Return the policies that restrict the pods. A wrong answer would block clients, so a doubt is an error."""
    found = [each for each in workload.neighbours("NetworkPolicy") if each.get("apiVersion") == _POLICY_API]
    pod = PodPeer(labels=workload.labels)
    known = {None, workload.namespace, *(each["metadata"].get("namespace") for each in _services(workload))}
    doubtful = [each for each in found if each["metadata"].get("namespace") not in known]
    if names := Restriction(map(_with_policy_types, doubtful), pod, direction).names:
        raise Unsuitable(
            f"the NetworkPolicy {names[0]} names a namespace and the StatefulSet does not, so it may or may not "
            "restrict the pods; set the StatefulSet's namespace"
        )
    return Restriction(map(_with_policy_types, found), pod, direction)


def _with_policy_types(policy: Manifest) -> Manifest:
    """Return a copy of a NetworkPolicy with the default that Kubernetes gives its `policyTypes`."""
    spec = policy.get("spec") or {}
    types = spec.get("policyTypes") or (["Ingress", "Egress"] if spec.get("egress") else ["Ingress"])
    return policy | {"spec": spec | {"policyTypes": types}}


def _ports(*numbers: int) -> list[dict[str, Any]]:
    return [{"port": number, "protocol": "TCP"} for number in numbers]
