"""Checks that the adopted pods can pull the agents' image, and can resolve, reach and verify the agents."""

from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption, refusal, warning
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo
from raftq_k8s.kube.rules.network_policies import DNS_PORTS, Match, PodPeer, PolicyPort, Restriction

AGENT_PORT: Final = 7480
"""The port of the agents' pods. NetworkPolicies apply to it, not to a Service's port."""
_AGENT_LABELS: Final = {"app.kubernetes.io/name": "raftq"}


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
    pod = proposal.pod
    host = urlsplit(proposal.agents.server).hostname or ""
    policy = pod.get("dnsPolicy")
    service = _service_host(proposal.agents)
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
    if proposal.pod.get("hostNetwork"):  # most network plugins exempt pods on the node's network
        return
    egress = Restriction(proposal.found.policies, PodPeer(proposal.namespace, proposal.labels), "egress")
    namespace = _service_host(proposal.agents).partition(".")[2]
    match = egress.allows(PodPeer(namespace, _AGENT_LABELS), PolicyPort(AGENT_PORT, proposal.agents.port_name))
    subject = f"the pod's egress is restricted (NetworkPolicy {', '.join(egress.names)})"
    target = f"TCP port {AGENT_PORT} of the agents' pods in the namespace {namespace}"
    if match is Match.NO:
        yield refusal(f"{subject}, so raftq run would fail to reach the agents: add an egress rule for {target}")
    elif match is Match.MAYBE:
        yield warning(f"Make sure that raftq run can reach {target}, because {subject}.")
    allows_dns = any(egress.allows(PodPeer(), port) for port in DNS_PORTS.values())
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
