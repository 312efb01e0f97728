"""Uses the kubelet's record of a terminated container to prove that a singleton has exited.

`kube/rules/termination.py` decides whether such a record proves that no process of a container instance is still
running. This module decides whether the program ran in that instance. The wrapper writes the digest of the start's key
into the termination message (`wrapper/termination_log.py`), and the Raft log identifies the start by the same digest.
Keys are random, so no other start, instance or pod can be mistaken for this one.

A wrapper writes the digest only if its own exit implies the program's exit: it must be PID 1 of a container of which no
other instance is running (`wrapper/container.py`). In any doubtful case nothing is proved, and the start is handled as
if there were no record.
"""

from raftq_k8s.kube.objects import Pod, Running, Terminated
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason, recorded_end
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.wrapper.termination_log import named_start


def prove_end(start: ElectionStarting, pod: Pod) -> Terminated:
    """Return the `terminated` state of the container in which a singleton ran, taken from the pod's status.

    `pod` is any state of a pod with the name `start.pod`, such as the last state before its deletion. Raise `Unproven`
    if the program may still be running.
    """

    def is_of_start(instance: Running | Terminated) -> bool:
        return isinstance(instance, Terminated) and named_start(instance.message) == start.key_digest

    uid, _, container = start.container.partition("/")
    if uid != pod.metadata.uid:
        raise Unproven(UnprovenReason.RUNS, f"the pod {start.pod} has been replaced by another pod with the same name")
    return recorded_end(pod, container.partition("/")[0], is_of_start)
