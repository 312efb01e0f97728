"""Builds the manifest that `raftq adopt --print` shows, and inspects the manifest that the user last applied.

The printed manifest takes all values from the live Deployment, because commands such as `kubectl set image` do not
update the configuration that `kubectl apply` has recorded. That configuration only decides which defaults are printed.

A field is left out only if the API server would fill in the same value again. Applying the printed manifest therefore
does not change the pod template. A default that this module does not know is printed, which does no harm.
"""

from typing import Any, Final

import msgspec

from raftq_k8s.cli.optional.adopt.injection import DEFAULT_STRATEGY, RECORD, election_of, read_record
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.adopt.plan import Adoption

_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_RESTARTED_AT: Final = "kubectl.kubernetes.io/restartedAt"
_CONTAINERS: Final = ("containers", "initContainers")
_DEFAULTS: Final[dict[tuple[str, ...], Manifest]] = {
    ("spec",): {
        "progressDeadlineSeconds": 600,
        "revisionHistoryLimit": 10,
        "strategy": DEFAULT_STRATEGY,
        "dnsPolicy": "ClusterFirst",
        "restartPolicy": "Always",
        "schedulerName": "default-scheduler",
        "securityContext": {},
        "terminationGracePeriodSeconds": 30,
    },
    _CONTAINERS: {
        "resources": {},
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
    },
    ("livenessProbe", "readinessProbe", "startupProbe"): {
        "timeoutSeconds": 1,
        "periodSeconds": 10,
        "successThreshold": 1,
        "failureThreshold": 3,
    },
    ("httpGet",): {"scheme": "HTTP"},
    ("grpc",): {"service": ""},
    ("ports",): {"protocol": "TCP"},
    ("fieldRef",): {"apiVersion": "v1"},
    ("resourceFieldRef",): {"divisor": "0"},
    ("configMap", "secret", "projected", "downwardAPI"): {"defaultMode": 0o644},
    ("serviceAccountToken",): {"expirationSeconds": 3600},
    ("hostPath",): {"type": ""},
}
"""The values that the API server fills in, by the names of the fields whose objects get them."""


def has_unwrapped_file(deployment: Manifest) -> bool:
    """Return whether the next `kubectl apply` of the user's manifest file may remove the `raftq run` wrapper.

    This is the case if the Deployment was applied with kubectl, unless the last applied configuration has the wrapper.
    """
    metadata = deployment["metadata"]
    writes = [(each.get("manager"), each.get("operation")) for each in metadata.get("managedFields") or ()]
    is_applied = _LAST_APPLIED in (metadata.get("annotations") or {}) or ("kubectl", "Apply") in writes
    return is_applied and not is_file_wrapped(deployment)


def is_file_wrapped(deployment: Manifest) -> bool:
    """Return whether the manifest that the user last applied with `kubectl apply` contains `raftq run`."""
    template = _last_applied(deployment).get("spec", {}).get("template", {})
    return "containers" in template.get("spec", {}) and election_of(template) is not None


def adopted_source(plan: Adoption, live: Manifest) -> Manifest:
    """Return the manifest that `raftq adopt --print` shows.

    It is built from the Deployment `live` if its adoption is complete, and otherwise from the result of `plan`.
    """
    record = read_record(live)
    is_adopted = election_of(live["spec"]["template"]) is not None and not (record and record.change)
    return source_of(live if is_adopted else plan.adopted)


def source_of(deployment: Manifest) -> Manifest:
    """Return a manifest file for a live Deployment, without the fields that Kubernetes and `raftq adopt` maintain."""
    metadata = {field: deployment["metadata"].get(field) for field in ("name", "namespace", "labels")}
    metadata["annotations"] = {
        name: value
        for name, value in (deployment["metadata"].get("annotations") or {}).items()
        if name not in (_LAST_APPLIED, RECORD) and not name.startswith("deployment.kubernetes.io/")
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {field: value for field, value in metadata.items() if value},
        "spec": _without_additions("spec", deployment["spec"], _last_applied(deployment).get("spec")),
    }


def bare_template(deployment: Manifest) -> Manifest:
    """Return a Deployment's pod template without the values that the API server would fill in."""
    template: Manifest = _without_additions("template", deployment["spec"]["template"], None)
    return template


def _last_applied(deployment: Manifest) -> Manifest:
    """Return the manifest that `kubectl apply` has recorded, or an empty one."""
    applied: Manifest = msgspec.json.decode(
        (deployment["metadata"].get("annotations") or {}).get(_LAST_APPLIED) or "{}"
    )
    return applied


def _without_additions(field: str, live: Any, applied: Any) -> Any:
    """Return the `live` value of a field without what Kubernetes has added to `applied`, its value in the user's file.

    Whatever the file has is kept, because `kubectl apply` deletes the fields that disappear from a file.
    """
    if isinstance(live, list):
        return [_without_additions(field, each, _counterpart(live, index, applied)) for index, each in enumerate(live)]
    if not isinstance(live, dict):
        return live
    written = applied if isinstance(applied, dict) else {}
    added = _additions(field, live)
    kept = {
        name: _without_additions(name, value, written.get(name))
        for name, value in live.items()
        if value is not None and (name in written or value != added.get(name))
    }
    return {name: value for name, value in kept.items() if (name, value) != ("annotations", {})}


def _counterpart(live: list[Any], index: int, applied: Any) -> Any:
    """Return the element of the list `applied` that has the same name as `live[index]`, or else the same position."""
    elements = applied if isinstance(applied, list) else []
    if isinstance(live[index], dict) and "name" in live[index]:
        return next((each for each in elements if each and each.get("name") == live[index]["name"]), None)
    return elements[index] if index < len(elements) else None


def _additions(field: str, live: Manifest) -> Manifest:
    """Return the values that the object `live` in this field keeps or gets again if a manifest leaves them out."""
    defaults = next((values for fields, values in _DEFAULTS.items() if field in fields), {})
    if field in _CONTAINERS:
        return defaults | {"imagePullPolicy": _default_pull_policy(live.get("image", ""))}
    if field == "spec":
        return defaults | {"serviceAccount": live.get("serviceAccountName")}  # a deprecated alias
    if field == "annotations":
        return {_RESTARTED_AT: live.get(_RESTARTED_AT)}
    return defaults


def _default_pull_policy(image: str) -> str:
    name, _, digest = image.partition("@")
    tag = name.rpartition("/")[2].partition(":")[2]
    return "Always" if tag == "latest" or not (tag or digest) else "IfNotPresent"
