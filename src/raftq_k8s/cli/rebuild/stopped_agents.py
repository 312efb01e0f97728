"""Stops the agents, puts temporary pods in their place, and starts the agents again.

Every step can be repeated. The StatefulSet's annotation (see `note.py`) and its number of replicas change in one write.
"""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from copy import replace
from typing import Final, NamedTuple

import msgspec

from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.output import Waiting, say
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.installation import CannotContinue, Manifest
from raftq_k8s.cli.rebuild.note import ANNOTATION, TEMPORARY_LABEL, Note, Phase
from raftq_k8s.cli.rebuild.preflight import Situation
from raftq_k8s.cli.rebuild.remote_volume import RemoteVolume
from raftq_k8s.cli.rebuild.temporary_pod import CONTAINER, create_pod, explain_delay, temporary_pod
from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, parse_config_map
from raftq_k8s.controllers.object_names import bootstrap_record
from raftq_k8s.kube.errors import KubeConflict, KubeNotFound, KubeRejected
from raftq_k8s.kube.objects import PersistentVolumeClaim, Pod
from raftq_k8s.kube.resources import CONFIG_MAPS, PODS, STATEFUL_SETS, VOLUME_CLAIMS

POLL_INTERVAL_S = 0.5
_ATTEMPTS: Final = 10
"""How often to try a conditional write of the StatefulSet, whose status changes while pods start or stop."""
_QUIET_S: Final = 15.0
"""Seconds for which a step may take before the progress shows why. Earlier, most causes go away by themselves."""


class Mounted(NamedTuple):
    volumes: list[RemoteVolume]
    problems: dict[str, str]
    """Why a volume could not be mounted, by the name of its member."""
    lost: frozenset[str] = frozenset()
    """The members whose PVCs have the phase `Lost`. No Event proves that a volume's data is gone: drivers, `mount` and
    `fsck` report the same errors for volumes that are intact or can be repaired.
    """


class StoppedAgents:
    """The methods raise `KubeError`."""

    def __init__(self, api: RemoteClient, situation: Situation, timeout_s: float) -> None:
        self.api = api
        self.installation = situation.installation
        self.members = self.installation.members(situation.replicas)
        self.note = self.installation.note
        self.has_stopped = False
        """Whether this run may have stopped the agents, and has not started them again."""
        self.timeout_s = timeout_s
        self._is_overruled = False

    @property
    def is_half_restored(self) -> bool:
        return self.note is not None and self.note.phase is Phase.ARCHIVING

    @property
    def scale_command(self) -> str:
        return selected().kubectl(f"scale statefulset {self.installation.name} --replicas={len(self.members)}")

    @property
    def forget_command(self) -> str:
        """The command that removes the note, so that the next run starts from the beginning."""
        return selected().kubectl(f"annotate statefulset {self.installation.name} {ANNOTATION}-")

    def describe_state(self) -> str:
        """Tell the user what a command that has ended early leaves behind."""
        if self.note is not None and self.note.phase in (Phase.ARCHIVING, Phase.STARTED):
            return "Some volumes may be archived already, and no agent runs. To finish, repeat raftq rebuild."
        if self._is_overruled:
            return "No volume was changed, and the agents start again."
        return (
            "No volume was changed. Repeat the command. Unless the volumes are restored\n"
            "copies, you can instead start the agents unchanged:\n"
            f"  {self.scale_command}"
        )

    async def record(self, note: Note | None, *, replicas: int | None = None, version: str | None = None) -> None:
        """Replace the StatefulSet's note. If `replicas` is given, also scale the StatefulSet.

        If `version` is given, raises `KubeConflict` unless the StatefulSet has that resourceVersion.
        """
        condition = {} if version is None else {"resourceVersion": version}
        annotations = {ANNOTATION: None if note is None else msgspec.json.encode(note).decode()}
        spec = {} if replicas is None else {"replicas": replicas}
        self.note = note  # this comes first, because a write can take effect although its response is lost
        patch = {"metadata": {"annotations": annotations, **condition}, "spec": spec}
        await self.api.patch(STATEFUL_SETS, self.installation.name, patch)

    async def stop(self, note: Note, *, needs_volume: str | None = None) -> Mounted:
        """Stop the agents, and mount each volume in a temporary pod. Also raises `CannotContinue`.

        If the member `needs_volume` has no PVC, it gets a new one. A caller that passes it needs all members' volumes.
        """
        await self._scale_to_zero(note)
        say(f"stopping the pods of {self.installation.name}, and mounting their volumes in temporary pods")
        began = time.monotonic()
        deadline = began + self.timeout_s
        grace_ends = began + self.installation.pod_spec.get("terminationGracePeriodSeconds", 30)
        waiting = Waiting()
        while True:
            if await self.is_scaled_up():
                self._is_overruled = True
                raise CannotContinue(f"{self.describe_scale_up()}, and repeat the command")
            pods = await self._list_pods()
            if not all(map(_is_temporary, pods.values())):  # the timeout begins when the agents' pods are gone
                deadline = min(time.monotonic(), grace_ends) + self.timeout_s
            # A Pending PVC can hold a restored snapshot, which is worth reading even if another volume is out of reach.
            is_patient = needs_volume is not None or time.monotonic() < deadline - self.timeout_s / 2
            mounted = await self._reconcile(pods, needs_volume, places_bound_first=is_patient)
            if not mounted.problems or time.monotonic() > deadline:
                return mounted
            if time.monotonic() > began + _QUIET_S:
                for member, problem in mounted.problems.items():
                    waiting.say(f"waiting for {member}: {problem}")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _scale_to_zero(self, note: Note) -> None:
        """Stop the agents, unless the StatefulSet has changed since it was checked. Then raises `CannotContinue`."""
        checked = self.installation
        note = replace(note, generation=checked.generation + (1 if checked.replicas else 0))
        for attempts_left in reversed(range(_ATTEMPTS)):
            now = await self.api.get(STATEFUL_SETS.metadata, checked.name)
            if (now.uid, now.generation) != (checked.metadata["uid"], checked.generation):
                raise CannotContinue(
                    f"the StatefulSet {checked.name} has changed since this command checked it, so nothing was "
                    "changed. Find out whether somebody else is restoring it, or suspend the tool that manages it. "
                    "Then repeat the command if it is still needed"
                )
            self.has_stopped = True
            with suppress(KubeConflict):
                await self.record(note, replicas=0, version=now.resource_version if attempts_left else None)
                return
            self.has_stopped = False

    async def is_scaled_up(self) -> bool:
        return bool((await self.api.get(STATEFUL_SETS, self.installation.name)).spec.replicas)

    def describe_scale_up(self) -> str:
        return (
            f"something has scaled the StatefulSet {self.installation.name} up again. Suspend the tool that manages "
            "it, such as Argo CD, Flux or an autoscaler"
        )

    async def _reconcile(
        self, pods: Mapping[str, Pod], needs_volume: str | None, *, places_bound_first: bool
    ) -> Mounted:
        """Take the next step for each member, and return what is mounted so far.

        With `places_bound_first`, a new volume cannot take the node to which another member's volume is tied.
        """
        installation = self.installation
        claims = {each.metadata.name: each for each in await self.api.list(VOLUME_CLAIMS)}
        usable = [name for name, each in claims.items() if each.metadata.deletion_timestamp is None]
        owners = installation.owners_of(usable)
        problems: dict[str, str] = {}
        for name, pod in pods.items():
            is_finished = pod.status.phase in ("Failed", "Succeeded")
            # With the policy OrderedReady, the StatefulSet itself removes no pod while another one is unready.
            if not _is_temporary(pod) or is_finished or name not in owners or pod.metadata.deletion_timestamp:
                await self._delete(pod)
                problems[name] = _describe_termination(pod)
        if needs_volume is not None and needs_volume not in owners and needs_volume not in problems:
            problems[needs_volume] = await self._create_claim(needs_volume, claims)
        bound = {name for name in owners if _is_bound(claims[installation.claim_of(name)])}
        placed = {name for name, pod in pods.items() if _is_placed(pod) and name not in problems}
        spread = {name for name, pod in pods.items() if _waits_for_spread(pod)}
        unplaced = ", ".join(name for name in self.members if name in bound - placed - spread)
        for name in owners:
            if name in pods:
                if name not in problems and not pods[name].container(CONTAINER).state.running:
                    problems[name] = await explain_delay(self.api, pods[name], claims[installation.claim_of(name)])
            elif name not in self.members and self._lacks_a_member(pods, owners):
                problems[name] = "the members' pods come first"  # it must not take a member's share of a quota
            elif places_bound_first and unplaced and name not in bound:
                problems[name] = f"its PVC is not bound, so it waits until there is a node for {unplaced}"
            else:
                problems[name] = await self._create_pod(name, claims)
        volumes = [RemoteVolume(self.api, name, installation.data) for name in owners if name not in problems]
        lost = frozenset(name for name in owners if claims[installation.claim_of(name)].status.phase == "Lost")
        return Mounted(volumes, problems, lost)

    def _lacks_a_member(self, pods: Mapping[str, Pod], owners: list[str]) -> bool:
        return any(name not in pods or not _is_temporary(pods[name]) for name in self.members if name in owners)

    async def _list_pods(self) -> dict[str, Pod]:
        """Return the temporary pods and the agents' pods, including those that have lost the StatefulSet's labels."""
        named = [
            each for each in await self.api.list(PODS) if self.installation.ordinal_of(each.metadata.name) is not None
        ]
        return {each.metadata.name: each for each in named if _is_temporary(each) or AGENT in each.programs}

    async def _delete(self, pod: Pod) -> None:
        if pod.metadata.deletion_timestamp is None:
            with suppress(KubeNotFound, KubeConflict):
                await self.api.delete(PODS, pod.metadata.name, pod.metadata.uid)

    async def _create_claim(self, member: str, claims: Mapping[str, PersistentVolumeClaim]) -> str:
        """Create a member's PVC from the StatefulSet's template. Return what the member now waits for."""
        name = self.installation.claim_of(member)
        if name in claims:
            return f"the PVC {name} is still being deleted"
        try:
            await self.api.create(VOLUME_CLAIMS, self.installation.new_claim(member))
        except (KubeRejected, KubeConflict) as error:
            return f"the PVC {name} cannot be created: {error}"
        return f"the PVC {name} is new"

    async def _create_pod(self, member: str, claims: Mapping[str, PersistentVolumeClaim]) -> str:
        """Create the temporary pod of a member. Return what the member now waits for."""
        own = (f"{template}-{member}" for template in self.installation.claim_templates)
        bound = [name for name in own if name in claims and _is_bound(claims[name])]
        is_bound = self.installation.claim_of(member) in bound
        pod = temporary_pod(
            self.installation,
            member,
            is_member=member in self.members,
            is_bound=is_bound,
            bound_claims=() if is_bound else bound,
        )
        try:
            await create_pod(self.api, self.installation, pod)
        except (KubeRejected, KubeConflict) as error:  # a quota frees the share of a deleted pod only later
            return f"its temporary pod cannot be created: {error}"
        return "its temporary pod is starting"

    async def remove_temporary_pods(self) -> None:
        """Delete the temporary pods, and wait a bounded time until they are gone.

        While the volumes are half restored, the running ones stay, because they keep the agents from starting.
        """
        deadline = time.monotonic() + min(self.timeout_s, 30)
        while True:
            pods = await self.api.list(PODS, labels=f"{TEMPORARY_LABEL}={self.installation.name}")
            unwanted = [
                each for each in pods if not (self.is_half_restored and each.container(CONTAINER).state.running)
            ]
            # A pod that waits for a node goes first, or it could bind a new volume on the node of another member.
            for pod in sorted(unwanted, key=_is_placed):
                await self._delete(pod)
            if not unwanted or time.monotonic() > deadline:
                return
            await asyncio.sleep(POLL_INTERVAL_S)

    async def start(self) -> None:
        """Remove the temporary pods, and start the agents."""
        await self.remove_temporary_pods()
        await self.record(self.note, replicas=len(self.members))
        self.has_stopped = False

    async def disown_replicas(self) -> None:
        """Remove this command's entry from the StatefulSet's `managedFields`. The note must still exist.

        Otherwise, a server-side apply that changes the number of replicas, as Helm 4 sends it, fails with a conflict.
        """
        for _ in range(_ATTEMPTS):
            metadata = (await self.api.get(STATEFUL_SETS.raw, self.installation.name))["metadata"]
            entries = metadata.get("managedFields") or []
            others = [each for each in entries if not _owns_note(each)]
            if others == entries:
                return
            # Kubernetes ignores an empty list, and clears the field for a list with one empty entry.
            patch = {"metadata": {"resourceVersion": metadata["resourceVersion"], "managedFields": others or [{}]}}
            with suppress(KubeConflict):
                await self.api.patch(STATEFUL_SETS, self.installation.name, patch)
                return

    async def read_bootstrap_record(self) -> BootstrapConfigMap | None:
        with suppress(KubeNotFound):
            name = bootstrap_record(self.installation.name)
            return parse_config_map(await self.api.get(CONFIG_MAPS, name))
        return None


def _owns_note(entry: Manifest) -> bool:
    """Return whether an entry of `managedFields` is that of the client that wrote the note."""
    return f"f:{ANNOTATION}" in entry.get("fieldsV1", {}).get("f:metadata", {}).get("f:annotations", {})


def _is_temporary(pod: Pod) -> bool:
    return TEMPORARY_LABEL in pod.metadata.labels


def _is_placed(pod: Pod) -> bool:
    return _is_temporary(pod) and bool(pod.spec.node_name)


def _waits_for_spread(pod: Pod) -> bool:
    """Return whether a spread keeps a temporary pod from its node. It may fit once a new volume fills another zone."""
    scheduled = pod.condition("PodScheduled")
    return _is_temporary(pod) and scheduled is not None and "topology spread" in scheduled.message


def _is_bound(claim: PersistentVolumeClaim) -> bool:
    return claim.status.phase == "Bound" and claim.metadata.deletion_timestamp is None


def _describe_termination(pod: Pod) -> str:
    force = selected().kubectl(f"delete pod {pod.metadata.name} --force")
    return (
        f"its pod is still terminating. If the node {pod.spec.node_name} is lost, make sure that it stays off, and run "
        f"{force}"
    )
