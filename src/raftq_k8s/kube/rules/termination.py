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
from enum import StrEnum
from typing import Final

from raftq_k8s.kube.objects import Pod, Running, Terminated

_SEEN: Final = ("Completed", "Error", "OOMKilled")
"""The termination reasons that prove that a container has exited.

The container runtime reports them only if it saw the exit. Other reasons, such as `ContainerStatusUnknown`, are not
proof.
"""
_LOST_EXIT_CODE: Final = 255


class UnprovenReason(StrEnum):
    RUNS = "runs"
    UNSEEN_END = "unseen-end"
    OUTLIVES_CONTAINER = "outlives-container"


class Unproven(Exception):
    """There is no proof that a process has exited. The message gives the reason, and is meant for users."""

    def __init__(self, reason: StrEnum, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def check_isolation(pod: Pod) -> None:
    """Raise `Unproven` if the pod's processes might outlive their container."""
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
    pod: Pod, container: str, is_instance: Callable[[Running | Terminated], bool] = lambda instance: True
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
            f"{unconfirmed}. The program may have exited with this code, as it does after klog.Fatal. However, a "
            "container runtime reports the same code when it loses track of a container. Such a container may still be "
            "running",
        )
    return found
