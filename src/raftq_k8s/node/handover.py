"""Decides whether a leader that cannot serve traffic should hand its leadership over to another pod.

A Kubernetes Service routes only to pods that are Ready. If the leader's pod is not Ready, the Services that select the
leader label have no endpoint, even though Raft still works. `decide_handover` chooses the response. It keeps no state
and reads no clock; all times are durations in seconds.

Rules:

 1. *Cause.* The leader hands over if its application has failed the health check for too long, or if its pod is not
    Ready. It never does so while the cluster is paused.
 2. *Healthy successor.* The successor's application must pass the health check. If the cause is readiness, the
    successor's pod must also be Ready. Without such a pod, the leader stays, because a new leader would not help.
 3. *Readiness lags behind.* A leader that has just joined the cluster waits `STARTUP_S` for its first successful probe.
    Also, an application may be Ready only while it leads. A leader that has not been Ready since its election
    therefore does not hand over to a pod that led within the last `ROLE_CHANGE_S`.
 4. *Back-off.* Leadership itself may make a pod unready, for example if the traffic overloads the application. So only
    the first handover is immediate. The wait doubles with each further handover in the cluster, up to
    `MAX_BACK_OFF_S`. It is reset if `CALM_S` passes after the wait without a handover. A leader whose pod was already
    unready at its election does not wait, because leading cannot be the reason. This exception cannot cause a cycle of
    handovers, because the successor is Ready at its own election.

`tests/unit/node/test_handover_model.py` tests these rules against simulated applications.
"""

import math
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from raftq_k8s.control_loop import backoff
from raftq_k8s.node.status import TransferCause
from raftq_k8s.node.transfer_target import TransferTarget, best_successor
from raftq_k8s.raft.types import MemberId

FIRST_BACK_OFF_S: Final = 10.0
MAX_BACK_OFF_S: Final = 600.0
CALM_S: Final = 600.0
"""Length of the quiet period, in seconds, that resets the back-off between leadership handovers.

The period starts at the end of the last back-off delay, and must pass without a handover.

This value and `MAX_BACK_OFF_S` are twice the kubelet's longest restart back-off (five minutes). If an application needs
even longer to recover from a role change, leadership may move repeatedly.
"""
STARTUP_S: Final = 10.0
"""Grace period, in seconds, for a newly started leader's pod to become Ready.

During this period, a pod that has not been Ready yet causes no leadership handover.

The value is the default period of a Kubernetes readiness probe.
"""
ROLE_CHANGE_S: Final = 90.0
"""Assumed delay, in seconds, between a pod gaining or losing leadership and the resulting change in its readiness.

The value allows 60 seconds for the application to learn its role, plus 30 seconds for three failed probes.
"""


class PodHealth(msgspec.Struct, frozen=True):
    """Whether a pod is Ready and whether it is terminating, as reported by Kubernetes."""

    ready: bool
    terminating: bool = False


class LeaderHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The health and recent history of the leader, as input to `decide_handover`."""

    pod: PodHealth | None
    """State of the leader's pod. `None` if it is unknown, or if handovers based on pod readiness are disabled."""
    application_failed: bool = False
    """Whether the application's health check has been failing for longer than the configured tolerance."""
    paused: bool = False
    unready_for_s: float = 0.0
    """Seconds since the leader's pod was last Ready. Infinite if this process has never seen the pod Ready."""
    leader_for_s: float = math.inf
    member_for_s: float = math.inf
    """Approximate number of seconds for which this process has been part of the cluster.

    It is measured from the oldest leader change that the process remembers.
    """

    @property
    def was_elected_unready(self) -> bool:
        return self.unready_for_s > self.leader_for_s


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """A voter that could take over from the leader: it is connected, has caught up and is allowed to lead."""

    name: MemberId
    pod: PodHealth | None
    application_healthy: bool = True
    since_leading_s: float = math.inf
    """Seconds since this voter was last the leader. Infinite if it is not known to have led."""
    since_attempt_s: float = math.inf
    """Seconds since the current leader last tried to hand over to this voter. Infinite if it has not tried."""


class StayReason(StrEnum):
    """The reason why an unhealthy leader does not hand over its leadership. The values appear in the HTTP API."""

    DISABLED = "disabled"
    PAUSED = "paused"
    STARTING = "starting"
    NO_SUCCESSOR = "no-successor"
    BACK_OFF = "back-off"
    API_UNAVAILABLE = "api-unavailable"
    TRANSFER_FAILED = "transfer-failed"

    @property
    def description(self) -> str:
        return _DESCRIPTIONS[self]


_DESCRIPTIONS: Final = {
    StayReason.DISABLED: "followPodReadiness is disabled for these pods",
    StayReason.PAUSED: "the cluster is paused",
    StayReason.STARTING: "the agent has only just started",
    StayReason.NO_SUCCESSOR: "no other pod is healthy and able to take over",
    StayReason.BACK_OFF: "leadership was handed over recently, and the back-off delay has not passed yet",
    StayReason.API_UNAVAILABLE: "a request to the Kubernetes API failed",
    StayReason.TRANSFER_FAILED: "the last attempt to transfer leadership failed",
}


class KeepLeadership(msgspec.Struct, frozen=True):
    reason: StayReason


class HandOver(msgspec.Struct, frozen=True):
    successor: MemberId
    cause: TransferCause


def find_cause(leader: LeaderHealth) -> TransferCause | None:
    """Return why the leader should hand over: its application is unhealthy, or its pod is not Ready.

    Return `None` if neither applies.

    The readiness of a terminating pod is ignored, because the agent hands over anyway when it shuts down.
    """
    if leader.application_failed:
        return TransferCause.APPLICATION_UNHEALTHY
    if leader.pod is not None and not leader.pod.ready and not leader.pod.terminating:
        return TransferCause.POD_NOT_READY
    return None


def decide_handover(
    leader: LeaderHealth, peers: Sequence[Peer], handover_ages_s: Iterable[float]
) -> HandOver | KeepLeadership | None:
    """Decide whether an unhealthy leader should transfer its leadership, and to which of `peers`.

    Return `None` if the leader is healthy. `handover_ages_s` contains the seconds since each recent handover in the
    cluster.
    """
    cause = find_cause(leader)
    if cause is None:
        return None
    if leader.paused:
        return KeepLeadership(StayReason.PAUSED)
    better = [peer for peer in peers if peer.application_healthy and not (peer.pod and peer.pod.terminating)]
    if cause is TransferCause.POD_NOT_READY:
        if _awaits_first_probe(leader):
            return KeepLeadership(StayReason.STARTING)
        better = [peer for peer in better if _is_ready_as_follower(peer, leader)]
    successor = best_successor(map(_as_candidate, better))
    if successor is None:
        return KeepLeadership(StayReason.NO_SUCCESSOR)
    was_broken_before = cause is TransferCause.POD_NOT_READY and leader.was_elected_unready
    if not was_broken_before and back_off_left_s(handover_ages_s) > 0:
        return KeepLeadership(StayReason.BACK_OFF)
    return HandOver(successor, cause)


def back_off_left_s(handover_ages_s: Iterable[float]) -> float:
    """Return the remaining back-off, in seconds, before the next leadership handover. 0 means that no wait is needed.

    `handover_ages_s` contains the seconds since each recent handover. The wait doubles with each repeated handover,
    from `FIRST_BACK_OFF_S` up to `MAX_BACK_OFF_S` (rule 4).
    """
    repeats, previous_age_s, wait_s = 0, math.inf, 0.0
    for age_s in sorted(handover_ages_s, reverse=True):
        repeats = repeats + 1 if previous_age_s - age_s < wait_s + CALM_S else 1
        previous_age_s, wait_s = age_s, backoff(repeats, FIRST_BACK_OFF_S, MAX_BACK_OFF_S)
    return max(0.0, wait_s - previous_age_s)


def _awaits_first_probe(leader: LeaderHealth) -> bool:
    return math.isinf(leader.unready_for_s) and leader.member_for_s < STARTUP_S


def _is_ready_as_follower(peer: Peer, leader: LeaderHealth) -> bool:
    if peer.pod is None or not peer.pod.ready:
        return False
    return not leader.was_elected_unready or peer.since_leading_s >= ROLE_CHANGE_S


def _as_candidate(peer: Peer) -> TransferTarget:
    unready = peer.pod is not None and not peer.pod.ready
    return TransferTarget(peer.name, unready=unready, last_tried=-min(peer.since_leading_s, peer.since_attempt_s))
