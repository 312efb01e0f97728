"""Decides whether the loss of a single node would cost the quorum, and whether the user could prevent that."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import NAME_LABEL
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.kube.rules.label_selectors import requirements_of, selects
from raftq_k8s.kube.rules.node_rules import has_ready_condition, may_run_on, required_terms
from raftq_k8s.raft.quorum import majority
from raftq_k8s.status.verdict.facts import ClusterView

SPREAD = "spread"
SPREAD_GUIDE = "docs/install.md#survive-the-loss-of-a-node"


def find_crowded_nodes(cluster: ClusterView) -> dict[str, list[str]]:
    """Return the nodes that run more voters than may fail, each with the names of those voters.

    A cluster of one or two voters has none, because no placement would help it.
    """
    return {node: names for node, names in _voters_by_node(cluster).items() if 0 < _spare(cluster) < len(names)}


def find_usable_nodes(pod: Mapping[str, Any], nodes: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the names of the nodes that would accept a pod with this `spec` now, if they have room for it."""
    return {node["metadata"]["name"] for node in nodes if _accepts_pods(node) and may_run_on(pod, node)}


def check_spread(cluster: ClusterView, usable: Set[str]) -> list[Finding]:
    """Report each crowded node. That is only a note unless enough nodes are `usable` or already run a voter."""
    findings = []
    known = {*usable, *_voters_by_node(cluster)}
    for node, names in find_crowded_nodes(cluster).items():
        found = (
            f"the node {node} runs {len(names)} of {cluster.voters} voters ({', '.join(names)}), so its loss would "
            "cost the quorum"
        )
        if len(known) * _spare(cluster) >= cluster.voters:
            advice = f"once all pods are Ready, move pods to other nodes, one at a time; see {SPREAD_GUIDE}"
            findings.append(Finding.warning(SPREAD, found, advice))
        else:
            findings.append(
                Finding.ok(SPREAD, found, f"in production, spread the pods over more nodes; see {SPREAD_GUIDE}")
            )
    return findings


def _spare(cluster: ClusterView) -> int:
    return cluster.voters - majority(cluster.voters)


def _voters_by_node(cluster: ClusterView) -> dict[str, list[str]]:
    voters = defaultdict[str, list[str]](list)
    for member in cluster.members:
        if member.kind == "voter" and member.node and member.role != "away":  # an absent voter may have moved
            voters[member.node].append(member.name)
    return voters


def _accepts_pods(node: Mapping[str, Any]) -> bool:
    return has_ready_condition(node) and not (node.get("spec") or {}).get("unschedulable")


def check_separate_nodes(release: ReleaseObjects) -> Iterator[Finding]:
    """Report a required rule for separate nodes that selects none of the installation's pods, and so has no effect."""
    if (statefulset := release.statefulset) is None:
        return
    template = statefulset.spec.template
    labels = template.metadata.labels
    terms = required_terms({"affinity": template.spec.affinity}, "podAntiAffinity")
    selectors = [term["labelSelector"] for term in terms if term.get("labelSelector") is not None]
    if not any(map(_names_raftq, selectors)) or any(selects(each, labels) for each in selectors):
        return
    found = (
        f"the required podAntiAffinity of {statefulset.metadata.name} is meant for raftq's pods, but selects none of "
        "this installation's, so they can share a node"
    )
    own = statefulset.spec.selector.match_labels.items()
    wanted = ", ".join(f"{key}: {value}" for key, value in sorted(own))
    yield Finding.warning(SPREAD, found, f"let the rule's matchLabels be {wanted}; see {SPREAD_GUIDE}")


def _names_raftq(selector: Mapping[str, Any]) -> bool:
    on_name = (each for each in requirements_of(selector) if each["key"] == NAME_LABEL)
    return any(each["operator"] == "In" and "raftq" in each["values"] for each in on_name)
