"""Tells the pods that are being replaced from those that are stuck, and explains why a rollout has stalled.

A pod that is being replaced is not ready, and its voter is unavailable. For a limited time, these symptoms are only
warnings. A failure with a known cause, such as a crash or a missing image, is an error from the start.

An *outdated* pod has an earlier template than its StatefulSet. A rollout replaces the pod with the highest ordinal, and
waits until the new pod is ready. In a new cluster, that pod in turn waits for the agents of the outdated pods. If those
cannot run, only deleting their pods ends the wait.
"""

from collections.abc import Collection
from copy import replace
from datetime import datetime
from typing import Final

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER, selected
from raftq_k8s.cli.doctor.installation.issue import WAIT_FOR_POD, WAITS, Issue, quote, with_commands
from raftq_k8s.cli.doctor.installation.placement import check_node
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects, runs_agent
from raftq_k8s.kube.objects import Pod, StatefulSet
from raftq_k8s.status.verdict.exclusions import find_exclusions
from raftq_k8s.status.verdict.facts import ClusterView

PATIENCE_S = 120.0
"""Seconds that a new pod may take to become ready. This includes attaching its volume and pulling its images."""
_MAX_ABSENCE_MS = 10 * 60 * 1000
"""How long a replaced voter may be unavailable. A pod that is recreated over and over never becomes overdue itself."""
_CHECK: Final = "rollout"
_REVISION_LABEL: Final = "controller-revision-hash"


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


def find_stuck_pods(release: ReleaseObjects) -> list[str]:
    """Return the outdated pods whose agent does not work. The quorum does not need them, so all can go at once."""
    outdated = _find_outdated(release)
    updated = [pod for pod in release.pods if pod.metadata.name not in outdated and not pod.metadata.deletion_timestamp]
    if not all(map(runs_agent, updated)):
        return []  # the latest template may be the broken one, whereas the outdated pods may recover
    starting = find_replaced_pods(release)

    def is_stuck(pod: Pod) -> bool:
        waits_in_vain = not release.has_ready_agent and pod.metadata.name not in starting
        return not pod.is_ready and (not runs_agent(pod) or waits_in_vain)

    held = _held_by_partition(release)  # these would come back with the earlier template
    return [name for name, pod in outdated.items() if name not in held and is_stuck(pod)]


def describe_stuck_pods(names: Collection[str]) -> Issue:
    return Issue(
        _CHECK,
        "the pod still has an earlier template, and its agent does not work, so the rollout can wait forever",
        with_commands(
            "delete the outdated pods, so that they start with your latest changes. They keep their PVCs:",
            [ANY_CLUSTER.kubectl(f"delete pod --ignore-not-found --wait=false {' '.join(names)}")],
        ),
    )


def check_rollout(release: ReleaseObjects, replaced: Collection[str]) -> Finding | None:
    """Return why a rollout has stopped, unless `find_stuck_pods` explains it.

    `replaced` names the pods that are being replaced and show no error.
    """
    outdated = _find_outdated(release)
    is_moving = any(pod.metadata.name in replaced and pod.metadata.name not in outdated for pod in release.pods)
    if release.statefulset is None or not outdated or is_moving or release.missing_pods or find_stuck_pods(release):
        return None
    cause = _describe_wait(release, outdated) or _describe_halt(release, release.statefulset, outdated)
    if cause is None:
        return None
    found = f"the rollout has not replaced {', '.join(outdated)}, because {cause.found}"
    return Finding.warning(_CHECK, found, cause.advice)


def _describe_wait(release: ReleaseObjects, outdated: Collection[str]) -> Issue | None:
    """Describe the updated pod that is not ready, if there is one."""
    pod = next((each for each in release.pods if not each.is_ready and each.metadata.name not in outdated), None)
    if pod is None:
        return None
    found = f"it waits for {pod.metadata.name} to become ready"
    failures = [each.message for each in release.events.of(pod.metadata) if each.reason == "Unhealthy"]
    if failures and pod.unready_containers and all(each.state.running for each in pod.unready_containers):
        found += f": {quote(failures[0])}"
    advice = "fix the problem of that pod, or undo your change. Delete no other pod, because it could fail likewise"
    return Issue(_CHECK, found, advice)


def _describe_halt(release: ReleaseObjects, statefulset: StatefulSet, outdated: dict[str, Pod]) -> Issue | None:
    """Return why the rollout does not continue although all updated pods are ready."""

    def delete_next(preferred: str) -> str:
        name = min(preferred, *outdated, key=lambda each: outdated[each].is_ready)  # an unready pod serves nobody
        advice = "delete the outdated pods one at a time, and wait until each replacement is ready. The next one is:"
        return with_commands(advice, [selected().kubectl(f"delete pod {name}")])

    if any(
        pod.metadata.deletion_timestamp or check_node(pod) or not pod.container(AGENT).ready for pod in release.pods
    ):
        return None  # a deletion could cost the quorum
    for name, pod in outdated.items():
        if lacking := _lacking_volumes(statefulset, pod):
            found = f"Kubernetes cannot add the volume {', '.join(sorted(lacking))} to an existing pod"
            return Issue(_CHECK, found, delete_next(name))
    last = list(outdated)[-1]
    strategy = statefulset.spec.update_strategy
    if strategy.type == "OnDelete":
        return Issue(_CHECK, "updateStrategy.type is OnDelete", delete_next(last))
    if last in _held_by_partition(release):
        found = f"updateStrategy.rollingUpdate.partition is {strategy.rolling_update.partition}"
        return Issue(_CHECK, found, "remove the partition when you want the rollout to continue")
    if not outdated[last].is_ready:  # with OrderedReady, and in Kubernetes 1.35.0 to 1.35.3, the wait never ends
        return Issue(_CHECK, f"Kubernetes may be waiting for the outdated {last} to become ready", delete_next(last))
    return None


def _find_outdated(release: ReleaseObjects) -> dict[str, Pod]:
    """Return the outdated pods that are not terminating, by name and in the order of their ordinals."""
    statefulset = release.statefulset
    if statefulset is None or not (latest := statefulset.status.update_revision):
        return {}
    pods = {
        pod.metadata.name: pod
        for pod in release.pods
        if pod.metadata.labels.get(_REVISION_LABEL, latest) != latest or _lacking_volumes(statefulset, pod)
        if pod.metadata.deletion_timestamp is None
    }
    return {name: pods[name] for name in release.wanted_pods if name in pods}


def _lacking_volumes(statefulset: StatefulSet, pod: Pod) -> set[str]:
    """Return the claim templates that were added after the pod was created. They are no part of the revision."""
    claims = {each.metadata.name for each in statefulset.spec.volume_claim_templates}
    return claims - {each.name for each in pod.spec.volumes}


def _held_by_partition(release: ReleaseObjects) -> list[str]:
    if release.statefulset is None:
        return []
    return release.wanted_pods[: release.statefulset.spec.update_strategy.rolling_update.partition]
