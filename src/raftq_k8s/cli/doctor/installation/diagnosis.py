"""Explains why the pods of a Helm release are not ready. Problems that only follow from another one are omitted.

For example, one stuck pod makes the other agents of a new cluster wait, so only the stuck pod is reported. Likewise, if
a pod cannot be scheduled because its volume is missing, only the missing volume is reported.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.installations import AGENT, agent_variable, label_key_of
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER, selected
from raftq_k8s.cli.doctor.discovery import check_discovery
from raftq_k8s.cli.doctor.installation.containers import check_container, check_gates, check_restarts
from raftq_k8s.cli.doctor.installation.deletions import check_accounts, check_deleted_claims
from raftq_k8s.cli.doctor.installation.helm_record import CHART, HelmRecord, check_record
from raftq_k8s.cli.doctor.installation.images import check_image
from raftq_k8s.cli.doctor.installation.issue import (
    LOST_VOLUME_GUIDE,
    UPGRADE,
    WAIT_FOR_POD,
    WAITS,
    Issue,
    PodFinding,
    with_commands,
    with_values,
)
from raftq_k8s.cli.doctor.installation.lost_agent import CHECK, describe_lost_agent
from raftq_k8s.cli.doctor.installation.network import (
    EGRESS_VALUE,
    GUIDE,
    MEMBERS_ONLY_VALUES,
    find_defeated_policies,
    find_missing_rules,
)
from raftq_k8s.cli.doctor.installation.placement import (
    check_claim,
    check_creation,
    check_node,
    check_scheduling,
    check_volume_supply,
)
from raftq_k8s.cli.doctor.installation.rollout import (
    check_rollout,
    describe_stuck_pods,
    excuse_symptom,
    find_replaced_pods,
    find_stuck_pods,
)
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects, ReleaseSnapshot, runs_agent
from raftq_k8s.cli.doctor.proxy_limit import find_limited_proxy, values_without_cpu_limit
from raftq_k8s.cli.doctor.shared_node import check_separate_nodes
from raftq_k8s.cli.rebuild.note import TEMPORARY_LABEL, Phase, read_note
from raftq_k8s.cli.sidecar import guard
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.rules.disruption_budgets import BUDGET_REMEDY, find_budget_problem

_MAX_NAMES = 5
_ARGO_CD_GUIDE = "docs/gitops.md#replace-the-statefulset-with-argo-cd-or-flux"
_UPGRADE_FIRST = "Upgrade the Helm release with your values file, but without --wait"
"""With `--wait`, Helm would wait for pods that only the next step repairs."""
_SIDECAR_GUIDE: Final = "docs/own-statefulset.md"


class Diagnosis(NamedTuple):
    findings: tuple[Finding, ...]
    """The problems that were found. Empty if all pods are ready, and nothing is wrong with the objects around them."""
    has_agents: bool
    pod_findings: tuple[PodFinding, ...] = ()
    """The findings that explain why pods are not ready. Each lists the affected objects, and is also in `findings`."""
    is_down: bool = False
    """Whether it is certain that raftq is installed, and that none of its pods is ready."""
    replaced_pods: frozenset[str] = frozenset()
    """The names of the pods that are being replaced, as in a rollout, and show no error."""


def diagnose(seen: ReleaseSnapshot) -> Diagnosis:
    """Explain why the pods of the raftq Helm releases are not ready."""
    restores = {each.name: restore for each in seen.releases if (restore := check_restore(each)) is not None}
    stopped = {name for name, found in restores.items() if found.state is Severity.ERROR}
    unready = [each for each in seen.releases if not each.is_ready and each.name not in stopped]
    of_pods = tuple(found for each in unready for found in _check_release(each))
    findings = [*restores.values(), *(each.finding for each in of_pods)]
    is_running = bool(seen.releases) and not of_pods and not stopped
    findings[:0] = (found for each in seen.releases for found in _check_policies(each))
    findings[:0] = _check_services(seen)
    findings[:0] = check_accounts(seen.deleted_accounts)
    findings += (found for each in seen.releases for found in _check_proxy(each))
    findings += (found for each in seen.releases for found in check_sidecar(each))
    findings += (found for each in seen.releases for found in check_separate_nodes(each))
    has_cause = any(each.state is Severity.ERROR for each in findings)
    for record in _relevant_records(seen, has_cause=has_cause):
        findings.append(check_record(record, is_running=is_running))
    if seen.denied:
        found = f"your account is not allowed to {', '.join(seen.denied)} in the namespace {selected().namespace}"
        severity = Severity.WARNING if seen.releases else Severity.ERROR
        findings.append(
            Finding(
                severity,
                "rights",
                found,
                "the diagnosis may be incomplete; ask an administrator to grant you the ClusterRole view in this "
                "namespace",
            )
        )
    if not findings and not seen.releases:
        findings.append(_describe_absence(seen))
    is_installed = bool(seen.releases or seen.lost_agents)
    pods = [pod for each in seen.releases for pod in each.pods]
    is_down = is_installed and not any(pod.is_ready for pod in pods) and "list pods" not in seen.denied
    failed = {name for each in of_pods if each.finding.state is Severity.ERROR for name in each.pods}
    replaced = frozenset(
        pod
        for each in seen.releases
        for pod in find_replaced_pods(each) - failed
        if not any(claim.endswith(f"-{pod}") for claim in failed)
    )
    for each in seen.releases:
        findings += (found for pod in each.pods for found in check_restarts(pod, each.read_at))
        findings += check_deleted_claims(each.pods, seen.deleted_claims)
        if stalled := check_rollout(each, replaced):
            findings.append(stalled)
    return Diagnosis(tuple(findings), any(map(runs_agent, pods)), of_pods, is_down, replaced)


def _relevant_records(seen: ReleaseSnapshot, *, has_cause: bool) -> Iterator[HelmRecord]:
    """Yield the failed or pending Helm revisions that `raftq doctor` should report.

    `has_cause` is true if another finding already explains why pods are not ready. In that case only pending revisions
    are yielded, because they would block the `helm upgrade` that fixes the cause. Otherwise only failed revisions are
    yielded. If no StatefulSet or pod was found, both kinds are yielded.
    """
    release = selected().release
    installed = {each.helm_release for each in seen.releases}
    for record in seen.helm:
        is_ours = record.name in installed or (record.chart.metadata.name == CHART and release in (None, record.name))
        if is_ours and (record.is_pending == has_cause or not seen.releases):
            yield record


def _describe_absence(seen: ReleaseSnapshot) -> Finding:
    release = selected().release
    found = (
        f"found no raftq StatefulSet or pod{f' for --release {release}' if release else ''} in the namespace "
        f"{selected().namespace}"
    )
    if seen.elsewhere:
        advice = with_commands(
            "raftq is installed in another namespace, so run the diagnosis there:",
            [selected().in_namespace(each).raftq("doctor") for each in seen.elsewhere],
        )
    else:
        choice = "correct --release or --namespace" if release else "choose another namespace with --namespace"
        advice = f"{choice}, or install raftq as described in docs/install.md"
    return Finding(Severity.ERROR, "release", found, advice)


def _check_services(seen: ReleaseSnapshot) -> Iterator[Finding]:
    """Report the Services that keep the agents from electing a leader, or that wait for an agent that is gone."""
    for lost in seen.lost_agents:
        # If no Service suffers, the removal may be intended. It then only explains why no installation was found.
        if lost.empty_services or all(each.name == lost.statefulset for each in seen.releases):
            yield describe_lost_agent(lost)
    for pod in (each.pods[0] for each in seen.releases if each.pods):
        yield from check_discovery(seen.services, agent_variable(pod, "RAFTQ_SERVICE"), label_key_of(pod))


def _check_policies(release: ReleaseObjects) -> Iterator[Finding]:
    """Report missing rules. They are only warnings while the agents are ready, because open connections may last."""
    if release.network is None:
        if release.has_waiting_agent:
            found = (
                "a NetworkPolicy may keep the agents from each other, from DNS or from the Kubernetes API, but your "
                "account is not allowed to list networkpolicies"
            )
            yield Finding.warning("network", found, f"ask an administrator to compare the policies with {GUIDE}")
        return
    if defeated := find_defeated_policies(release.network, release.name):
        found = (
            f"the chart's NetworkPolicy {release.name} admits every client, which defeats your policies for the same "
            f"pods: {', '.join(defeated)}"
        )
        advice = (
            "allow your clients in those policies, then set the Helm value networkPolicy.allowExternal to false "
            f"(see {GUIDE})"
        )
        yield Finding.warning("network", found, advice)
    for missing in find_missing_rules(release.network):
        advice = f"allow these connections in a NetworkPolicy (see {_SIDECAR_GUIDE if release.is_sidecar else GUIDE})"
        if _has_top_level_values(release):
            if missing.direction == "egress":
                policy, section, values = f"{release.name}-egress", "networkPolicy.egress", [EGRESS_VALUE]
            else:
                policy, section, values = release.name, "networkPolicy", [*MEMBERS_ONLY_VALUES]
            if policy in missing.policies:
                advice += f", or correct the Helm values under {section}"
            else:
                advice = with_values(f"{advice}, or let the chart allow them", values)
        if release.has_waiting_agent:
            yield Finding.error("network", str(missing), advice)
        else:
            found = f"{missing}. If your network plugin enforces these policies, new connections fail"
            yield Finding.warning("network", found, advice)


def _check_proxy(release: ReleaseObjects) -> Iterator[Finding]:
    if (proxy := find_limited_proxy(release.pods)) is None:
        return
    found = (
        f"the {proxy.name} container of {release.name} has a CPU limit of {proxy.resources.limits['cpu']}. All of your "
        "clients' traffic passes through the proxy, so the limit slows them down"
    )
    advice = "remove the limit, or set it to 1 if a ResourceQuota or LimitRange requires one"
    if release.is_sidecar:
        advice += f". To set it, run raftq sidecar with --resources limits.cpu=1 ({_SIDECAR_GUIDE})"
    else:
        advice += ". The proxy inherits the agent's resources unless you set the Helm value proxy.resources"
    if _has_top_level_values(release):
        then = f"Delete limits.cpu under proxy.resources if the file has it. {UPGRADE}"
        advice = with_values(advice, values_without_cpu_limit(proxy), then)
    yield Finding.warning("cpu", found, advice)


def _check_release(release: ReleaseObjects) -> Iterator[PodFinding]:
    affected: dict[Issue, list[str]] = {}
    replaced = find_replaced_pods(release)
    for name, trouble in dict.fromkeys(_find_troubles(release)):  # a pod's containers can share a problem
        affected.setdefault(excuse_symptom(trouble) if name in replaced else trouble, []).append(name)
    least = min(map(_rank, affected), default=())
    for trouble, names in affected.items():
        if _rank(trouble) == least:
            others = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
            found = f"{', '.join(names[:_MAX_NAMES])}{others}: {trouble.found}"
            advice = advise_sidecar(trouble) if release.is_sidecar else trouble.advice
            remedy = selected().fill_in(advice.replace("POD", names[0]))
            if trouble.replaces_claim:
                remedy = _replace_claims(remedy, release, names)
            elif trouble.values and _has_top_level_values(release):
                remedy = _cure(remedy, release, names, trouble.values)
            finding = Finding(trouble.severity, trouble.check, found, remedy)
            yield PodFinding(finding, tuple(names), trouble.unready_container)


def _rank(trouble: Issue) -> tuple[bool, ...]:
    """Return a sort key that puts the most important problems first.

    Root causes come before problems that may only be symptoms. Within each group, errors come before warnings.
    """
    return trouble.check == WAITS, trouble.severity is Severity.WARNING


def _find_troubles(release: ReleaseObjects) -> Iterator[tuple[str, Issue]]:
    """Yield each problem of a Helm release, together with the name of the affected object."""
    replaced = find_replaced_pods(release)
    for claim in release.claims:
        if trouble := check_claim(claim, release.events.of(claim.metadata), release.storage_classes):
            yield claim.metadata.name, trouble
    stuck = find_stuck_pods(release)
    for pod in release.pods:
        name = pod.metadata.name
        if unbound := check_volume_supply(pod, release.claims, is_sidecar=release.is_sidecar):
            yield from unbound.items()
            continue
        if name in stuck:
            yield name, describe_stuck_pods(stuck)
        is_already_corrected = name in stuck and not release.has_ready_agent  # as in a first installation
        if not pod.is_ready and not is_already_corrected:
            yield from ((name, trouble) for trouble in _check_pod(release, pod, is_new=name in replaced))
    if release.statefulset is not None:
        for name, lost in (relabelled := release.lost_labels).items():
            found = f"the pod lacks the label {lost} of its StatefulSet's selector, so it cannot serve as the leader"
            command = ANY_CLUSTER.kubectl(f"label pod POD {lost} --overwrite")
            yield name, Issue("pods", found, f"run {command} to restore it", severity=Severity.WARNING)
        for name in (name for name in release.missing_pods if name not in relabelled):
            template = release.statefulset.spec.template.spec
            trouble = check_creation(release.events.of(release.statefulset.metadata), template)
            has_no_cause = trouble == check_creation((), template)
            if has_no_cause and name in replaced:
                trouble = Issue(WAITS, "the pod is about to be recreated", WAIT_FOR_POD)
            elif has_no_cause and release.is_sidecar:
                advice = f"check the rollout: {ANY_CLUSTER.kubectl(f'rollout status statefulset {release.name}')}"
                trouble = Issue(WAITS, "the pod does not exist, or has no agent yet", advice)
            yield name, trouble
        if not release.wanted_pods:
            name = release.statefulset.metadata.name
            advice = (
                "scale the StatefulSet back to its previous size. If the Helm value replicaCount is 0, raise that "
                f"value. Otherwise run: {ANY_CLUSTER.kubectl(f'scale statefulset {name} --replicas=PREVIOUS_SIZE')}"
            )
            yield name, Issue("pods", "the StatefulSet has no pods, because it is scaled to 0", advice)


def _check_pod(release: ReleaseObjects, pod: Pod, *, is_new: bool) -> Iterator[Issue]:
    if lost := check_node(pod):
        yield lost
    elif pod.metadata.deletion_timestamp is not None:
        advice = f"wait for the pod to terminate; if its node is lost or its volume hangs, see {LOST_VOLUME_GUIDE}"
        yield Issue(WAITS, "the pod is terminating", advice, severity=Severity.WARNING)
    elif unscheduled := check_scheduling(pod):
        yield unscheduled
    elif not pod.status.container_statuses:
        yield Issue(
            WAITS,
            "the kubelet has not started the pod yet",
            f"wait a moment, or check the pod's node: {ANY_CLUSTER.kubectl('get nodes')}",
            severity=Severity.WARNING,
        )
    else:
        events = release.events.of(pod.metadata)
        if not pod.unready_containers:
            yield check_gates(pod)
        for container in pod.unready_containers:
            log = release.logs.get((pod.metadata.name, container.name), "")
            issue = check_image(container, events) or check_container(
                container, events, log, release.read_at, is_new=is_new
            )
            is_waiting = container.name == AGENT and container.state.running and issue.check in (WAITS, "DNS")
            if is_waiting and release.network and any(find_missing_rules(release.network)):
                issue = issue._replace(check=WAITS, advice="first allow the connections that are listed above")
            yield issue


def _has_top_level_values(release: ReleaseObjects) -> bool:
    """Return whether raftq's Helm values certainly have the paths that they have in the raftq chart itself.

    That is the case if the StatefulSet is named after the Helm release that owns it. Otherwise raftq was not installed
    by Helm, or may be a subchart, whose values are nested under the subchart's name.
    """
    return release.statefulset is not None and release.helm_release == release.statefulset.metadata.name


def _keep_size(release: ReleaseObjects) -> str:
    """Return the Helm value that gives a recreated StatefulSet the current number of pods.

    Once the StatefulSet is deleted, the chart falls back to `replicaCount`, even with `externalScaling`.
    """
    return f"replicaCount={len(release.wanted_pods)}"


def _replace_claims(advice: str, release: ReleaseObjects, unbound: Sequence[str]) -> str:
    """Append to `advice` the steps that recreate the `unbound` PVCs from a corrected volume claim template.

    The PVCs are deleted last, so that the StatefulSet cannot recreate them from the old template. It recreates
    them at once, and kubectl could then wait forever for their deletion.
    """
    # The PVCs of pods that have yet to be replaced show no problem, but come from the same templates.
    templates = {name.rpartition("-")[0] for name in unbound}
    pending = (each for each in release.claims if each.status.phase == "Pending")
    empty = (each.metadata.name for each in pending if not each.spec.wants_existing_data)
    names = [name for name in empty if name.rpartition("-")[0] in templates]
    delete_claims = selected().kubectl(f"delete pvc --wait=false {' '.join(names)}")
    steps = with_commands(f"{_UPGRADE_FIRST}. Then delete the unbound PVCs:", [delete_claims])
    if release.statefulset is not None:
        orphan = selected().kubectl(f"delete statefulset {release.statefulset.metadata.name} --cascade=orphan")
        steps = "\n".join([with_commands("Delete the StatefulSet, but not its pods:", [orphan]), steps])
    if _has_top_level_values(release):
        return with_values(advice, [_keep_size(release)], steps)
    size = len(release.wanted_pods) or "the current number of pods"
    return (
        f"{advice}. To keep the number of pods, also set raftq's replicaCount to {size} in that file. If you use plain "
        "manifests, apply your change instead of upgrading a Helm release. Argo CD can delete the volumes after the "
        f"first command, so with Argo CD follow {_ARGO_CD_GUIDE}\n{steps}"
    )


def _cure(advice: str, release: ReleaseObjects, names: Sequence[str], values: Sequence[str]) -> str:
    """Append to `advice` the steps that fix a stuck Helm release. They set `values`, and delete stuck pods and PVCs.

    Pods without a running agent are deleted explicitly. A rolling update would hang, because it waits for the first new
    pod, and that pod waits for the others. The update may already have deleted one pod, so the command ignores missing
    pods. A change to `persistence.*` also requires a new StatefulSet. The old one is deleted with `--cascade=orphan`,
    so running pods keep running.
    """
    claims = [f"pvc/{each.metadata.name}" for each in release.claims if each.metadata.name in names]
    needs_claims = values[0].startswith("persistence.")
    pods = [
        f"pod/{pod.metadata.name}"
        for pod in release.pods
        if not runs_agent(pod) and (not needs_claims or any(name.endswith(pod.metadata.name) for name in names))
    ]
    options = "--ignore-not-found" if needs_claims else "--ignore-not-found --wait=false"  # see `_replace_claims`
    delete = [selected().kubectl(f"delete {options} {' '.join([*pods, *claims])}")] if pods or claims else []
    if needs_claims:
        orphan = selected().kubectl(f"delete statefulset {release.helm_release} --cascade=orphan")
        steps = with_commands("Run these commands:", [orphan, *delete])
        return with_values(advice, [*values, _keep_size(release)], f"{steps}\n{UPGRADE}")
    if delete:
        return with_values(advice, values, with_commands(f"{_UPGRADE_FIRST}. Then delete the stuck pods:", delete))
    return with_values(advice, values, f"{_UPGRADE_FIRST}.")


def check_restore(release: ReleaseObjects) -> Finding | None:
    """Report a `raftq salvage` or `raftq rebuild` that has not ended, or that has left the agents stopped.

    The finding is an error if the agents are stopped, which explains every missing pod, and otherwise a warning.
    """
    statefulset = release.statefulset
    if statefulset is None:
        return None
    has_temporary_pods = any(TEMPORARY_LABEL in each.metadata.labels for each in release.unlisted_pods)
    generation = 0 if has_temporary_pods else statefulset.metadata.generation  # the note still explains such pods
    if (note := read_note(statefulset.metadata.annotations, generation)) is None:
        return None
    name = statefulset.metadata.name
    is_stopped = has_temporary_pods or not release.wanted_pods
    if not is_stopped and note.phase in (Phase.STOPPED, Phase.SALVAGED):
        return None  # somebody has started the agents on their unchanged volumes
    if note.phase is Phase.SALVAGED:
        advice = with_commands(
            "start a new cluster from one of the saved files, or start the agents on their unchanged volumes:",
            [
                selected().raftq("rebuild FILE"),
                selected().kubectl(f"scale statefulset {name} --replicas={note.replicas}"),
            ],
        )
        return Finding.error("restore", f"raftq salvage has finished, and has left the pods of {name} stopped", advice)
    found = f"a {' '.join(note.arguments[:1])} of {name} is still running, or was interrupted"
    advice = with_commands("to finish an interrupted run, repeat it:", [selected().raftq(shlex.join(note.arguments))])
    return Finding.error("restore", found, advice) if is_stopped else Finding.warning("restore", found, advice)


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
        advice = f"add this pod label to your Helm values, and upgrade with the post-renderer ({_SIDECAR_GUIDE}):"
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
        return (
            f"run raftq sidecar with --resources {amounts}, which applies to the containers that it adds "
            f"({_SIDECAR_GUIDE})"
        )
    if issue.check == WAITS:
        return issue.advice
    return (
        f"{issue.advice}. These agents are sidecars, so your manifests and the options of raftq sidecar, such as "
        f"--image and --resources, take the place of the raftq chart's values ({_SIDECAR_GUIDE})"
    )
