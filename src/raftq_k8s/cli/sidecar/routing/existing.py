"""Reads the user's Services and NetworkPolicies that apply to the StatefulSet's pods."""

from collections.abc import Sequence
from typing import Final

from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.workload import Unsuitable, Workload
from raftq_k8s.kube.rules.network_policies import Direction, PodPeer, PolicyPort, Restriction

POLICY_API: Final = "networking.k8s.io/v1"


def services_of(workload: Workload) -> list[Manifest]:
    """Return the Services that select all of the StatefulSet's pods."""
    selectors = ((each, selector_of(each)) for each in workload.neighbours("Service"))
    return [each for each, selector in selectors if selector and selector.items() <= workload.labels.items()]


def selector_of(service: Manifest) -> dict[str, str]:
    return service["spec"].get("selector") or {}


def is_headless(service: Manifest) -> bool:
    return bool(service["spec"].get("clusterIP") == "None")


def target_of(port: Manifest, declared: Sequence[Manifest]) -> PolicyPort | None:
    """Return the pod's port to which a Service's port leads, or `None` if no container has the port that it names."""
    target, protocol = port.get("targetPort") or port["port"], port.get("protocol") or "TCP"
    for each in declared:
        if target in (each.get("name"), each["containerPort"]) and (each.get("protocol") or "TCP") == protocol:
            return PolicyPort(each["containerPort"], each.get("name") or "", protocol)
    return PolicyPort(target, "", protocol) if isinstance(target, int) else None


def restriction_of(workload: Workload, direction: Direction) -> Restriction:
    """Return the policies that restrict the pods. A wrong answer would block clients, so a doubt is an error."""
    found = [each for each in workload.neighbours("NetworkPolicy") if each.get("apiVersion") == POLICY_API]
    pod = PodPeer(labels=workload.labels)
    known = {None, workload.namespace, *(each["metadata"].get("namespace") for each in services_of(workload))}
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
