"""Checks whether a pod's status proves that all processes of a container have exited.

An *instance* is one run of a container, from a start to the next exit. When PID 1 of an instance exits, the kernel
kills all other processes in its PID namespace before it reports the exit (pid_namespaces(7)). The kubelet then records
the exit in the pod's status: first as `state.terminated`, and as `lastState.terminated` once the next instance is
waiting or running. Such a record proves that no process of that instance is still running, except in three cases:

 1. *The exit was not observed.* containerd and CRI-O report exit code 255 and the current time for an instance that
    they have lost track of. The kubelet reports `ContainerStatusUnknown`, without a container ID. A program that itself
    exits with code 255, as `klog.Fatal` does, leaves the same record as such an instance in CRI-O.
 2. *Processes can outlive their container* if they share the PID namespace of the node or of the pod. Runtimes other
    than the default one have their own rules and clocks. For example, gVisor reports the exit of PID 1 before the other
    processes have exited.
 3. *The record belongs to another instance.* The caller specifies how to recognize the instance that ran its process:
    by the termination message that the process wrote, or by timestamps.

Nothing else proves an exit: not a deleted pod, not a failed pod, and not a lost node.
"""

from collections.abc import Callable
from datetime import datetime
from enum import StrEnum
from typing import Final

import msgspec

from raftq_k8s.kube.client import ObjectMeta

_OVER: Final = ("PodCompleted", "PodFailed")
"""The values of `reason` in a pod's `Ready` condition that show that the kubelet has terminated the pod.

Only the kubelet writes them, and it records the containers' final states in the same update.
"""
_SEEN: Final = ("Completed", "Error", "OOMKilled")
"""The termination reasons that prove that a container has exited.

The container runtime reports them only if it saw the exit. Other reasons, such as `ContainerStatusUnknown`, are not
proof.
"""
_LOST_EXIT_CODE: Final = 255


class Running(msgspec.Struct, frozen=True, rename="camel"):
    started_at: datetime | None = None


class Terminated(msgspec.Struct, frozen=True, rename="camel"):
    """The state of a container that has exited. Times come from the node's clock, rounded down to whole seconds."""

    container_id: str = msgspec.field(default="", name="containerID")
    exit_code: int = 0
    reason: str = ""
    message: str = ""
    """The text that the program wrote to its termination log."""
    started_at: datetime | None = None
    finished_at: datetime | None = None

    def __str__(self) -> str:
        at = f"{self.finished_at:%Y-%m-%dT%H:%M:%SZ}" if self.finished_at is not None else "an unknown time"
        return f"exit code {self.exit_code} ({self.reason}) at {at}"


class ContainerState(msgspec.Struct, frozen=True):
    """The state of a container. If neither field is set, the container is waiting."""

    running: Running | None = None
    terminated: Terminated | None = None


class ContainerStatus(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    container_id: str = msgspec.field(default="", name="containerID")
    state: ContainerState = ContainerState()
    last_state: ContainerState = ContainerState()

    @property
    def instances(self) -> tuple[Running | Terminated, ...]:
        """The current and previous runs of this container, as the kubelet has recorded them. The newest comes first."""
        found = (self.state.running, self.state.terminated, self.last_state.terminated)
        return tuple(each for each in found if each is not None)


class Container(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    restart_policy: str | None = None
    """The container's restart policy. `Always` makes an init container a sidecar."""


class PodSpec(msgspec.Struct, frozen=True, rename="camel"):
    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    ephemeral_containers: tuple[Container, ...] = ()
    host_network: bool = False
    host_pid: bool = msgspec.field(default=False, name="hostPID")
    share_process_namespace: bool = False
    runtime_class_name: str | None = None
    hostname: str | None = None
    hostname_override: str | None = None


class Condition(msgspec.Struct, frozen=True):
    type: str
    reason: str = ""


class PodStatus(msgspec.Struct, frozen=True, rename="camel"):
    phase: str = ""
    conditions: tuple[Condition, ...] = ()
    container_statuses: tuple[ContainerStatus, ...] = ()
    init_container_statuses: tuple[ContainerStatus, ...] = ()
    ephemeral_container_statuses: tuple[ContainerStatus, ...] = ()


class PodMeta(ObjectMeta, frozen=True, rename="camel"):
    generate_name: str = ""
    """The pod's `generateName`: the prefix to which Kubernetes adds a suffix to form the name. Empty if it is not set.
    """


class PodRecord(msgspec.Struct, frozen=True):
    """A pod, including the container statuses that the kubelet has recorded."""

    metadata: PodMeta
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()

    @property
    def is_over(self) -> bool:
        """Whether the kubelet has terminated the pod permanently, so that none of its containers will start again.

        This happens after a deletion, an eviction or the exit of the last container. The phase alone is not enough,
        because the control plane also marks the pods of a lost node as failed.
        """
        is_final = self.status.phase in ("Succeeded", "Failed")
        return is_final and any(each.type == "Ready" and each.reason in _OVER for each in self.status.conditions)

    @property
    def programs(self) -> tuple[str, ...]:
        """The names of the pod's regular, sidecar and ephemeral containers. Ordinary init containers are excluded."""
        sidecars = [each for each in self.spec.init_containers if each.restart_policy == "Always"]
        return tuple(each.name for each in (*self.spec.containers, *sidecars, *self.spec.ephemeral_containers))

    @property
    def running(self) -> frozenset[str]:
        """The IDs of the running containers."""
        return frozenset(each.container_id for each in self._statuses if each.state.running is not None)

    def container(self, name: str) -> ContainerStatus:
        """Return the status of the container `name`, or an empty status if the kubelet has not reported on it."""
        return next((each for each in self._statuses if each.name == name), ContainerStatus(name))

    @property
    def _statuses(self) -> tuple[ContainerStatus, ...]:
        status = self.status
        return *status.container_statuses, *status.init_container_statuses, *status.ephemeral_container_statuses


class UnprovenReason(StrEnum):
    """The reason why a pod's status does not prove that a container has exited."""

    RUNS = "runs"
    UNSEEN_END = "unseen-end"
    OUTLIVES_CONTAINER = "outlives-container"


class Unproven(Exception):
    """There is no proof that a process has exited. The message gives the reason, and is meant for users."""

    def __init__(self, reason: StrEnum, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def check_isolation(pod: PodRecord) -> None:
    """Raise `Unproven` if the pod's processes might outlive their container.

    That is the case if the pod sets `hostPID`, `shareProcessNamespace` or `runtimeClassName`.
    """
    settings = {
        "hostPID": pod.spec.host_pid,
        "shareProcessNamespace": pod.spec.share_process_namespace,
        "runtimeClassName": pod.spec.runtime_class_name,
    }
    if found := next((name for name, value in settings.items() if value), None):
        raise Unproven(
            UnprovenReason.OUTLIVES_CONTAINER,
            f"processes in pod {pod.metadata.name} may outlive their container, because the pod sets {found}",
        )


def recorded_end(
    pod: PodRecord, container: str, is_instance: Callable[[Running | Terminated], bool] = lambda instance: True
) -> Terminated:
    """Return the `terminated` status that the kubelet has recorded for one run of a container.

    `is_instance` selects the run. If several runs match, the newest is used. Raises `Unproven` if the pod's status does
    not prove that this run has exited.
    """
    check_isolation(pod)
    named = f"container {container} of pod {pod.metadata.name}"
    status = pod.container(container)
    found = next((each for each in status.instances if is_instance(each)), None)
    if isinstance(found, Running) and (previous := status.last_state.terminated) is not None:
        raise Unproven(
            UnprovenReason.RUNS,
            f"{named} was restarted after it terminated with {previous}. The restarted container is still running, or "
            "the kubelet has not recorded its exit",
        )
    if not isinstance(found, Terminated):
        raise Unproven(UnprovenReason.RUNS, f"{named} is still running, or the kubelet has not recorded its exit")
    unconfirmed = f"cannot confirm that {named} has exited. Its status shows {found}"
    if not found.container_id or found.reason not in _SEEN:
        raise Unproven(
            UnprovenReason.UNSEEN_END, f"{unconfirmed}, which does not show that the container runtime observed an exit"
        )
    if found.exit_code == _LOST_EXIT_CODE:
        raise Unproven(
            UnprovenReason.UNSEEN_END,
            f"{unconfirmed}. The program may have exited with this code, as it does after klog.Fatal, but container "
            "runtimes report the same code for a container that they have lost track of and that may still be running",
        )
    return found
