"""Checks that a Prometheus of the Prometheus Operator selects raftq's PodMonitor and PrometheusRule, and can use them.

An object that no Prometheus selects is ignored without any error. A Prometheus has two selectors for each kind: one for
the object's labels, and one for the labels of its namespace. An empty selector matches everything. An absent selector
matches no object, and an absent namespace selector only the namespace of the Prometheus. This module does no I/O.

The Prometheus Operator rejects the whole PodMonitor if one endpoint is invalid, and records an Event. That Event
expires, and is not withdrawn after a repair. The usual causes are therefore checked directly, and an Event counts only
if it is about the current version of the PodMonitor. The operator's rules are in pkg/prometheus/resource_selector.go.

By default, the operator notices a changed Secret only in the namespace of its Prometheus. If it has rejected the
PodMonitor before the agents wrote their CA and token, it tries again only when an object that it watches changes.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.issue import with_commands
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.kube.resources import Resource
from raftq_k8s.kube.rules.label_selectors import holds, requirements_of

_DEFAULT_INTERVAL: Final = "30s"
_API: Final = "monitoring.coreos.com/v1"
PROMETHEUSES: Final[Resource[dict[str, Any]]] = Resource(_API, "Prometheus", "prometheuses", dict)
NAMESPACES: Final = Resource("v1", "Namespace", "namespaces", ObjectMeta, is_namespaced=False)
MONITORING: Final = "monitoring"
REJECTION_REASON: Final = "InvalidConfiguration"
_RUNBOOK: Final = "docs/runbooks/RaftqMetricsAbsent.md"

_TOKEN: Final = "authorization.credentials"
_SECRET_FIELDS: Final = (_TOKEN, "tlsConfig.ca.secret", "tlsConfig.cert.secret", "tlsConfig.keySecret")
_UNITS_MS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

# All rejections have the same reason code, so only the operator's message shows the cause.
_LONG_TIMEOUT: Final = "greater than scrapeInterval"
_MISSING_SECRET: Final = re.compile(r'secrets? "([^"]+)" not found')
_OTHER_OBJECT: Final = re.compile(r"secret|configmap|scrapeInterval|scrapeClass|only supported", re.IGNORECASE)
"""Matches the causes that can be repaired in a Secret, a ConfigMap or the Prometheus object."""


class PodMonitor(NamedTuple):
    metadata: ObjectMeta
    endpoints: Sequence[Mapping[str, Any]]
    secrets: Mapping[str, Mapping[str, bool]]
    """For each key of the endpoints' Secrets, whether its value contains a line break. The values are not kept.

    A Secret that does not exist has no keys. A Secret that could not be read is left out.
    """
    rejections: Sequence[Mapping[str, Any]]
    """The Events in the namespace that have the reason `REJECTION_REASON`."""


def secret_keys(
    endpoints: Sequence[Mapping[str, Any]], fields: Sequence[str] = _SECRET_FIELDS
) -> list[tuple[str, str]]:
    """Return the name of the Secret and the key for each distinct reference in the `fields` of `endpoints`."""
    found = set()
    for endpoint in endpoints:
        for field in fields:
            reference = endpoint
            for part in field.split("."):
                reference = reference.get(part) or {}
            if reference.get("name"):
                found.add((reference["name"], reference.get("key", "")))
    return sorted(found)


def check_pod_monitor(monitor: PodMonitor, intervals: Mapping[str, str]) -> list[Finding]:
    """Return the problems of `monitor`. `intervals` has the scrape interval of each Prometheus known to select it."""
    findings = [*_check_timeouts(monitor, intervals), *_check_secrets(monitor), *_check_events(monitor, intervals)]
    return list(dict.fromkeys(findings))  # the endpoints of the agents and the proxies have the same settings


def _check_timeouts(monitor: PodMonitor, intervals: Mapping[str, str]) -> Iterator[Finding]:
    is_sidecar = SIDECAR_LABEL in monitor.metadata.labels
    setting = "scrapeTimeout in the PodMonitor" if is_sidecar else "the Helm value monitoring.podMonitor.scrapeTimeout"
    defaults = {f"the scrape interval of the Prometheus {name}": each for name, each in intervals.items()}
    for endpoint in monitor.endpoints:
        timeout = endpoint.get("scrapeTimeout") or ""
        limits = {"its interval": endpoint["interval"]} if endpoint.get("interval") else defaults
        for source, interval in limits.items():
            if 0 < _milliseconds(interval) < _milliseconds(timeout):
                cause = f"its scrapeTimeout ({timeout}) is longer than {source} ({interval})"
                yield _rejected(monitor, cause, f"set {setting} to at most {interval}")


def _check_secrets(monitor: PodMonitor) -> Iterator[Finding]:
    tokens = secret_keys(monitor.endpoints, [_TOKEN])
    for name, key in secret_keys(monitor.endpoints):
        has_line_break = monitor.secrets.get(name)
        if has_line_break is None:
            found = f"the Secret {name} of the PodMonitor {monitor.metadata.name} could not be read, and is not checked"
            yield Finding.skipped(MONITORING, found)
        elif key not in has_line_break:
            cause = f"the Secret {name} is missing or has no key {key}"
            yield _rejected(monitor, cause, "create that Secret, or add the key to it")
        elif has_line_break[key] and (name, key) in tokens:
            yield Finding.warning(
                MONITORING,
                f"the metrics token in the Secret {name} contains a line break, so Prometheus cannot scrape the agents",
                f"store a single token without a trailing newline in the key {key} (see {_RUNBOOK})",
            )


def _check_events(monitor: PodMonitor, intervals: Mapping[str, str]) -> Iterator[Finding]:
    metadata = monitor.metadata
    knows_intervals = bool(intervals) or all(each.get("interval") for each in monitor.endpoints)
    for event in monitor.rejections:
        subject = event["involvedObject"]
        if (subject.get("uid"), subject.get("resourceVersion")) != (metadata.uid, metadata.resource_version):
            continue
        cause = event.get("message", "").split("invalid configuration: ", 1)[-1]
        missing = _MISSING_SECRET.search(cause)
        if missing and _is_unnoticed_repair(monitor, missing[1], intervals):
            yield _advise_reload(metadata, missing[1])
            continue
        is_checked_directly = missing[1] in monitor.secrets if missing else _LONG_TIMEOUT in cause and knows_intervals
        if is_checked_directly:
            continue
        if _OTHER_OBJECT.search(cause):
            yield Finding.skipped(
                MONITORING,
                f"the Prometheus Operator rejected the PodMonitor {metadata.name} earlier, for a cause that may have "
                f"been repaired since: {cause}",
                "check that Prometheus lists the agents as targets",
            )
        else:
            place = "the PodMonitor" if SIDECAR_LABEL in metadata.labels else "the Helm value monitoring.podMonitor"
            yield _rejected(monitor, cause, f"correct that setting in {place}")


def _is_unnoticed_repair(monitor: PodMonitor, secret: str, servers: Collection[str]) -> bool:
    """Return whether a Secret has its keys by now, and the operator may not watch it. Servers are `NAMESPACE/NAME`."""
    needed = {key for name, key in secret_keys(monitor.endpoints) if name == secret}
    is_watched = {each.partition("/")[0] for each in servers} == {monitor.metadata.namespace}
    return secret in monitor.secrets and needed <= monitor.secrets[secret].keys() and not is_watched


def _advise_reload(metadata: ObjectMeta, secret: str) -> Finding:
    """Return the warning about an unnoticed repair. Its command also outdates the Event, which ends the warning."""
    found = (
        f"the Prometheus Operator rejected the PodMonitor {metadata.name} before the Secret {secret} had its keys, and "
        "may not have noticed them since"
    )
    label = selected().kubectl(f"label podmonitor {metadata.name} --overwrite reloaded={metadata.resource_version}")
    advice = f"change a label, so that the operator reads the Secret again (see {_RUNBOOK}):"
    return Finding.warning(MONITORING, found, with_commands(advice, [label]))


def _rejected(monitor: PodMonitor, cause: str, advice: str) -> Finding:
    found = f"the Prometheus Operator rejects the PodMonitor {monitor.metadata.name}: {cause}"
    return Finding.warning(MONITORING, found, f"{advice} (see {_RUNBOOK})")


def _milliseconds(duration: str) -> int:
    """Convert a Prometheus duration of less than a week, such as `1m30s`. An empty string gives 0."""
    return sum(int(number) * _UNITS_MS[unit] for number, unit in re.findall(r"(\d+)(ms|[smhd])", duration))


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
