"""Adds the NetworkPolicy. The user's own policies are never changed: policies add up, so one more is enough."""

from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from typing import Any, Final

from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.common.suggestions import kubectl_in
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.routing.ports import HTTP_PORT, RAFT_PORT, Route
from raftq_k8s.cli.sidecar.workload import POLICY_API, Unsuitable, Workload, restriction_of
from raftq_k8s.kube.rules.network_policies import HostPeer, Match, PolicyPort, has_port
from raftq_k8s.transport.dialer import HostPort

_USUAL_API_PORTS: Final = (443, 6443)


def network_policy(workload: Workload, routes: Sequence[Route], api_servers: Sequence[HostPort]) -> Iterator[Manifest]:
    """Yield a policy for the directions in which the manifests' own policies already restrict the pods."""
    ingress, egress = restriction_of(workload, "ingress"), restriction_of(workload, "egress")
    members = {"podSelector": {"matchLabels": {SIDECAR_LABEL: workload.name}}}
    proxied = {each.target: each.entry for each in routes if each.has_proxy}
    # While a port moves, only its name also reaches a leader in a pod that has not been replaced yet.
    names = dict.fromkeys(each.target.name for each in routes if each.has_proxy and each.is_by_name)
    between_members = _ports(RAFT_PORT, HTTP_PORT, *(each.number for each in proxied), *names)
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
        yield workload.new(POLICY_API, "NetworkPolicy", workload.own_name, spec=spec)
        note = f"The NetworkPolicy {workload.own_name} lets the pods connect to each other"
        if egress.names:
            note += " and to DNS and the API server" if api_servers else " and to DNS"
        if len(rules.get("ingress", ())) > 1:
            note += ". The clients that your policies admit may also use the proxy"
            if names:
                note += ", except in the old pods of a rollout that changes the number of a container port"
        workload.notes.append(f"{note}.")


def _ports(*ports: int | str) -> list[dict[str, Any]]:
    return [{"port": port, "protocol": "TCP"} for port in ports]
