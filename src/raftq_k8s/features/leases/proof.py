"""Decides whether the holder of a Kubernetes Lease has exited. If so, the Lease can be released before it expires.

Releasing a Lease wrongly would result in two leaders for as long as the old one trusts its Lease, which is 10 seconds
with the defaults of client-go. A Lease is therefore released only with a proof. In case of doubt, it expires as it
would without raftq. The holder is dead if *every container that can hold the Lease has exited since the Lease was
acquired*. The kubelet's record shows the exits (see `kube/rules/termination.py`). This module decides whether that
record describes the holder. An *instance* is one run of a container.

 1. *The holder must map to one pod.* Its identity is the pod's name, optionally followed by `_` and a suffix. No other
    pod may ever have that name. This is true for the pods of a Deployment, because the API adds a random suffix to
    their names. It is not true for a StatefulSet, where a force-deleted pod may keep running alongside its replacement
    of the same name. Host names that several pods can share are rejected.
 2. *A pod that the kubelet has terminated* never starts another process, so it is enough that all of its containers
    have exited. The same applies to an ephemeral container, which is never restarted.
 3. *In a pod that keeps running*, the next instance of the container may already be the holder. Therefore, the identity
    must be one that each process generates afresh (`<pod name>_<UUID>`), no later instance may be recorded, and two
    facts must show that the identity belongs to the instance that has exited:

    - According to the node's clock, that instance was running when the Lease was acquired.
    - That instance was still recorded as running `SETTLED_S` after the agent first saw the identity. This check remains
      valid even if the clock was set back between the two instances.
 4. *The holder has not renewed the Lease after the exit.* The recorded times are rounded down to whole seconds, so this
    check allows one extra second.

The write that releases the Lease is conditional on the state that the Lease had before the pod was read. It therefore
fails if the holder changes or renews the Lease.

Known limitation: two instances of one container that run at the same time cannot be distinguished. This can happen if
the kubelet loses track of an instance that starts too late.
"""

import re
from collections.abc import Collection
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple

from raftq_k8s.kube.objects import FieldManager, Lease, Pod, Terminated
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason, check_isolation, recorded_end

SETTLED_S: Final = 5.0
"""Seconds within which the kubelet is assumed to report a container's exit. It usually takes less than 1 second."""
_UUID: Final = re.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_POD_NAME: Final = re.compile("[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")
_WHOLE_SECOND: Final = timedelta(seconds=1)
_JAVA_CLIENT: Final = "Kubernetes Java Client"


def holder_pod(lease: Lease) -> str | None:
    """Return the name of the holder's pod: `holderIdentity` up to the first `_`, or `None` if that is no pod name."""
    name = lease.spec.holder_identity.partition("_")[0]
    return name if _POD_NAME.fullmatch(name) else None


class Refusal(StrEnum):
    """A reason not to release a Kubernetes Lease, even though a container may have exited."""

    NO_POD = "no-pod"
    UNSUPPORTED = "unsupported"
    KEPT_IDENTITY = "kept-identity"
    DOUBTFUL_TIMES = "doubtful-times"
    HELD_BRIEFLY = "held-briefly"


OBSTACLES: Final = (Refusal.NO_POD, Refusal.UNSUPPORTED, UnprovenReason.OUTLIVES_CONTAINER)
REASONS: Final = (*UnprovenReason, *Refusal)


class Holder:
    """Tracks the holder of a Kubernetes Lease, and which containers of its pod have been seen running."""

    def __init__(self, identity: str, now_s: float) -> None:
        """Start tracking a holder. `now_s` is the time at which its identity was first seen on the Lease."""
        self.identity = identity
        self.settled_at_s = now_s + SETTLED_S
        self.seen_running: set[str] = set()
        """The IDs of the containers that `observe` has seen running while this holder had the Lease."""

    def observe(self, pod: Pod, asked_at_s: float) -> None:
        """Add the IDs of the pod's running containers to `seen_running`.

        `asked_at_s` is when `pod` was requested from the Kubernetes API. Do nothing if that was before `settled_at_s`,
        because the pod's status may still show a container that had already exited.
        """
        if asked_at_s >= self.settled_at_s:
            self.seen_running |= pod.running


class Proof(NamedTuple):
    """Evidence that a Lease's holder has exited. It consists of a container's `terminated` status from the kubelet."""

    pod: str
    container: str
    end: Terminated

    def __str__(self) -> str:
        return f"container {self.container} of pod {self.pod} terminated with {self.end}"


def prove_end(lease: Lease, pod: Pod | None, container: str | None, seen_running: Collection[str]) -> Proof:
    """Return the proof that the holder of a Lease has exited.

    `pod` is the pod in the holder's identity, or `None` if it does not exist. `container` is the only container that
    can hold the Lease, or `None` if any can. `seen_running` is `Holder.seen_running`.

    Raises `Unproven` if there is no proof. Its reason is in `OBSTACLES` if no exit of this holder could ever be proven.
    """
    pod = _pod_of_holder(lease, pod, container)
    acquired, renewed = lease.spec.acquire_time, lease.spec.renew_time
    if acquired is None or renewed is None:
        raise Unproven(Refusal.DOUBTFUL_TIMES, "the Lease has no acquireTime or no renewTime")

    final = pod.programs if pod.is_over else tuple(each.name for each in pod.spec.ephemeral_containers)
    names = pod.programs if container is None else (container,)
    proofs = [Proof(pod.metadata.name, name, recorded_end(pod, name)) for name in names]
    for each in proofs:
        if each.container not in final:
            if not _has_unique_identity(lease, pod):
                raise Unproven(
                    Refusal.KEPT_IDENTITY,
                    f"{each}, but the container may have restarted with the same holder identity and may hold the "
                    "Lease again",
                )
            _check_instance(each, acquired, seen_running)
    last = max(proofs, key=lambda each: _finished(each.end))
    if renewed >= _finished(last.end) + _WHOLE_SECOND:
        raise Unproven(Refusal.DOUBTFUL_TIMES, f"{last}, but the Lease was renewed after that")
    return last


def advise(lease: Lease, pod: Pod, container: str | None) -> str | None:
    """Return a warning if the agents could not release the Lease after some kinds of crash. Otherwise return `None`."""
    if container is None and len(pod.programs) > 1:
        return (
            f"the holder's pod has several containers ({', '.join(pod.programs)}), so the Lease is released only when "
            "all of them have exited: specify the container that holds the Lease in releaseLeases"
        )
    if not _has_unique_identity(lease, pod):
        return (
            "the holder's identity is not the pod's name followed by _ and a random UUID, so it may stay the same "
            "when the container restarts. The Lease is therefore released only when the whole pod terminates"
        )
    return None


def _pod_of_holder(lease: Lease, pod: Pod | None, container: str | None) -> Pod:
    if lease.spec.strategy:
        raise Unproven(
            Refusal.UNSUPPORTED,
            "raftq does not release this Lease, because the Lease sets spec.strategy, which lets Kubernetes choose the "
            "holder",
        )
    if any(each.manager == _JAVA_CLIENT and _wrote_holder(each) for each in lease.metadata.managed_fields):
        raise Unproven(
            Refusal.UNSUPPORTED,
            "raftq does not release this Lease, because its holder uses kubernetes-client/java. That library "
            "acquires an expired Lease faster than a released one",
        )
    if pod is None:
        raise Unproven(
            Refusal.NO_POD,
            f"cannot find the pod of the Lease holder {lease.spec.holder_identity[:100]!r}. The holder identity must "
            "be the pod's name, optionally followed by _ and a suffix. If it has another form, as in cert-manager's "
            "controller, change the identity or remove the Lease from the chart value releaseLeases. If the pod is in "
            "another namespace, set the field pods in releaseLeases. If the pod was deleted, the Lease expires "
            "normally",
        )
    name = pod.metadata.name
    spec = pod.spec
    # The pods of a StatefulSet have a generateName too, although their names are not generated.
    if not pod.metadata.generate_name or any(each.kind == "StatefulSet" for each in pod.metadata.owner_references):
        raise Unproven(
            Refusal.UNSUPPORTED,
            f"cannot confirm that pod {name} holds the Lease, because a replacement pod can have the same name. Only "
            "pods with random names are supported, such as those of a Deployment, a DaemonSet or a Job. Standalone "
            "pods and the pods of a StatefulSet are not",
        )
    if spec.host_network or spec.hostname or spec.hostname_override:
        raise Unproven(
            Refusal.UNSUPPORTED,
            f"cannot confirm that pod {name} holds the Lease. Holders are identified by host name. This pod sets "
            "hostNetwork, hostname or hostnameOverride, so another pod may have the same host name",
        )
    if container is not None and container not in pod.programs:
        raise Unproven(
            Refusal.UNSUPPORTED,
            f"pod {name} has no container {container} (its containers are {', '.join(pod.programs)}): correct the "
            "container name in releaseLeases",
        )
    check_isolation(pod)
    return pod


def _wrote_holder(manager: FieldManager) -> bool:
    return "f:holderIdentity" in manager.fields.get("f:spec", {})


def _finished(end: Terminated) -> datetime:
    if end.finished_at is None:
        raise Unproven(Refusal.DOUBTFUL_TIMES, "the pod's status does not say when the container exited")
    return end.finished_at


def _has_unique_identity(lease: Lease, pod: Pod) -> bool:
    """Return whether the holder's identity ends in a UUID other than the pod's UID.

    Such a UUID is assumed to be random, so that each process has a different identity.
    """
    ending = lease.spec.holder_identity.partition("_")[2]
    return _UUID.fullmatch(ending) is not None and ending != pod.metadata.uid


def _check_instance(proof: Proof, acquired: datetime, seen_running: Collection[str]) -> None:
    started = proof.end.started_at
    if started is None or not started <= acquired <= _finished(proof.end):
        raise Unproven(
            Refusal.DOUBTFUL_TIMES,
            f"{proof}, but the timestamps do not show that this container was running when the Lease was acquired",
        )
    if proof.end.container_id not in seen_running:
        raise Unproven(
            Refusal.HELD_BRIEFLY,
            f"{proof}, but the Lease may belong to a restarted container. To rule that out, the agent must see the "
            f"old container running at least {SETTLED_S:g} s after first noticing this holder",
        )
