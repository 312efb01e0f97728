"""Tells the pods that are being replaced, as in every rollout, from those that are stuck.

A pod that is being replaced is not ready, and its voter is unavailable. For a limited time, these symptoms are only
warnings. A failure with a known cause, such as a crash or a missing image, is an error from the start.
"""

from datetime import datetime

from msgspec.structs import replace

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.doctor.installation.issue import WAIT_FOR_POD, WAITS, Issue
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.kube.objects import Pod
from raftq_k8s.status.verdict.exclusions import find_exclusions
from raftq_k8s.status.verdict.facts import ClusterView

PATIENCE_S = 120.0
"""Seconds that a new pod may take to become ready. This includes attaching its volume and pulling its images."""
_MAX_ABSENCE_MS = 10 * 60 * 1000
"""How long a replaced voter may be unavailable. A pod that is recreated over and over never becomes overdue itself."""


def find_replaced_pods(release: ReleaseObjects) -> frozenset[str]:
    """Return the names of the pods that are terminating, about to be recreated, or starting, and are not overdue."""
    now = release.read_at
    events = release.events.of(release.statefulset.metadata) if release.statefulset else []
    deletions = [each for each in events if each.reason == "SuccessfulDelete" and _is_recent(each.last_seen_at, now)]
    deleted = [name for name in release.missing_pods if any(name in each.message.split() for each in deletions)]
    return frozenset([*deleted, *(pod.metadata.name for pod in release.pods if _is_being_replaced(pod, now))])


def _is_being_replaced(pod: Pod, now: float) -> bool:
    if end_of_grace_period := pod.metadata.deletion_timestamp:
        return _age_s(end_of_grace_period, now) < PATIENCE_S
    has_restarted = any(each.last_state.terminated for each in pod.unready_containers)
    return not pod.is_ready and not has_restarted and _is_recent(pod.metadata.creation_timestamp, now)


def _is_recent(timestamp: str | None, now: float) -> bool:
    # A time far in the future means that this machine's clock is wrong, which must not excuse a stuck pod.
    return abs(_age_s(timestamp, now)) < PATIENCE_S if timestamp else False


def _age_s(timestamp: str, now: float) -> float:
    return now - datetime.fromisoformat(timestamp).timestamp()


def excuse_symptom(issue: Issue) -> Issue:
    """Return an issue of a pod that is being replaced. If it is only a symptom, it becomes a warning."""
    return issue._replace(severity=Severity.WARNING) if issue.check == WAITS else issue


def excuse_voters(finding: Finding, view: ClusterView, replaced: frozenset[str]) -> Finding:
    """Turn the error about unavailable voters into a warning if their pods are `replaced` and a quorum remains."""
    away = [each for each in view.members if (each.kind, each.role) == ("voter", "away")]
    is_expected = all(each.name in replaced and (each.last_seen_ms or 0) < _MAX_ABSENCE_MS for each in away)
    if finding.check == "voters" and away and is_expected and view.tolerates >= 0 and not find_exclusions(view):
        advice = f"this is normal while a pod is replaced, as in a rollout; {WAIT_FOR_POD}"
        return replace(finding, state=Severity.WARNING, advice=advice)
    return finding
