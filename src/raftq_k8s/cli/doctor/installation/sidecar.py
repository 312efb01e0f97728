"""Checks and advice for agents that run in a user's own StatefulSet, to which the chart's values do not apply."""

from collections.abc import Iterator
from typing import Final

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import agent_variable
from raftq_k8s.cli.doctor.installation.issue import WAITS, Issue, with_commands
from raftq_k8s.cli.doctor.installation.lost_agent import CHECK
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.cli.sidecar import guard
from raftq_k8s.kube.rules.disruption_budgets import BUDGET_REMEDY, find_budget_problem

GUIDE: Final = "docs/own-statefulset.md"


def check_sidecar(release: ReleaseObjects) -> Iterator[Finding]:
    """Warn if routine work could stop the leader's Services: an upgrade without the post-renderer, or a drain."""
    if release.statefulset is None or not release.is_sidecar or not release.pods:
        return
    # The Kustomize component lacks this setting, and does not remove the guard.
    is_from_filter = any(agent_variable(pod, "RAFTQ_AUTH_SECRET_NAME") for pod in release.pods)
    if release.owner and is_from_filter and guard.ANNOTATION not in release.statefulset.metadata.annotations:
        found = (
            f"the Helm release {release.owner} has no guard, so an upgrade without the post-renderer would remove the "
            "agent and the leader's Services"
        )
        advice = f"add this pod label to your Helm values, and upgrade with the post-renderer ({GUIDE}):"
        yield Finding.warning(CHECK, found, with_commands(advice, [guard.ENTRY]))
    if release.budgets is not None:
        labels = [pod.metadata.labels for pod in release.pods]
        max_voters = agent_variable(release.pods[0], "RAFTQ_MAX_VOTERS")
        if problem := find_budget_problem(release.budgets, labels, len(release.wanted_pods), max_voters):
            yield Finding.warning("budget", f"{release.name} {problem}", BUDGET_REMEDY)


def advise_sidecar(issue: Issue) -> str:
    if issue.sidecar_advice:
        return issue.sidecar_advice
    if issue.values and all(each.startswith("resources.") for each in issue.values):
        amounts = ",".join(each.removeprefix("resources.") for each in issue.values)
        return f"run raftq sidecar with --resources {amounts}, which applies to the containers that it adds ({GUIDE})"
    if issue.check == WAITS:
        return issue.advice
    return (
        f"{issue.advice}. These agents are sidecars, so your manifests and the options of raftq sidecar, such as "
        f"--image and --resources, take the place of the raftq chart's values ({GUIDE})"
    )
