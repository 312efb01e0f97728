"""Finds the installation, checks it, and asks the user, before any agent is stopped. Nothing is changed here."""

import re
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import redirect_stdout, suppress
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.output import confirm, say
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.images import check_image
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.agents import Poll, SeenCluster, ask_agents
from raftq_k8s.cli.rebuild.installation import CannotContinue, Installation
from raftq_k8s.cli.rebuild.temporary_pod import create_pod, exceeds_quota, temporary_pod
from raftq_k8s.controllers.object_names import bootstrap_record
from raftq_k8s.kube.errors import KubeConflict, KubeRejected, KubeUpgradeRefused
from raftq_k8s.kube.objects import ContainerStatus, Pod
from raftq_k8s.kube.resources import CONFIG_MAPS, PODS, STATEFUL_SETS, VOLUME_CLAIMS, Resource
from raftq_k8s.release import version_order

GUIDE: Final = "docs/recovery.md#if-a-command-fails"
_OLDEST_VERSION: Final = "0.13.0"
_VERSION_TAG: Final = re.compile(r":v?(0\.\d+\.\d+)(?:@.*)?$")


class Permission(NamedTuple):
    verb: str
    resource: Resource[Any]
    name: str = ""
    subresource: str = ""

    def __str__(self) -> str:
        return f"{self.verb} {self.resource.plural}{f'/{self.subresource}' if self.subresource else ''}"


class Situation(NamedTuple):
    installation: Installation
    replicas: int
    """The number of pods that run when the agents are started again."""
    claims: tuple[str, ...]
    """The names of the namespace's PVCs, except those that are being deleted."""
    deleted_claims: frozenset[str]
    pods: tuple[Pod, ...]
    """All pods of the namespace."""

    @property
    def member_pods(self) -> list[Pod]:
        """The pods that have the members' names. They run agents, or are left from an interrupted run."""
        return [each for each in self.pods if self.installation.ordinal_of(each.metadata.name) is not None]


async def find_installation(api: RemoteClient, release: str | None) -> Situation:
    """Find the agents' StatefulSet, and check the user's permissions. Raises `CannotContinue` or `KubeError`."""
    await require_permissions(api, [Permission("list", STATEFUL_SETS)])
    found = [each for each in map(Installation, await api.list(STATEFUL_SETS.raw)) if each.has_agent]
    chosen = [each for each in found if release in (None, each.release)]
    if not found:
        raise CannotContinue(
            f"the namespace {api.namespace} has no StatefulSet with raftq agents; check --namespace and --context, or "
            "install raftq first (see docs/install.md)"
        )
    if len(chosen) != 1:
        releases = ", ".join(sorted(each.release for each in found))
        raise CannotContinue(f"use --release to select an installation in the namespace {api.namespace}: {releases}")
    [installation] = chosen
    await require_permissions(
        api,
        [
            *(Permission(verb, STATEFUL_SETS, installation.name) for verb in ("get", "patch")),
            *(Permission(verb, PODS) for verb in ("list", "create", "delete")),
            *(Permission(verb, PODS, subresource="exec") for verb in ("get", "create")),
            Permission("list", VOLUME_CLAIMS),
            Permission("get", CONFIG_MAPS, bootstrap_record(installation.name)),
        ],
    )
    listed = await api.list(VOLUME_CLAIMS.metadata)
    claims = tuple(each.name for each in listed if each.deletion_timestamp is None)
    deleted = frozenset(each.name for each in listed if each.deletion_timestamp is not None)
    return Situation(installation, installation.usual_replicas(claims), claims, deleted, await api.list(PODS))


async def require_permissions(api: RemoteClient, permissions: Iterable[Permission]) -> None:
    """Raise `CannotContinue` with all the permissions that the user lacks."""
    lacking = [
        str(each)
        for each in permissions
        if not await api.is_allowed(each.verb, each.resource, each.name, subresource=each.subresource)
    ]
    if lacking:
        raise CannotContinue(
            f"your account is not allowed to {', '.join(lacking)} in the namespace {api.namespace}; the ClusterRole "
            "edit has all the permissions that this command needs"
        )


def require_version(version: str, image: str) -> None:
    """Raise `CannotContinue` if the agents' image is too old for `volume_program.py`."""
    if version_order(version) < version_order(_OLDEST_VERSION):
        raise CannotContinue(
            f"the agents' image {image} has version {version}, but this command needs {_OLDEST_VERSION} or later. Give "
            "the StatefulSet a newer image first, without waiting for its pods (see docs/upgrade.md)"
        )


async def confirm_stop(
    api: RemoteClient,
    situation: Situation,
    consequence: str,
    *,
    is_confirmed: bool,
    describe_file: Callable[[Mapping[str, SeenCluster]], Awaitable[list[str]]] | None = None,
) -> int | None:
    """Check that the agents can be stopped safely, and ask the user. Return `None` to proceed, or the exit code.

    `describe_file` gets the agents' answers, and returns further lines for the prompt. Raises `CannotContinue` or
    `KubeError`.
    """
    installation = situation.installation
    if installation.deletes_volumes_when_scaled:
        retain = '{"spec":{"persistentVolumeClaimRetentionPolicy":{"whenScaled":"Retain"}}}'
        patch = selected().kubectl(f"patch statefulset {installation.name} --type merge --patch '{retain}'")
        raise CannotContinue(
            f"the StatefulSet {installation.name} has the retention policy whenScaled: Delete, so stopping its pods "
            f"would delete their volumes. Change the policy first, with {patch}"
        )
    await _check_admission(api, installation)
    check_claims(situation)
    _check_image(situation)
    running = [each for each in situation.member_pods if each.container(AGENT).state.running]
    if running:
        say("asking the agents for their status")
    poll = await ask_agents(api, running)
    _check_exec(situation, poll)
    answers = poll.answers
    if (version := _find_version(installation, situation.member_pods, answers)) is not None:
        require_version(version, installation.agent["image"])
    facts = {
        "context": api.context,
        "StatefulSet": f"{installation.name} in the namespace {api.namespace}, with {_describe_size(situation)}",
        "will stop": f"every container of those pods: {', '.join(each['name'] for each in installation.containers)}",
        "leader": _describe_leaders(poll),
    }
    lines = [f"{name:<12} {value}" for name, value in facts.items()]
    if describe_file is not None:
        lines += (f"{'' if number else 'file':<12} {each}" for number, each in enumerate(await describe_file(answers)))
    if is_confirmed:
        say("\n".join(f" {each}" for each in lines) + "\n")
    with redirect_stdout(sys.stderr):
        return confirm(lines, consequence, is_confirmed=is_confirmed)


def check_claims(situation: Situation) -> None:
    """Refuse to stop a pod whose PVC is being deleted. Kubernetes keeps such a PVC only for as long as the pod."""
    templates = situation.installation.claim_templates
    members = (each.metadata for each in situation.member_pods if AGENT in each.programs)
    used = {f"{template}-{pod.name}" for pod in members if not pod.deletion_timestamp for template in templates}
    if claims := sorted(used & situation.deleted_claims):
        raise CannotContinue(
            f"Kubernetes is deleting the PVC {', '.join(claims)}, so stopping the pods would destroy data. First give "
            f"the PersistentVolumes the reclaim policy Retain, and run {selected().raftq('snapshot save FILE')}. That "
            "file has no archives, and without a leader it may lack writes. If a member leads, replace the pod of each "
            "such PVC, one at a time (see docs/recovery.md#one-volume-is-lost). Otherwise, delete those pods, run "
            f"{selected().raftq('salvage DIR')} if other PVCs remain, and then run {selected().raftq('rebuild FILE')}. "
            "If you get no file, bind the retained volumes to new PVCs (see docs/recovery.md#you-have-nothing)"
        )


def _check_image(situation: Situation) -> None:
    """Refuse an image that a member's pod cannot pull. If any pod has started it, the cause may be only one node."""
    image = situation.installation.agent["image"]
    if any(status.instances for pod in situation.pods for status in _containers_with(image, pod)):
        return
    for pod in situation.member_pods:
        if pod.metadata.labels.get("controller-revision-hash") != situation.installation.template_hash:
            continue  # the template may have another pull secret or pull policy by now
        for status in _containers_with(image, pod):
            if (issue := check_image(status, ())) is not None:
                raise CannotContinue(
                    f"the temporary pods need the agents' image, but in the pod {pod.metadata.name}, {issue.found}. "
                    "Correct the StatefulSet first, without waiting for its pods, or delete that pod if the image is "
                    "available by now. Nothing was changed"
                )


def _containers_with(image: str, pod: Pod) -> list[ContainerStatus]:
    containers = *pod.spec.init_containers, *pod.spec.containers
    return [pod.container(each.name) for each in containers if each.image == image]


def _check_exec(situation: Situation, poll: Poll) -> None:
    """Refuse if exec is not allowed, or if a cluster may be serving and exec does not reach one of its volumes."""
    if not poll.unreached:
        return
    installation = situation.installation
    pods = sorted(poll.unreached)
    trial = selected().fill_in(selected().in_agent("--version"), pods[0])
    refusal = next((each for each in poll.unreached.values() if isinstance(each, KubeUpgradeRefused)), None)
    if refusal is not None and not poll.answers:
        raise CannotContinue(
            f"{refusal}. This command needs exec over WebSockets, which a proxy or a policy refuses, so nothing was "
            f"changed (see {GUIDE}). A policy's name appears if you run {trial}"
        )
    if installation.replicas and poll.may_be_serving(len(situation.member_pods)):
        stop = selected().kubectl(f"scale statefulset {installation.name} --replicas=0")
        raise CannotContinue(
            f"exec fails in {', '.join(pods)}: {poll.unreached[pods[0]]}. This command reads the volumes through exec, "
            f"and the cluster may be serving, so nothing was changed. Repeat the command when this works: {trial}. If "
            f"a node is lost, see {GUIDE}. To stop the cluster anyway, first run {stop}"
        )


async def _check_admission(api: RemoteClient, installation: Installation) -> None:
    """Try to create a temporary pod, without storing it. A quota has room for it only once the agents are stopped."""
    try:
        with suppress(KubeConflict):  # Kubernetes checks the name last
            await create_pod(api, installation, temporary_pod(installation, installation.members(1)[0]), dry_run=True)
    except KubeRejected as error:
        if not exceeds_quota(error):
            raise CannotContinue(f"Kubernetes refuses the temporary pods that this command needs: {error}") from error


def _find_version(installation: Installation, pods: Iterable[Pod], answers: Mapping[str, SeenCluster]) -> str | None:
    """Return the version of raftq in the image of the pod template, or `None` if only a temporary pod can tell."""
    image = installation.agent["image"]
    for pod in pods:
        has_image = any(each.name == AGENT and each.image == image for each in pod.spec.containers)
        if has_image and (answer := answers.get(pod.metadata.name)) is not None and answer.version:
            return answer.version
    tag = _VERSION_TAG.search(image)
    return None if tag is None else tag[1]


def _describe_size(situation: Situation) -> str:
    size = f"{situation.replicas} pod{'' if situation.replicas == 1 else 's'}"
    is_inferred = not situation.installation.replicas and situation.installation.note is None
    return f"{size} (inferred from its PVCs, because it is scaled to 0)" if is_inferred else size


def _describe_leaders(poll: Poll) -> str:
    serving = (each for each in poll.answers.values() if each.leader)
    if leaders := sorted({f"{each.leader} IS SERVING cluster {each.cluster}" for each in serving}):
        return ", and ".join(leaders)
    if poll.silent:
        return f"unknown; no status from {', '.join(sorted(each.metadata.name for each in poll.silent))}"
    return "none" if poll.answers else "none; no agent runs"
