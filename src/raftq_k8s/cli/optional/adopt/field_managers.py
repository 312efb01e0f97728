"""Detects tools that manage a Deployment, such as Helm, Argo CD and operators.

Such a tool would remove the `raftq run` wrapper when it next reconciles, and the program would then run in both pods.
Known tools are recognized by their labels and annotations. Other tools are found through `managedFields`, where
Kubernetes records who wrote each field. A known tool counts if it owns any field, because a client-side apply owns
only the fields that it has changed. Any other field manager counts if it owns the container, except for interactive
tools such as kubectl.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

_BY_LABEL: Final = {
    "helm.toolkit.fluxcd.io/name": "Flux (HelmRelease {})",
    "kustomize.toolkit.fluxcd.io/name": "Flux (Kustomization {})",
    "argocd.argoproj.io/instance": "Argo CD (Application {})",
    "kapp.k14s.io/app": "kapp",
}
_BY_ANNOTATION: Final = {
    "argocd.argoproj.io/tracking-id": "Argo CD (Application {})",
    "objectset.rio.cattle.io/id": "Rancher Fleet ({})",
    "meta.helm.sh/release-name": "Helm (release {})",
}
_BY_MANAGER: Final = {
    "argocd-controller": "Argo CD",
    "argocd-application-controller": "Argo CD",
    "kustomize-controller": "Flux",
    "helm-controller": "Flux",
    "helm": "Helm",
}
_BY_HAND: Final = re.compile(
    r"kubectl.*|oc|k9s|raftq|before-first-apply|Mozilla|node-fetch|curl|dashboard.*|GoogleCloudConsole|unknown",
    re.IGNORECASE,
)
"""Matches the `managedFields` manager names of interactive tools such as kubectl.

These tools make one-off changes, and do not reconcile a Deployment.
"""
_SCALED_OBJECT: Final = "scaledobject.keda.sh/name"
"""Label that KEDA puts on the HorizontalPodAutoscalers that it creates."""


def find_writer(deployment: Mapping[str, Any], container: str, *, must_own_container: bool = False) -> str | None:
    """Return the name of the tool that manages the Deployment, such as Helm. Return `None` if none is detected.

    Such a tool could revert any change that `raftq adopt` makes to `container`. With `must_own_container`, even
    a known field manager counts only if it owns the container.
    """
    metadata = deployment["metadata"]
    for owner in metadata.get("ownerReferences") or ():
        return f"{owner['kind']} {owner['name']}"
    for known, present in (
        (_BY_LABEL, metadata.get("labels") or {}),
        (_BY_ANNOTATION, metadata.get("annotations") or {}),
    ):
        for name, writer in known.items():
            if name in present:
                return writer.format(present[name].partition(":")[0])
    entries = metadata.get("managedFields") or ()
    for entry in () if must_own_container else entries:
        if entry.get("manager") in _BY_MANAGER and entry.get("subresource") != "status":
            return _BY_MANAGER[entry["manager"]]
    owners = (each for each in _managers_of(entries, container) if not _BY_HAND.fullmatch(each))
    return next((_BY_MANAGER.get(each, each) for each in owners), None)


def find_last_writer(deployment: Mapping[str, Any]) -> str:
    """Return the field manager that probably changed the Deployment last, ignoring status updates.

    This is a guess, because `managedFields` has no time for some writes. Returns `another client` if it has no entry.
    """
    entries = [
        each for each in deployment["metadata"].get("managedFields") or () if each.get("subresource") != "status"
    ]
    latest: Mapping[str, Any] = max(entries, key=lambda each: str(each.get("time")), default={})
    return str(latest.get("manager", "another client"))


def _managers_of(entries: Iterable[Mapping[str, Any]], container: str) -> Iterable[str]:
    """Yield the field managers (such as Helm or kubectl) that defined the container, according to `managedFields`.

    A manager counts if it owns the container's `name` field, and not if it changed only another, such as the image.
    """
    path = ("f:spec", "f:template", "f:spec", "f:containers", f'k:{{"name":"{container}"}}')
    for entry in entries:
        fields: Any = entry.get("fieldsV1") or {}
        for step in path:
            fields = fields.get(step) or {}
        if "f:name" in fields:
            yield entry.get("manager", "unknown")


def find_scaler(autoscalers: Iterable[Mapping[str, Any]]) -> str | None:
    """Return the name of the KEDA ScaledObject that created one of the `autoscalers`, if there is one.

    KEDA needs special handling because it restarts a Deployment that was scaled to 0.
    """
    for autoscaler in autoscalers:
        metadata = autoscaler["metadata"]
        owners = [each["name"] for each in metadata.get("ownerReferences") or () if each["kind"] == "ScaledObject"]
        if name := (metadata.get("labels") or {}).get(_SCALED_OBJECT) or next(iter(owners), None):
            return str(name)
    return None
