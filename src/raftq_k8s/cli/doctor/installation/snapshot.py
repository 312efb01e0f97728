"""What `raftq doctor` has read about the Helm releases in a namespace, in order to diagnose their pods."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from raftq_k8s.cli.common.installations import AGENT, SIDECAR_LABEL
from raftq_k8s.cli.doctor.installation.deletions import DeletedAccount
from raftq_k8s.cli.doctor.installation.helm_record import HelmRecord
from raftq_k8s.cli.doctor.installation.lost_agent import LostAgent
from raftq_k8s.cli.doctor.installation.network import Network
from raftq_k8s.kube.objects import Event, ObjectMeta, PersistentVolumeClaim, Pod, Service, StatefulSet, StorageClass

_HELM_RELEASE = "meta.helm.sh/release-name"


def runs_agent(pod: Pod) -> bool:
    return any(each.name == AGENT and each.state.running for each in pod.status.container_statuses)


class Events:
    """The Kubernetes Events of all objects in a namespace, newest first."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._events = sorted(events, key=lambda event: event.last_seen_at, reverse=True)

    def of(self, subject: ObjectMeta) -> list[Event]:
        return [event for event in self._events if event.involved_object.uid == subject.uid]


class ReleaseObjects(msgspec.Struct, frozen=True, kw_only=True):
    """The StatefulSet, pods, PVCs and Events of one Helm release. Lists that were not read are empty."""

    name: str
    """The name with which `--release` selects these objects."""
    statefulset: StatefulSet | None = None
    pods: tuple[Pod, ...] = ()
    unlisted_pods: tuple[Pod, ...] = ()
    """Those of `missing_pods` that exist, but lack the labels by which the pods are listed."""
    claims: tuple[PersistentVolumeClaim, ...] = ()
    events: Events = Events(())
    storage_classes: tuple[StorageClass, ...] | None = None
    """The StorageClasses of the Kubernetes cluster. `None` if they were not needed, or the user may not list them."""
    logs: Mapping[tuple[str, str], str] = {}
    """The last log lines of the containers that have started but are not ready, by pod name and container name."""
    network: Network | None = Network()
    """`None` if the user may not list NetworkPolicies."""
    budgets: Sequence[Mapping[str, Any]] | None = None
    """The PodDisruptionBudgets of the namespace. `None` if they were not needed, or could not be read."""
    read_at: float = msgspec.field(default_factory=time.time)
    """When the objects were read, in seconds since the epoch."""

    @property
    def is_sidecar(self) -> bool:
        """Whether the agents were added to a user's StatefulSet, to which the chart's values do not apply."""
        return self.statefulset is not None and SIDECAR_LABEL in self.statefulset.metadata.labels

    @property
    def owner(self) -> str:
        """The name of the Helm release that the StatefulSet belongs to, or an empty string if there is none."""
        return "" if self.statefulset is None else self.statefulset.metadata.annotations.get(_HELM_RELEASE, "")

    @property
    def helm_release(self) -> str:
        """The name of the Helm release that has installed the raftq chart, or an empty string if there is none."""
        return "" if self.is_sidecar else self.owner

    @property
    def wanted_pods(self) -> list[str]:
        """Names of the pods that should exist according to the StatefulSet's spec."""
        if self.statefulset is None:
            return []
        name, spec = self.statefulset.metadata.name, self.statefulset.spec
        replicas = 1 if spec.replicas is None else spec.replicas
        return [f"{name}-{ordinal}" for ordinal in range(spec.ordinals.start, spec.ordinals.start + replicas)]

    @property
    def missing_pods(self) -> list[str]:
        present = {pod.metadata.name for pod in self.pods}
        return [name for name in self.wanted_pods if name not in present]

    @property
    def lost_labels(self) -> dict[str, str]:
        """The labels of the StatefulSet's selector that pods lack, by pod name, as arguments for `kubectl label`."""
        selector = self.statefulset.spec.selector.match_labels.items() if self.statefulset else set()
        lost = {pod.metadata.name: selector - pod.metadata.labels.items() for pod in (*self.pods, *self.unlisted_pods)}
        return {name: " ".join(sorted(map("=".join, labels))) for name, labels in lost.items() if labels}

    @property
    def has_ready_agent(self) -> bool:
        return any(pod.container(AGENT).ready for pod in self.pods)

    @property
    def has_waiting_agent(self) -> bool:
        """Whether an agent is running but not ready."""
        return any(each.name == AGENT and each.state.running for pod in self.pods for each in pod.unready_containers)

    @property
    def is_ready(self) -> bool:
        is_complete = bool(self.pods) and not self.missing_pods and not self.lost_labels
        return is_complete and all(pod.is_ready for pod in self.pods)


class ReleaseSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The Kubernetes objects that were read to diagnose the raftq installations in one namespace.

    A field is empty if the user lacks permission to read it, or if the diagnosis did not need it.
    """

    releases: tuple[ReleaseObjects, ...] = ()
    services: tuple[Service, ...] = ()
    """All Services in the namespace."""
    lost_agents: tuple[LostAgent, ...] = ()
    deleted_accounts: Mapping[DeletedAccount, Sequence[str]] = {}
    """The names of the pods whose ServiceAccount was deleted, by that account."""
    deleted_claims: frozenset[str] = frozenset()
    """The names of the namespace's PVCs that are being deleted."""
    helm: tuple[HelmRecord, ...] = ()
    """The failed or pending Helm releases in the namespace, including those of charts other than raftq."""
    elsewhere: tuple[str, ...] = ()
    """Other namespaces in which raftq is installed. Filled in only if the selected namespace has no installation."""
    denied: tuple[str, ...] = ()
    """RBAC permissions that the user lacks in the namespace, such as `list events`."""
