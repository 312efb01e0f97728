"""Checks that a Prometheus of the Prometheus Operator selects raftq's PodMonitor and PrometheusRule.

An object that no Prometheus selects is ignored without any error. A Prometheus has two selectors for each kind: one for
the object's labels, and one for the labels of its namespace. An empty selector matches everything. An absent selector
matches no object, and an absent namespace selector only the namespace of the Prometheus. This module does no I/O.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.doctor.installation.pod_monitor import MONITORING, PodMonitor, check_pod_monitor
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.kube.resources import Resource
from raftq_k8s.kube.rules.label_selectors import holds, requirements_of

_DEFAULT_INTERVAL: Final = "30s"
_API: Final = "monitoring.coreos.com/v1"
PROMETHEUSES: Final[Resource[dict[str, Any]]] = Resource(_API, "Prometheus", "prometheuses", dict)
NAMESPACES: Final = Resource("v1", "Namespace", "namespaces", ObjectMeta, is_namespaced=False)


class MonitoringKind(NamedTuple):
    resource: Resource[ObjectMeta]
    prefix: str
    """Beginning of the names of the two selectors in the `spec` of a Prometheus."""
    purpose: str
    labels_value: str
    """Helm value for the labels of this kind. Every version of the chart has it, and it overrides monitoring.labels."""


POD_MONITOR: Final = MonitoringKind(
    Resource(_API, "PodMonitor", "podmonitors", ObjectMeta),
    "podMonitor",
    "scrapes the agents",
    "monitoring.podMonitor.labels",
)
RULE: Final = MonitoringKind(
    Resource(_API, "PrometheusRule", "prometheusrules", ObjectMeta),
    "rule",
    "evaluates the alerts",
    "monitoring.prometheusRule.labels",
)


class Monitoring(NamedTuple):
    objects: Sequence[tuple[MonitoringKind, ObjectMeta]] = ()
    servers: Sequence[Mapping[str, Any]] = ()
    """The Prometheus objects of all namespaces."""
    namespace_labels: Mapping[str, str] = {}
    """The labels of the agents' namespace."""
    pod_monitors: Sequence[PodMonitor] = ()
    """The details of the PodMonitors among `objects`."""
    error: KubeError | None = None
    """Why the Prometheus objects or the labels of the namespace could not be read."""


def check_monitoring(seen: Monitoring) -> Iterator[Finding]:
    if seen.error is not None:
        yield Finding.skipped(MONITORING, f"the selectors of Prometheus are not checked: {seen.error}")
        for each in seen.pod_monitors:
            yield from check_pod_monitor(each, {})
        return
    servers = {"{namespace}/{name}".format_map(each["metadata"]): each for each in seen.servers}
    monitors = {each.metadata.uid: each for each in seen.pod_monitors}
    for kind, metadata in seen.objects:
        subject = f"the {kind.resource.kind} {metadata.name}"
        needs = {name: [*_needs(each, kind, metadata, seen.namespace_labels)] for name, each in servers.items()}
        if not needs:  # another collector, such as Grafana Alloy, may read the object
            yield Finding.skipped(MONITORING, f"{subject} is not checked, because no Prometheus object was found")
        elif selecting := [name for name, steps in needs.items() if not steps]:
            intervals = {name: servers[name]["spec"].get("scrapeInterval") or _DEFAULT_INTERVAL for name in selecting}
            findings = check_pod_monitor(monitors[metadata.uid], intervals) if metadata.uid in monitors else []
            if not any(each.state is Severity.WARNING for each in findings):
                yield Finding.ok(MONITORING, f"the Prometheus {selecting[0]} selects {subject}")
            yield from findings
        else:
            advice = "; or ".join(f"for the Prometheus {name}, {', and '.join(steps)}" for name, steps in needs.items())
            found = f"no Prometheus selects {subject}, so none {kind.purpose}"
            yield Finding.warning(MONITORING, found, f"{advice} (see docs/monitoring.md)")


def _needs(
    server: Mapping[str, Any], kind: MonitoringKind, metadata: ObjectMeta, namespace_labels: Mapping[str, str]
) -> Iterator[str]:
    """Yield the changes that would make the Prometheus `server` select an object."""
    spec = server.get("spec") or {}
    if (selector := spec.get(f"{kind.prefix}Selector")) is None:
        yield f"set its {kind.prefix}Selector"
    elif unmet := _unmet(selector, metadata.labels):
        if SIDECAR_LABEL in metadata.labels:
            yield f"{unmet} in the {kind.resource.kind}"
        elif any(each["operator"] in {"NotIn", "DoesNotExist"} for each in _failed(selector, metadata.labels)):
            yield f"{unmet} in the Helm value {kind.labels_value}, and in monitoring.labels if you have set that"
        else:
            yield f"{unmet} in the Helm value {kind.labels_value}"
    if (selector := spec.get(f"{kind.prefix}NamespaceSelector")) is None:
        if server["metadata"]["namespace"] != metadata.namespace:
            yield f"set its {kind.prefix}NamespaceSelector to include the namespace {metadata.namespace}"
    elif unmet := _unmet(selector, namespace_labels):
        yield f"change its {kind.prefix}NamespaceSelector, or {unmet} on the namespace {metadata.namespace}"


def _unmet(selector: Mapping[str, Any], labels: Mapping[str, str]) -> str:
    return " and ".join(_remedy(each) for each in _failed(selector, labels))


def _failed(selector: Mapping[str, Any], labels: Mapping[str, str]) -> list[Mapping[str, Any]]:
    return [each for each in requirements_of(selector) if not holds(each, labels)]


def _remedy(requirement: Mapping[str, Any]) -> str:
    key = requirement["key"]
    if requirement["operator"] == "In":
        return "set the label " + " or ".join(f"{key}={value}" for value in requirement.get("values") or ())
    return f"{'set' if requirement['operator'] == 'Exists' else 'remove'} the label {key}"
