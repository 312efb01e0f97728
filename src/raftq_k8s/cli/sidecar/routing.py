"""Decides how traffic reaches the pods: the leader's Services, the agents' DNS names and the NetworkPolicy.

The clients' Services and the user's NetworkPolicies are never changed. Policies add up, so one more is enough.
"""

from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from itertools import count
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.network_policies import HostPeer, Match, PodPeer, PolicyPort, Restriction, has_port
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.workload import Unsuitable, Workload, ensure, name_of
from raftq_k8s.controllers import object_names
from raftq_k8s.transport.dialer import HostPort

RAFT_PORT: Final = 7400
HTTP_PORT: Final = 7480
_FIRST_PROXY_PORT: Final = 17000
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
    declared = [port for each in workload.containers() for port in each.get("ports") or ()]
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
            if target and target.number not in (RAFT_PORT, HTTP_PORT) and (not chosen or port["port"] in chosen):
                names = {None, *(each.fields["name"] for each in found.values())}
                name = f"{target.protocol.lower()}-{port['port']}" if port.get("name") in names else port["name"]
                fields = {"name": name, "port": port["port"], "protocol": target.protocol}
                fields |= {"appProtocol": port["appProtocol"]} if port.get("appProtocol") else {}
                found.setdefault((port["port"], target.protocol), Route(fields, target, target.number))
        if found and {port for port, _ in found} >= set(chosen):
            break
    else:
        raise Unsuitable("neither a Service nor a container names a port of the application; give it with --port")
    used = {each["containerPort"] for each in declared} | {each.target.number for each in found.values()}
    free = (number for number in count(_FIRST_PROXY_PORT) if number not in used)
    forwarded = dict.fromkeys(each.target for each in found.values() if proxy and each.target.protocol == "TCP")
    entries = dict(zip(forwarded, free, strict=False))
    return [each._replace(entry=entries.get(each.target, each.entry)) for each in found.values()]


def _target(port: Manifest, declared: Sequence[Manifest]) -> PolicyPort | None:
    """Return the pod's port to which a Service's port leads, or `None` if no container has the port that it names."""
    target, protocol = port.get("targetPort") or port["port"], port.get("protocol") or "TCP"
    for each in declared:
        if target in (each.get("name"), each["containerPort"]) and (each.get("protocol") or "TCP") == protocol:
            return PolicyPort(each["containerPort"], each.get("name") or "", protocol)
    return PolicyPort(target, "", protocol) if isinstance(target, int) else None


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
    service = next((each for each in workload.neighbours("Service") if name_of(each) == name), None)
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
    selectors = {name: {SIDECAR_LABEL: workload.name, label_key: "leader"}}
    own = next((selector_of(each) for each in workload.neighbours("Service") if name_of(each) == name), {})
    if own.get(label_key) == "leader":
        workload.notes.append(f"Your own Service {name} is unchanged. Remove it from the input to get the filter's.")
        del selectors[name]
    if direct:
        selectors[object_names.direct_leader_service(workload.name)] = {"raftq.io/direct": "written-by-the-leader"}
    ports = [each.fields | {"targetPort": each.entry_name} for each in routes]
    for name, selector in selectors.items():
        yield workload.new("v1", "Service", name, spec={"selector": selector, "ports": ports})
    if selectors:
        numbers = ", ".join(dict.fromkeys(str(each.fields["port"]) for each in routes))
        workload.notes.append(f"Clients reach the leader at {' or '.join(selectors)}, port {numbers}.")


def network_policy(workload: Workload, routes: Sequence[Route], api_servers: Sequence[HostPort]) -> Iterator[Manifest]:
    """Yield a policy for the directions in which the manifests' own policies already restrict the pods."""
    policies = [_with_policy_types(each) for each in workload.neighbours("NetworkPolicy")]
    pod = PodPeer(labels=workload.labels)
    ingress, egress = Restriction(policies, pod, "ingress"), Restriction(policies, pod, "egress")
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
                "that `kubectl --namespace default get endpointslice kubernetes` shows with --api-server ADDRESS:PORT"
            )
    if rules:
        spec = members | {"policyTypes": [each.title() for each in rules]} | rules
        yield workload.new("networking.k8s.io/v1", "NetworkPolicy", f"{workload.name}-raftq", spec=spec)
        others = " and to DNS" * bool(egress.names) + " and the API server" * bool(egress.names and api_servers)
        note = f"The NetworkPolicy {workload.name}-raftq lets the pods connect to each other{others}."
        has_clients = len(rules.get("ingress", ())) > 1
        workload.notes.append(note + " The clients that your policies admit may also use the proxy." * has_clients)


def _with_policy_types(policy: Manifest) -> Manifest:
    """Return a copy of a NetworkPolicy with the default that Kubernetes gives its `policyTypes`."""
    spec = policy.get("spec") or {}
    types = spec.get("policyTypes") or (["Ingress", "Egress"] if spec.get("egress") else ["Ingress"])
    return policy | {"spec": spec | {"policyTypes": types}}


def _ports(*numbers: int) -> list[dict[str, Any]]:
    return [{"port": number, "protocol": "TCP"} for number in numbers]
