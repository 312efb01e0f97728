"""Finds a required rule for separate nodes that selects none of the installation's pods, and so has no effect."""

from collections.abc import Iterator, Mapping
from typing import Any

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.cli.doctor.shared_node import SPREAD, SPREAD_GUIDE
from raftq_k8s.kube.rules.label_selectors import requirements_of, selects
from raftq_k8s.kube.rules.node_rules import required_terms

_NAME = "app.kubernetes.io/name"


def check_separate_nodes(release: ReleaseObjects) -> Iterator[Finding]:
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
    requirements = requirements_of(selector)
    return any((each["key"], each["operator"]) == (_NAME, "In") and "raftq" in each["values"] for each in requirements)
