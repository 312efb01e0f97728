"""Reads from a pod's manifest which connections its service mesh adds or changes.

Linkerd and Istio's ambient mode send all connections between two meshed pods to one port, the tunnel, and a
NetworkPolicy sees only that port. Istio's sidecars keep the original ports. The chart's `raftq.meshes` allows the same
connections.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from raftq_k8s.kube.rules.network_policies import PolicyPort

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
