"""Estimates how many pods of a Deployment the nodes can hold.

Only rules that allow one pod for each node or zone are considered: host ports and required anti-affinity. Free CPU and
memory are not, because the scheduler can preempt other pods. The result is therefore an upper bound.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt.checks.proposal import ProposedAdoption, lasting_containers
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.kube.rules.label_selectors import selects
from raftq_k8s.kube.rules.node_rules import labels_of, may_run_on, required_terms

_HOSTNAME: Final = "kubernetes.io/hostname"


class RoomLimit(NamedTuple):
    """A limit on the number of the Deployment's pods that can run at the same time."""

    pods: int | None
    """The limit, or `None` if there is one but its value is unknown."""
    cause: str
    remedy: str


def depends_on_nodes(pod: Manifest) -> bool:
    """Return whether any check of a pod's `spec` needs the list of nodes, which can be large."""
    has_claims = any("persistentVolumeClaim" in each for each in pod.get("volumes") or ())
    return has_claims or bool(pod.get("hostNetwork") or _host_ports(pod) or required_terms(pod, "podAntiAffinity"))


def has_room_for_port(proposal: ProposedAdoption) -> bool:
    """Return whether both pods can open the wrapper's readiness port. With `hostNetwork` on one node, they cannot."""
    return not proposal.pod.get("hostNetwork") or count_nodes(proposal) != 1


def find_node_limits(proposal: ProposedAdoption) -> Iterator[RoomLimit]:
    """Yield a limit for each rule that keeps the Deployment's pods apart."""
    pod = proposal.pod
    if pod.get("hostNetwork") and has_room_for_port(proposal):
        cause = "with hostNetwork, raftq run serves its readiness probe on a host port, so each pod needs its own node"
        yield RoomLimit(count_nodes(proposal), cause, "let the pods run on more nodes")
    elif ports := _host_ports(pod):
        cause = f"the hostPort {ports[0]} allows only one pod on each node"
        remedy = "remove the hostPort (with hostNetwork, the containerPort), or let the pods run on more nodes"
        yield RoomLimit(count_nodes(proposal), cause, remedy)
    for term in required_terms(pod, "podAntiAffinity"):
        if not _repels_own_pods(term, proposal):
            continue
        key = term["topologyKey"]
        nodes = _eligible_nodes(proposal)
        values = {labels_of(each).get(key) for each in nodes}
        if key == _HOSTNAME:
            count = count_nodes(proposal)
        elif None in values:  # the rule does not apply on nodes without the label
            continue
        else:
            count = len(values) or (1 if key in (pod.get("nodeSelector") or {}) else None)
        if count == 1 or "pod-template-hash" not in (term.get("matchLabelKeys") or ()):  # else a third pod is exempt
            cause = f"the required podAntiAffinity allows one pod for each value of the node label {key}"
            remedy = "make the anti-affinity a preference, or let the pods also run on nodes with another value"
            yield RoomLimit(count, cause, remedy)


def count_nodes(proposal: ProposedAdoption) -> int | None:
    """Return on how many nodes the Deployment's pods may run, or `None` if that is unknown."""
    pod = proposal.pod
    if pod.get("nodeName") or _HOSTNAME in (pod.get("nodeSelector") or {}) or len(proposal.found.nodes) == 1:
        return 1
    if nodes := _eligible_nodes(proposal):
        return len(nodes)
    listed = [_listed_nodes(term) for term in required_terms(pod, "nodeAffinity")]
    return len({name for names in listed for name in names}) if listed and all(listed) else None


def _host_ports(pod: Manifest) -> list[int]:
    field = "containerPort" if pod.get("hostNetwork") else "hostPort"
    return [port[field] for each in lasting_containers(pod) for port in each.get("ports") or () if port.get(field)]


def _repels_own_pods(term: Manifest, proposal: ProposedAdoption) -> bool:
    if term.get("labelSelector") is None or term.get("mismatchLabelKeys"):
        return False
    namespaces, selector = term.get("namespaces"), term.get("namespaceSelector")
    if selector is None:
        is_in_scope = not namespaces or proposal.namespace in namespaces
    else:
        labels = {"kubernetes.io/metadata.name": proposal.namespace}
        is_in_scope = proposal.namespace in (namespaces or ()) or selects(selector, labels)
    return is_in_scope and selects(term["labelSelector"], proposal.labels)


def _listed_nodes(term: Manifest) -> list[str]:
    """Return the nodes to which a term of a node affinity is restricted by name. The list is empty if it is not."""
    for each in [*(term.get("matchExpressions") or ()), *(term.get("matchFields") or ())]:
        if each["key"] in (_HOSTNAME, "metadata.name") and each["operator"] == "In":
            return list(each["values"])
    return []


def _eligible_nodes(proposal: ProposedAdoption) -> list[Manifest]:
    pod = {**proposal.pod, "tolerations": proposal.admitted_pod.get("tolerations")}
    named = (node for node in proposal.found.nodes if pod.get("nodeName") in (None, "", node["metadata"]["name"]))
    return [node for node in named if may_run_on(pod, node)]
