"""The guard that makes a Helm upgrade without the post-renderer fail, instead of removing the agent.

The guard is the label `raftq.io/sidecar` with a sentence as its value, which the user adds to the chart's values.
Unless the filter removes it, the API server rejects the StatefulSet, and Helm stops before it deletes anything. A
`nodeSelector` is validated like labels, so it can hold the guard too. Charts copy such values into selectors and other
workloads, so the filter removes the guard from every object.
"""

from collections.abc import Iterable
from typing import Any, Final

from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.workload import ensure, is_statefulset

ENTRY: Final = f'{SIDECAR_LABEL}: "this release needs the post-renderer raftq"'
ANNOTATION: Final = "raftq.io/guarded"
"""Marks a StatefulSet that had the guard, for `raftq doctor`. The pods do not get it, so a new guard restarts none."""


def remove(manifests: Iterable[Manifest]) -> None:
    """Remove the guard from the manifests, and annotate each StatefulSet that it has protected."""
    for manifest in manifests:
        if is_statefulset(manifest) and _is_protected(manifest):
            ensure(manifest["metadata"], "annotations", {})[ANNOTATION] = "true"
        _remove_from(manifest)


def is_annotated(statefulset: Manifest) -> bool:
    return ANNOTATION in (statefulset["metadata"].get("annotations") or {})


def _is_protected(statefulset: Manifest) -> bool:
    """Return whether the API server rejects this StatefulSet. Helm would update it even if another object fails."""
    template = (statefulset.get("spec") or {}).get("template") or {}
    validated = (
        (statefulset, "metadata", "labels"),
        (template, "metadata", "labels"),
        (template, "spec", "nodeSelector"),
    )
    maps = ((parent.get(section) or {}).get(field) or {} for parent, section, field in validated)
    return any(_is_guard(each.get(SIDECAR_LABEL)) for each in maps)


def _remove_from(value: Any) -> None:
    if isinstance(value, dict):
        if _is_guard(value.get(SIDECAR_LABEL)):
            del value[SIDECAR_LABEL]
        for each in value.values():
            _remove_from(each)
    elif isinstance(value, list):
        value[:] = [each for each in value if not _requires_guard(each)]
        for each in value:
            _remove_from(each)


def _requires_guard(item: Any) -> bool:
    """Return whether a list's item is one of `matchExpressions` that a chart has built from the guard."""
    if not isinstance(item, dict) or item.get("key") != SIDECAR_LABEL or not isinstance(item.get("values"), list):
        return False
    return any(map(_is_guard, item["values"]))


def _is_guard(value: Any) -> bool:
    """Return whether a label's value has a space. Other invalid values may be placeholders, such as `${NAME}`."""
    return isinstance(value, str) and " " in value
