"""The Kubernetes objects of a Helm release. Only the fields that are needed to diagnose its pods are declared.

https://kubernetes.io/docs/reference/kubernetes-api/
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from raftq_k8s.cli.doctor.release.helm_record import HelmRecord
from raftq_k8s.kube.objects import ObjectMeta, StatefulSet

AGENT = "agent"
"""Name of the agent's container in the chart's pods. All other containers belong to the user."""
_HELM_RELEASE = "meta.helm.sh/release-name"


class Waiting(msgspec.Struct, frozen=True):
    reason: str = ""
    message: str = ""


class Running(msgspec.Struct, frozen=True, rename="camel"):
    started_at: str = ""


class Terminated(msgspec.Struct, frozen=True, rename="camel"):
    exit_code: int = 0
    reason: str = ""
    message: str = ""


class ContainerState(msgspec.Struct, frozen=True):
    """The state of a container. At most one field is set, and none is set until the kubelet has seen the pod."""

    waiting: Waiting | None = None
    running: Running | None = None
    terminated: Terminated | None = None


class ContainerStatus(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    image: str = ""
    ready: bool = False
    state: ContainerState = ContainerState()
    last_state: ContainerState = ContainerState()
    """The state in which the container's previous run finished, if the container has restarted."""

    @property
    def has_run(self) -> bool:
        return bool(self.state.running or self.state.terminated or self.last_state.terminated)


class PodCondition(msgspec.Struct, frozen=True):
    type: str
    status: str
    reason: str = ""
    message: str = ""


class PodStatus(msgspec.Struct, frozen=True, rename="camel"):
    phase: str = ""
    conditions: tuple[PodCondition, ...] = ()
    container_statuses: tuple[ContainerStatus, ...] = ()
    init_container_statuses: tuple[ContainerStatus, ...] = ()


class Pod(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    status: PodStatus = PodStatus()

    def condition(self, kind: str) -> PodCondition | None:
        return next((each for each in self.status.conditions if each.type == kind), None)

    @property
    def is_ready(self) -> bool:
        ready = self.condition("Ready")
        return ready is not None and ready.status == "True"

    @property
    def runs_agent(self) -> bool:
        return any(each.name == AGENT and each.state.running for each in self.status.container_statuses)

    @property
    def unready_containers(self) -> Iterator[ContainerStatus]:
        """The containers that are not ready, in startup order. A completed init container counts as ready."""
        for each in (*self.status.init_container_statuses, *self.status.container_statuses):
            if not each.ready:
                yield each


class ClaimSpec(msgspec.Struct, frozen=True, rename="camel"):
    storage_class_name: str | None = None
    """Name of the requested StorageClass. An empty string requests no class, and `None` requests the default class."""


class ClaimStatus(msgspec.Struct, frozen=True):
    phase: str = ""
    """The phase of the PVC: Pending, Bound or Lost."""


class Claim(msgspec.Struct, frozen=True):
    """A PersistentVolumeClaim (PVC), with the fields that show why it is not bound."""

    metadata: ObjectMeta
    spec: ClaimSpec = ClaimSpec()
    status: ClaimStatus = ClaimStatus()


class ObjectReference(msgspec.Struct, frozen=True):
    uid: str = ""


class EventSeries(msgspec.Struct, frozen=True, rename="camel"):
    last_observed_time: str = ""


class Event(msgspec.Struct, frozen=True, rename="camel"):
    metadata: ObjectMeta
    involved_object: ObjectReference = ObjectReference()
    type: str = ""
    """The type of the Event: Normal or Warning."""
    reason: str = ""
    message: str = ""
    last_timestamp: str = ""
    event_time: str = ""
    series: EventSeries = EventSeries()

    @property
    def last_seen_at(self) -> str:
        """The time at which the Event last occurred, as an RFC 3339 string.

        Sorting these strings orders the Events to within one second.
        """
        return max(self.last_timestamp, self.series.last_observed_time, self.event_time)


class StorageClass(msgspec.Struct, frozen=True):
    metadata: ObjectMeta

    @property
    def is_default(self) -> bool:
        return self.metadata.annotations.get("storageclass.kubernetes.io/is-default-class") == "true"


class Events:
    """The Kubernetes Events of all objects in a namespace, newest first."""

    def __init__(self, events: Sequence[Event]) -> None:
        self._events = sorted(events, key=lambda event: event.last_seen_at, reverse=True)

    def of(self, subject: ObjectMeta) -> list[Event]:
        """Return the Events about the object `subject`, matched by its UID, newest first."""
        return [event for event in self._events if event.involved_object.uid == subject.uid]


class ReleaseObjects(msgspec.Struct, frozen=True, kw_only=True):
    """The StatefulSet, pods, PVCs and Events of one Helm release. Lists that were not read are empty."""

    name: str
    """Value of the label `app.kubernetes.io/instance` that the objects of the Helm release share."""
    statefulset: StatefulSet | None = None
    pods: tuple[Pod, ...] = ()
    claims: tuple[Claim, ...] = ()
    events: Events = Events(())
    storage_classes: tuple[StorageClass, ...] | None = None
    """The StorageClasses of the Kubernetes cluster. `None` if they were not needed, or the user may not list them."""
    logs: Mapping[tuple[str, str], str] = {}
    """The last log lines of the containers that have started but are not ready, by pod name and container name."""

    @property
    def helm_release(self) -> str:
        """The name of the Helm release that owns the StatefulSet, or an empty string if there is none."""
        return "" if self.statefulset is None else self.statefulset.metadata.annotations.get(_HELM_RELEASE, "")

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
    def is_ready(self) -> bool:
        return bool(self.pods) and not self.missing_pods and all(pod.is_ready for pod in self.pods)


class Seen(msgspec.Struct, frozen=True, kw_only=True):
    """The Kubernetes objects that were read to diagnose the raftq installations in one namespace.

    A field is empty if the user lacks permission to read it, or if the diagnosis did not need it.
    """

    releases: tuple[ReleaseObjects, ...] = ()
    helm: tuple[HelmRecord, ...] = ()
    """The failed or pending Helm releases in the namespace, including those of charts other than raftq."""
    elsewhere: tuple[str, ...] = ()
    """Other namespaces in which raftq is installed. Filled in only if the selected namespace has no installation."""
    denied: tuple[str, ...] = ()
    """RBAC permissions that the user lacks in the namespace, such as `list events`."""

    @property
    def has_agents(self) -> bool:
        """Whether at least one agent container is running."""
        return any(pod.runs_agent for release in self.releases for pod in release.pods)
