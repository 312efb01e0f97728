"""Gives the wrapper the CA certificate with which it verifies the agents.

The wrapper reads `/var/run/secrets/raftq/ca.crt`, in the projected volume that also holds its service account token. A
pod cannot mount a Secret of the agents' namespace, and a copy in the pod's namespace would be one more object to create
and delete. The certificate is public, so it is stored in an annotation of the pod template, and the downward API turns
that annotation into the file. Alternatively, the file comes from a ConfigMap that the user maintains.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple, TypeAlias

from raftq_k8s.cli.adopt.patches import Manifest

CA_ANNOTATION: Final = "raftq.io/ca"
"""Annotation of an adopted Deployment's pod template that holds the agents' CA certificate in PEM format."""
FOLDER: Final = "/var/run/secrets/raftq"
FILE: Final = "ca.crt"
_FIELD: Final = {"apiVersion": "v1", "fieldPath": f"metadata.annotations['{CA_ANNOTATION}']"}

Ca: TypeAlias = str | Manifest | None
"""A CA certificate in PEM format, a projected volume's source that provides one, or `None` for the system's CAs."""


class ConfigMapKey(NamedTuple):
    name: str
    key: str = FILE

    @property
    def source(self) -> Manifest:
        return {"configMap": {"name": self.name, "items": [{"key": self.key, "path": FILE}]}}


def ca_sources(ca: Ca) -> list[Manifest]:
    """Return the sources that a projected volume needs to provide `ca`."""
    if isinstance(ca, str):
        return [{"downwardAPI": {"items": [{"path": FILE, "fieldRef": dict(_FIELD)}]}}]
    return [] if ca is None else [ca]


def annotation_patch(template: Manifest, ca: Ca) -> Manifest:
    """Return the patch that sets or removes a pod template's annotation `raftq.io/ca`. It is empty if none is due."""
    wanted = ca if isinstance(ca, str) else None
    if (template["metadata"].get("annotations") or {}).get(CA_ANNOTATION) == wanted:
        return {}
    return {"metadata": {"annotations": {CA_ANNOTATION: wanted}}}


def find_volume(pod: Manifest, container: Manifest) -> Manifest | None:
    """Return the projected volume from which the wrapper reads the CA certificate. `pod` is the pod's `spec`."""
    names = [each["name"] for each in container.get("volumeMounts") or () if each["mountPath"].rstrip("/") == FOLDER]
    return next((each for each in pod.get("volumes") or () if each["name"] in names and "projected" in each), None)


def provides_ca(source: Manifest) -> bool:
    """Return whether a source of a projected volume provides the file `ca.crt`."""
    return any(each.get("path") == FILE for kind in source.values() for each in kind.get("items") or [kind])


def choose_ca(ca: Ca, present: Iterable[Manifest]) -> Ca:
    """Return the CA for a projected volume whose sources are `present`.

    A source that the user has chosen earlier is replaced only by another source, and not by the annotation.
    """
    if isinstance(ca, dict):
        return ca
    return next((each for each in present if provides_ca(each) and "downwardAPI" not in each), ca)
