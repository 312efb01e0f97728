"""Checks that the adopted pods can pull the agents' image, and can resolve, reach and verify the agents."""

from collections.abc import Iterator, Mapping
from enum import IntEnum
from typing import Final
from urllib.parse import urlsplit

from raftq_k8s.cli.adopt.checks.proposal import (
    Concern,
    ProposedAdoption,
    holds,
    refusal,
    requirements_of,
    selects,
    warning,
)
from raftq_k8s.cli.adopt.injection import AgentsInfo
from raftq_k8s.cli.adopt.patches import Manifest

_AGENT_PORT: Final = 7480
"""The port of the agents' pods, which the chart calls `http`. NetworkPolicies apply to it, not to a Service's port."""
_AGENT_LABELS: Final = {"app.kubernetes.io/name": "raftq"}


class _Match(IntEnum):
    """Whether a part of a NetworkPolicy covers the agents. `min` combines conditions, and `max` alternatives."""

    NO = 0
    MAYBE = 1
    YES = 2


def check_pull_secrets(proposal: ProposedAdoption) -> Iterator[Concern]:
    needed = proposal.agents.pull_secrets
    present = {each.get("name") for each in proposal.admitted_pod.get("imagePullSecrets") or ()}
    if needed and not present.intersection(needed):
        yield warning(
            f"The pods will need the image {proposal.agents.image}, for which the agents use the pull secret "
            f"{', '.join(needed)}. Unless the pods can already pull that image, first create such a Secret in the "
            f"namespace {proposal.namespace}, and add it to the Deployment's imagePullSecrets."
        )


def check_dns_policy(proposal: ProposedAdoption) -> Iterator[Concern]:
    pod, host = proposal.pod, urlsplit(proposal.agents.server).hostname or ""
    policy, service = pod.get("dnsPolicy"), _service_host(proposal.agents)
    is_service = host == service or f"{host}.".startswith(f"{service}.svc.")
    if policy not in ("Default", "None") or not is_service or _has_host_alias(proposal):
        return
    searches = (pod.get("dnsConfig") or {}).get("searches") or ()
    if any(name.startswith(f"{service}.svc.") for name in [host, *(f"{host}.{each}" for each in searches)]):
        yield warning(f"The pod has dnsPolicy: {policy}. Make sure that its name servers can resolve {host}.")
    else:
        yield refusal(
            f"the pod has dnsPolicy: {policy}, so raftq run would fail to resolve the agents' name {host}: set "
            f"dnsPolicy to {'ClusterFirstWithHostNet' if pod.get('hostNetwork') else 'ClusterFirst'}, or to None "
            "with the cluster's name server and search domains in dnsConfig"
        )


def check_egress(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check the NetworkPolicies that restrict the pod's egress. A connection is allowed if any of them allows it."""
    policies = [
        each
        for each in proposal.found.policies
        if "Egress" in (each["spec"].get("policyTypes") or ())
        and selects(each["spec"].get("podSelector") or {}, proposal.labels)
    ]
    if not policies or proposal.pod.get("hostNetwork"):  # most network plugins exempt pods on the node's network
        return
    rules = [rule for each in policies for rule in each["spec"].get("egress") or ()]
    namespace = _service_host(proposal.agents).partition(".")[2]
    peers = [peer for rule in rules if _has_port(rule, "TCP", _AGENT_PORT, "http") for peer in rule.get("to") or [{}]]
    match = max((_covers_agents(each, namespace, proposal.namespace) for each in peers), default=_Match.NO)
    names = ", ".join(each["metadata"]["name"] for each in policies)
    subject = f"the pod's egress is restricted (NetworkPolicy {names})"
    target = f"TCP port {_AGENT_PORT} of the agents' pods in the namespace {namespace}"
    if match is _Match.NO:
        yield refusal(f"{subject}, so raftq run would fail to reach the agents: add an egress rule for {target}")
    elif match is _Match.MAYBE:
        yield warning(f"Make sure that raftq run can reach {target}, because {subject}.")
    # OpenShift's name servers listen on port 5353.
    allows_dns = any(_has_port(rule, "UDP", port, "dns") for rule in rules for port in (53, 5353))
    if not allows_dns and not _has_host_alias(proposal):
        yield refusal(f"{subject}, so raftq run would fail to resolve the agents' name: add an egress rule for DNS")


def check_ca(proposal: ProposedAdoption) -> Iterator[Concern]:
    if proposal.agents.has_tls and proposal.agents.ca is None and "--ca-file" not in proposal.options:
        yield warning(
            "The agents' Helm release has no CA certificate of its own, so by default raftq run will verify the agents "
            "with the system's CA certificates. If the program's image has none, use --ca-configmap."
        )


def _service_host(agents: AgentsInfo) -> str:
    """Return `NAME.NAMESPACE` of the agents' Service."""
    return urlsplit(agents.service or agents.server).hostname or ""


def _has_host_alias(proposal: ProposedAdoption) -> bool:
    host = urlsplit(proposal.agents.server).hostname
    return any(host in (each.get("hostnames") or ()) for each in proposal.pod.get("hostAliases") or ())


def _has_port(rule: Manifest, protocol: str, number: int, name: str) -> bool:
    """Return whether a rule of a NetworkPolicy covers a port, which the destination pod calls `name`."""

    def covers(entry: Manifest) -> bool:
        port = entry.get("port")
        if isinstance(port, int):
            return bool(port <= number <= entry.get("endPort", port))
        return port in (None, name)

    ports = rule.get("ports")
    return not ports or any(each.get("protocol", "TCP") == protocol and covers(each) for each in ports)


def _covers_agents(peer: Manifest, agents_namespace: str, own_namespace: str) -> _Match:
    """Return whether a destination of an egress rule covers the agents' pods. An empty `peer` covers everything."""
    if not peer:
        return _Match.YES
    if "ipBlock" in peer:  # whether an ipBlock applies to pods depends on the network plugin
        return _Match.MAYBE
    if (selector := peer.get("namespaceSelector")) is None:
        in_namespace = _Match.YES if agents_namespace == own_namespace else _Match.NO
    else:
        in_namespace = _match(selector, {"kubernetes.io/metadata.name": agents_namespace})
    return min(in_namespace, _match(peer.get("podSelector") or {}, _AGENT_LABELS))


def _match(selector: Manifest, known: Mapping[str, str]) -> _Match:
    """Return whether a label selector matches an object that has the labels `known`, and possibly others."""
    conditions = requirements_of(selector)
    if any(each["key"] in known and not holds(each, known) for each in conditions):
        return _Match.NO
    return _Match.YES if all(each["key"] in known for each in conditions) else _Match.MAYBE
