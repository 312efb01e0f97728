"""Infers the state of a pod from TCP probes, for example that its process has exited or its node is lost.

Kubernetes notices a dead process after 1 to 2 seconds, and a lost node after 40 seconds. A probe detects both
immediately, but timeouts and refused connections have other causes too. A probe of a second port distinguishes them:
nothing listens on `CLOSED_PORT`, so the kernel of a live pod refuses connections to it. In this table, *silent* means
that the probe got no TCP response. The first matching row applies:

| program's port | closed port | state |
| --- | --- | --- |
| any | accepts | `UNKNOWABLE`: a proxy, such as a service mesh, accepts every connection |
| accepts | any | `ANSWERS` |
| refuses twice in a row, and accepted earlier | any | `PROCESS_GONE` |
| refuses once, and accepted earlier | any | `ANSWERS`: the program may be reloading |
| refuses, and no current pod has ever accepted | any | `UNKNOWABLE`: the workload might not listen on this port |
| refuses | any | `REFUSES`: the program is starting |
| silent | refuses | `OVERLOADED`: the kernel still responds |
| silent on all pods of the workload, always or for `HIDDEN_AFTER_S` | silent | `UNKNOWABLE`: a firewall drops probes |
| silent for `LOST_AFTER_S` while another pod accepts | silent, but has responded on some pod | `NODE_LOST` |
| silent for `UNREACHABLE_AFTER_S` while another pod accepts | silent, and never responded on any pod | `UNREACHABLE` |
| silent | silent | `SILENT`: too early to tell |

A firewall blocks either all pods of a workload or none. The results for one pod therefore also apply to the others,
even to those that have never been probed. A NetworkPolicy that allows only the program's port blocks the closed port of
all pods. A lost node then looks like an overloaded pod, and only the duration of the silence distinguishes them.

A response from another pod shows that this agent is not partitioned itself. The caller also confirms that with a Raft
quorum.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Final

import msgspec

from raftq_k8s.kube.objects import Uid

CLOSED_PORT: Final = 9
"""A TCP port on which no container is expected to listen (the `discard` port)."""
TIMEOUT_S: Final = 0.2
"""Timeout of a probe, in seconds. Within a cluster, a response takes a few milliseconds."""
LOST_AFTER_S: Final = 0.7
UNREACHABLE_AFTER_S: Final = 5.0
HIDDEN_AFTER_S: Final = 5.0
_TIMER_ERROR_S: Final = 0.005


class Attempt(Enum):
    ANSWERED = "answered"
    REFUSED = "refused"
    """The connection was refused with a TCP reset. A rejection by ICMP counts as `SILENT` instead."""
    SILENT = "silent"


class PortState(Enum):
    NOT_ASKED = "not asked yet"
    ANSWERS = "answers"
    UNKNOWABLE = "cannot be asked"
    """Probes cannot show whether the pod is healthy, so its Kubernetes readiness is used instead.

    For example, the pod has no TCP port, a proxy responds in its place, or a firewall drops the probes.
    """
    REFUSES = "refuses connections"
    SILENT = "does not answer"
    OVERLOADED = "does not answer, but its node does"
    PROCESS_GONE = "process gone"
    NODE_LOST = "node lost"
    UNREACHABLE = "has not answered for long"


class _PodProbes(msgspec.Struct):
    probed_at: float
    port: Attempt | None = None
    refusals: int = 0
    """The number of consecutive refused probes."""
    silent_since: float | None = None
    answered_at: float | None = None
    """The last time that the port accepted a probe, or `None` if it never has."""
    closed_port: Attempt | None = None
    closed_port_was_heard: bool = False


class ProbeResults:
    """Collects the probe results for the pods of one workload. All times are in seconds on the same clock."""

    def __init__(self) -> None:
        self._pods: dict[Uid, _PodProbes] = {}
        self._silent_since: float | None = None
        """The time at which all pods stopped responding to probes. `None` if the last probe got a response."""
        self._was_heard = False

    def keep(self, listed: Iterable[Uid]) -> None:
        self._pods = {uid: self._pods[uid] for uid in listed if uid in self._pods}

    def forget_silence(self) -> None:
        """Reset the timers that measure how long the pods have been unresponsive."""
        self._silent_since = None
        for pod in self._pods.values():
            pod.silent_since = None

    def record_port(self, uid: Uid, result: Attempt, now: float) -> None:
        """Record the result of probing a pod's port. `now` is the time at which the probe started."""
        pod = self._pods.setdefault(uid, _PodProbes(now))
        pod.port, pod.probed_at = result, now
        pod.refusals = pod.refusals + 1 if result is Attempt.REFUSED else 0
        if result is Attempt.ANSWERED:
            pod.answered_at = now
        if result is not Attempt.SILENT:
            pod.silent_since = None
        elif pod.silent_since is None:
            pod.silent_since = now
        self._note(result, now)

    def record_closed_port(self, uid: Uid, result: Attempt, now: float) -> None:
        pod = self._pods.setdefault(uid, _PodProbes(now))
        pod.closed_port = result
        pod.closed_port_was_heard = pod.closed_port_was_heard or result is not Attempt.SILENT
        self._note(result, now)

    def _note(self, result: Attempt, now: float) -> None:
        if result is not Attempt.SILENT:
            self._silent_since = None
            self._was_heard = True
        elif self._silent_since is None:
            self._silent_since = now

    def needs_closed_port(self, uid: Uid, now: float) -> bool:
        """Return whether the next probe of a pod should also try `CLOSED_PORT`.

        It should on the pod's first probe. It also should while the program's port does not respond, unless a firewall
        appears to drop all probes.
        """
        pod = self._pods.get(uid)
        return pod is None or pod.closed_port is None or (pod.silent_since is not None and not self.is_hidden(now))

    def probed_at(self, uid: Uid) -> float | None:
        return self._pods[uid].probed_at if uid in self._pods else None

    def silent_s(self, now: float) -> float:
        """Return the seconds for which no pod has responded to a probe, or 0 if the last probe got a response."""
        return 0.0 if self._silent_since is None else now - self._silent_since

    def deciding_attempt_at(self, uid: Uid) -> float | None:
        """Return the time at which an unresponsive pod should be probed again to confirm that its node is lost.

        That probe times out just as the pod has been unresponsive for `LOST_AFTER_S`. Return `None` if the pod responds
        or that probe has already been made.
        """
        pod = self._pods.get(uid)
        if pod is None or pod.silent_since is None:
            return None
        at = pod.silent_since + LOST_AFTER_S - TIMEOUT_S + _TIMER_ERROR_S
        return at if pod.probed_at < at else None

    def is_hidden(self, now: float) -> bool:
        """Return whether a firewall appears to drop the probes of all pods."""
        return self._silent_since is not None and (not self._was_heard or self.silent_s(now) >= HIDDEN_AFTER_S)

    def is_heard(self, uid: Uid) -> bool:
        """Return whether the last probe of a pod was accepted, either by the program or by a proxy."""
        pod = self._pods.get(uid)
        return pod is not None and pod.port is Attempt.ANSWERED

    def is_silent(self, uid: Uid) -> bool:
        """Return whether a pod has never been probed, or the last probes of both its ports got no TCP response."""
        pod = self._pods.get(uid)
        return pod is None or (pod.port is Attempt.SILENT and pod.closed_port is Attempt.SILENT)

    def state(self, uid: Uid, now: float) -> PortState:
        """Return the state of a pod according to the table in this module's docstring."""
        pod = self._pods.get(uid)
        if pod is None or pod.port is None:
            return PortState.NOT_ASKED
        if pod.closed_port is Attempt.ANSWERED:
            return PortState.UNKNOWABLE
        match pod.port:
            case Attempt.ANSWERED:
                return PortState.ANSWERS
            case Attempt.REFUSED if pod.answered_at is not None:
                return PortState.PROCESS_GONE if pod.refusals > 1 else PortState.ANSWERS
            case Attempt.REFUSED:
                is_served = any(other.answered_at is not None for other in self._pods.values())
                return PortState.REFUSES if is_served else PortState.UNKNOWABLE
            case Attempt.SILENT:
                return self._explain_silence(pod, now)

    def _explain_silence(self, pod: _PodProbes, now: float) -> PortState:
        if pod.closed_port is Attempt.REFUSED:
            return PortState.OVERLOADED
        if self.is_hidden(now):
            return PortState.UNKNOWABLE
        since = pod.silent_since if pod.silent_since is not None else now
        others = (other for other in self._pods.values() if other is not pod)
        if any(other.answered_at is not None and other.answered_at >= since for other in others):
            if any(other.closed_port_was_heard for other in self._pods.values()):
                return PortState.NODE_LOST if now - since >= LOST_AFTER_S else PortState.SILENT
            return PortState.UNREACHABLE if now - since >= UNREACHABLE_AFTER_S else PortState.SILENT
        return PortState.SILENT
