"""Finds the rules that a namespace's NetworkPolicies lack for the agents to reach each other, DNS and the API server.

A rule counts as missing only if no existing rule could match. The connection may work nevertheless, because a network
plugin may ignore NetworkPolicies, or have policies of its own.

Linkerd and Istio's ambient mode send all connections between two meshed pods to one port, the tunnel, and a
NetworkPolicy sees only that port. Istio's sidecars keep the original ports. The chart's `raftq.meshes` allows the same
connections.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from raftq_k8s.kube.rules.network_policies import (
    DNS_PORTS,
    Direction,
    HostPeer,
    PodPeer,
    Policy,
    PolicyPort,
    Restriction,
)
from raftq_k8s.kube.rules.node_rules import has_ready_condition

GUIDE = "docs/network-policies.md"
EGRESS_VALUE = "networkPolicy.egress.enabled=true"
MEMBERS_ONLY_VALUES = ("networkPolicy.enabled=true", "networkPolicy.allowExternal=false")

_MEMBER_PORTS = {"RAFTQ_RAFT_PORT": 7400, "RAFTQ_HTTP_PORT": 7480}
_USUAL_API_PORTS = (443, 6443, 8443, 16443)
_AMBIENT_TUNNEL = PolicyPort(15008)
_AMBIENT_PROBES_IPV4, _AMBIENT_PROBES_IPV6 = "169.254.7.127", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff"
_LINKERD = "linkerd-proxy"
"""The name of Linkerd's sidecar, and of the sidecar's tunnel port."""
_CONTROL_PLANE_VARIABLES = {
    "istio-proxy": ("CA_ADDR",),
    _LINKERD: tuple(f"LINKERD2_PROXY_{each}_SVC_ADDR" for each in ("IDENTITY", "DESTINATION", "POLICY")),
}
"""For each sidecar, the environment variables that hold the `host:port` of its control plane."""


class Mesh(NamedTuple):
    """What a pod's service mesh needs from the NetworkPolicies. All fields are empty for a pod outside a mesh."""

    tunnel: PolicyPort | None = None
    probe_address: str = ""
    """The source address that the mesh gives to the kubelet's probes."""
    control_plane: tuple[PolicyPort, ...] = ()


def mesh_of(pod: Mapping[str, Any]) -> Mesh:
    if (pod["metadata"].get("annotations") or {}).get("ambient.istio.io/redirection") == "enabled":
        is_ipv6 = ":" in pod.get("status", {}).get("podIP", "")
        return Mesh(_AMBIENT_TUNNEL, _AMBIENT_PROBES_IPV6 if is_ipv6 else _AMBIENT_PROBES_IPV4)
    for container in (*pod["spec"]["containers"], *(pod["spec"].get("initContainers") or ())):
        if container.get("name") in _CONTROL_PLANE_VARIABLES:
            ports = container.get("ports") or ()
            tunnels = (PolicyPort(each["containerPort"], _LINKERD) for each in ports if each.get("name") == _LINKERD)
            return Mesh(next(tunnels, None), control_plane=tuple(_control_plane_ports(container)))
    return Mesh()


def _control_plane_ports(sidecar: Mapping[str, Any]) -> Iterator[PolicyPort]:
    values = {each["name"]: each.get("value", "") for each in sidecar.get("env") or ()}
    for variable in _CONTROL_PLANE_VARIABLES[sidecar["name"]]:
        if (port := values.get(variable, "").rpartition(":")[2]).isdecimal():
            yield PolicyPort(int(port))


class Network(NamedTuple):
    """The manifests that decide which connections the agents can open."""

    policies: Sequence[Policy] = ()
    pods: Sequence[Mapping[str, Any]] = ()
    api_server: Mapping[str, Any] | None = None
    """The EndpointSlice `default/kubernetes`, or `None` if it could not be read."""


class MissingRules(NamedTuple):
    direction: Direction
    policies: Sequence[str]
    connections: Sequence[str]
    whose: str = "the agents'"

    def __str__(self) -> str:
        return (
            f"{self.whose} {self.direction} is restricted (NetworkPolicy {', '.join(self.policies)}), and no rule "
            f"allows {', or '.join(self.connections)}"
        )


def find_missing_rules(network: Network) -> Iterator[MissingRules]:
    """Yield what the policies lack, at most once for each direction."""
    pods = [each for each in network.pods if not each["spec"].get("hostNetwork")]  # most plugins exempt the others
    directions: tuple[Direction, ...] = ("egress", "ingress")
    for direction in directions:
        policies: set[str] = set()
        connections: list[str] = []
        for pod in pods:
            restriction = Restriction(network.policies, _as_peer(pod), direction)
            blocked = [*_blocked_members(restriction, direction, pod, [each for each in pods if each is not pod])]
            if direction == "egress":
                blocked += _blocked_servers(restriction, network.api_server or {})
                blocked += _blocked_control_plane(restriction, pod)
            else:
                blocked += _blocked_probes(restriction, pod)
            if blocked:
                policies.update(restriction.names)
                connections += blocked
        if connections:
            yield MissingRules(direction, sorted(policies), list(dict.fromkeys(connections)))


def find_missing_proxy_rules(network: Network, proxy: Mapping[str, Any]) -> MissingRules | None:
    """Return the egress rules without which the node proxy with the manifest `proxy` cannot become Ready, if any."""
    egress = Restriction(network.policies, _as_peer(proxy), "egress")
    connections = list(_blocked_dns(egress))
    for pod in network.pods:
        _, http = _ports_of(pod)
        ports = filter(None, (http, mesh_of(pod).tunnel))
        if not pod["spec"].get("hostNetwork") and not any(egress.allows(_as_peer(pod), each) for each in ports):
            connections.append(f"TCP {http.number} to the members")
            break
    return MissingRules("egress", egress.names, connections, "the node proxies'") if connections else None


def find_defeated_policies(network: Network, name: str) -> list[str]:
    """Return the policies that cannot restrict the pods' ingress, because the chart's policy `name` admits everyone."""
    own = [each for each in network.policies if each["metadata"]["name"] == name and _is_from_chart(each)]
    if not any(not rule.get("from") for each in own for rule in each["spec"].get("ingress") or ()):
        return []
    restrictions = (Restriction(network.policies, _as_peer(pod), "ingress") for pod in network.pods)
    harmless = {each["metadata"]["name"] for each in network.policies if _admits_everyone(each)}
    return sorted({policy for each in restrictions for policy in each.names} - harmless - {name})


def _admits_everyone(policy: Policy) -> bool:
    return any(not rule.get("from") and not rule.get("ports") for rule in policy["spec"].get("ingress") or ())


def _is_from_chart(policy: Policy) -> bool:
    return (policy["metadata"].get("labels") or {}).get("app.kubernetes.io/name") == "raftq"


def _blocked_members(
    restriction: Restriction, direction: Direction, pod: Mapping[str, Any], others: Iterable[Mapping[str, Any]]
) -> Iterator[str]:
    for other in others:
        peer, tunnel = _as_peer(other), mesh_of(other).tunnel
        ports = [str(each.number) for each in _ports_of(other) if not restriction.allows(peer, each)]
        if tunnel and mesh_of(pod).tunnel:
            if restriction.allows(peer, tunnel):
                continue  # the original ports matter only if they are excluded from the mesh
            ports.append(f"{tunnel.number} (the service mesh's tunnel)")
        if ports:
            yield f"TCP {' and '.join(ports)} {'to' if direction == 'egress' else 'from'} the other members"


def _blocked_control_plane(egress: Restriction, pod: Mapping[str, Any]) -> Iterator[str]:
    places = PodPeer(), HostPeer()  # a managed control plane is outside the cluster
    blocked = [port for port in mesh_of(pod).control_plane if not any(egress.allows(each, port) for each in places)]
    if blocked:
        yield f"TCP {' and '.join(str(each.number) for each in blocked)} to the service mesh's control plane"


def _blocked_probes(ingress: Restriction, pod: Mapping[str, Any]) -> Iterator[str]:
    """Yield the rule that the probes of an unready pod lack. Some network plugins admit probes without a rule."""
    is_ready = has_ready_condition(pod)
    _, http = _ports_of(pod)
    if (address := mesh_of(pod).probe_address) and not is_ready and not ingress.allows(HostPeer(address), http):
        yield f"the kubelet's probes, which the service mesh sends from {address}"


def _blocked_dns(egress: Restriction) -> Iterator[str]:
    if not any(egress.allows(PodPeer(namespace), port) for namespace, port in DNS_PORTS.items()):
        yield "UDP 53 to DNS"


def _blocked_servers(egress: Restriction, api_server: Mapping[str, Any]) -> Iterator[str]:
    yield from _blocked_dns(egress)
    addresses = [address for each in api_server.get("endpoints") or () for address in each["addresses"]]
    if addresses and api_server.get("ports"):
        port = PolicyPort(api_server["ports"][0]["port"])
        if blocked := [each for each in addresses if not egress.allows(HostPeer(each), port)]:
            yield f"TCP {port.number} to the Kubernetes API at {' and '.join(blocked)}"
    elif not any(egress.allows(HostPeer(), PolicyPort(each)) for each in _USUAL_API_PORTS):
        yield "TCP to the usual ports of the Kubernetes API, such as 443 and 6443"


def _as_peer(pod: Mapping[str, Any]) -> PodPeer:
    metadata, address = pod["metadata"], pod.get("status", {}).get("podIP", "")
    return PodPeer(metadata["namespace"], metadata["labels"], has_more_labels=False, address=address)


def _ports_of(pod: Mapping[str, Any]) -> Iterator[PolicyPort]:
    """Yield the Raft port and the HTTP port of a pod's agent."""
    containers = [*pod["spec"]["containers"], *(pod["spec"].get("initContainers") or ())]
    names = {port["containerPort"]: port.get("name", "") for each in containers for port in each.get("ports") or ()}
    settings = {entry["name"]: entry.get("value", "") for each in containers for entry in each.get("env") or ()}
    for variable, default in _MEMBER_PORTS.items():
        number = int(settings[variable]) if settings.get(variable, "").isdecimal() else default
        yield PolicyPort(number, names.get(number, ""))
