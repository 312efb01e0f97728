"""Reads the status and the error message of failed or unfinished Helm operations from Helm's Secrets.

Helm stores each revision in a Secret as gzipped JSON. The data is Base64-encoded twice, once by Helm and once by
Kubernetes (see `pkg/storage/driver` in Helm). The Secret's labels contain the name and the status of the Helm release.
"""

import gzip
import re
import zlib
from base64 import b64decode
from collections.abc import Iterable

import msgspec

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.issue import quote, with_values
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import ObjectMeta

CHART = "raftq"
_UNFINISHED = {"failed", "pending-install", "pending-upgrade", "pending-rollback"}
_REFUSED_ROLE = re.compile(r'role(?:binding)?s\.rbac\.authorization\.k8s\.io "([^"]+)" is forbidden')
"""Matches the API server's refusal of a Role or a binding, and captures its name."""
_OPTIONAL_ROLES = {
    "-leader-direct": ("the direct route", "directRoute.enabled=false"),
    "-bridge": ("the bridge", "bridge.enabled=false"),
    "-leader-services": ("leader Services", "leaderServices.enabled=false"),
}
"""The chart's optional Roles that a namespace administrator may not create, keyed by the suffix of the Role's name.

Each entry has the feature that needs the Role, and the Helm value that disables the feature.
"""


class _Info(msgspec.Struct, frozen=True):
    status: str = ""
    description: str = ""


class _ChartMetadata(msgspec.Struct, frozen=True):
    name: str = ""


class _Chart(msgspec.Struct, frozen=True):
    metadata: _ChartMetadata = _ChartMetadata()


class HelmRecord(msgspec.Struct, frozen=True):
    """The latest revision of a Helm release. Its values and templates are not decoded, as they may contain secrets."""

    name: str
    info: _Info = _Info()
    chart: _Chart = _Chart()

    @property
    def is_pending(self) -> bool:
        return self.info.status.startswith("pending")


def decode_record(data: bytes) -> HelmRecord:
    """Decode `Secret.data["release"]` of a Helm Secret. Raises `ValueError` if it has an unknown format."""
    try:
        return go_json.decode(gzip.decompress(b64decode(data)), HelmRecord)
    except (OSError, EOFError, zlib.error) as error:
        raise ValueError(str(error)) from error


def unfinished_secrets(secrets: Iterable[ObjectMeta]) -> list[str]:
    """Return the names of the Secrets that hold the latest revision of a Helm release, if it is failed or pending."""
    latest: dict[str, ObjectMeta] = {}
    for secret in sorted(secrets, key=lambda each: int(each.labels.get("version", 0))):
        latest[secret.labels.get("name", "")] = secret
    return [secret.name for secret in latest.values() if secret.labels.get("status") in _UNFINISHED]


def check_record(record: HelmRecord, *, is_running: bool) -> Finding:
    """Return the finding for a failed or pending Helm revision.

    `is_running` means that no problem was found with the agent pods. A failed revision is then only a warning.
    """
    name, info = record.name, record.info
    if record.is_pending:
        found = f"the Helm release {name} is in the state {info.status}: a helm command is still running, or was killed"
        is_install = info.status == "pending-install"
        undo = f"uninstall {name}" if is_install else f"rollback {name}"
        risk = (
            "If singletons or leader Services already use these agents, first read docs/upgrade.md#uninstall"
            if is_install
            else "First check in docs/upgrade.md#roll-back that you can return to the previous raftq version"
        )
        advice = (
            "stop the running helm command with Ctrl-C before you run another one; if none is running, undo the "
            f"unfinished operation{', and then install the chart again' if is_install else ''}. {risk}:"
        )
        return Finding(Severity.WARNING, "helm", found, f"{advice}\n  {selected().helm(undo)}")
    found = f"the Helm release {name} has failed: {quote(info.description)}"
    severity = Severity.WARNING if is_running else Severity.ERROR
    return Finding(severity, "helm", found, _advise(record))


def _advise(record: HelmRecord) -> str:
    """Return the remedy for a failed revision. It disables a feature only if that feature's Role was refused."""
    roles = _REFUSED_ROLE.findall(record.info.description)
    if not roles:
        return "fix that error if it persists, and repeat the Helm command that failed"
    advice = (
        "the account that ran Helm is not allowed to grant these RBAC permissions, so ask a cluster administrator to "
        "run the Helm command (see docs/rbac.md)"
    )
    if not all(role.endswith(tuple(_OPTIONAL_ROLES)) for role in roles):
        return advice
    features = dict(each for suffix, each in _OPTIONAL_ROLES.items() if any(role.endswith(suffix) for role in roles))
    advice += f". Alternatively, disable {' and '.join(features)}"
    if record.chart.metadata.name != CHART:  # the values of a subchart have different paths
        settings = " and ".join(each.replace("=", " to ") for each in features.values())
        return f"{advice} by setting {settings} in the values of the raftq subchart"
    return with_values(advice, features.values())
