"""Decides whether a leader whose pod cannot serve traffic hands its leadership over to another pod.

Kubernetes routes a Service only to pods that are Ready. If the pod with the leader label is not Ready, every Service
that selects the label has no endpoint, although Raft works. `decide_handover` decides how the leader responds. It
keeps no state and reads no clock; all times are ages in seconds.

Rules:

 1. *A cause.* The leader hands over if its application has failed the health check for too long, or if its pod is not
    Ready. It never does so while the cluster is paused.
 2. *A better pod.* The successor's application passes the health check. If the cause is readiness, the successor's pod
    is also Ready. Without such a pod the leader stays, because a new leader would not help.
 3. *Readiness lags.* A leader that has just joined the cluster waits `STARTUP_S` for its first successful probe. A
    leader that has not been Ready since its election does not trust the readiness of a pod that led within the last
    `ROLE_CHANGE_S`: if the application is ready only while it leads, both pods are about to change.
 4. *Back-off.* Leadership itself may be what makes a pod unready, for example if the application restarts when its role
    changes, or if the traffic overloads it. So only the first handover is immediate. Each further one waits twice as
    long as the one before, counted over all members. The series ends when there was no handover for `CALM_S` after
    the wait. A leader whose pod was already unready at its election does not wait, because leading cannot be the
    reason. This cannot cause a cycle of handovers, because the successor is Ready at its own election.

`tests/unit/node/test_handover_model.py` runs these rules against such applications.
"""

import math
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from raftq_k8s.control_loop import backoff
from raftq_k8s.node.status import TransferCause
from raftq_k8s.node.succession import Candidate, best_successor
from raftq_k8s.raft.types import MemberId

FIRST_BACK_OFF_S: Final = 10.0
MAX_BACK_OFF_S: Final = 600.0
CALM_S: Final = 600.0
"""Both times are well above the kubelet's longest restart back-off of five minutes. An application that needs longer
than these to recover from a change of role could be handed over again and again."""
STARTUP_S: Final = 10.0
"""One period of a readiness probe with Kubernetes' defaults."""
ROLE_CHANGE_S: Final = 90.0
"""A minute for an application to learn its role, for example through the downward API, and three failed probes."""


class PodHealth(msgspec.Struct, frozen=True):
    """What Kubernetes reports about a pod."""

    ready: bool
    terminating: bool = False


class LeaderHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The health and recent history of the leader, as input to `decide_handover`."""

    pod: PodHealth | None
    """`None` if readiness is unknown or is not followed."""
    application_failed: bool = False
    """Whether the application has failed the health check for longer than is tolerated."""
    paused: bool = False
    unready_for_s: float = 0.0
    """Time since the pod was last Ready. Infinite if this process has never seen it Ready."""
    leader_for_s: float = math.inf
    member_for_s: float = math.inf
    """Time since this process first knew a leader."""

    @property
    def was_elected_unready(self) -> bool:
        return self.unready_for_s > self.leader_for_s


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """A voter that is connected, has caught up and is allowed to lead."""

    name: MemberId
    pod: PodHealth | None
    application_healthy: bool = True
    since_leading_s: float = math.inf
    """Time since this voter was last the leader."""
    since_attempt_s: float = math.inf
    """Time since this leader last tried to hand over to this voter."""


class StayReason(StrEnum):
    """Why a leader keeps its leadership although it has a cause to hand over. The values appear in the HTTP API."""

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
    StayReason.STARTING: "the pod has only just started",
    StayReason.NO_SUCCESSOR: "no other pod is healthy and able to take over",
    StayReason.BACK_OFF: "the last handover was recent, and the wait between repeated handovers has not passed yet",
    StayReason.API_UNAVAILABLE: "the Kubernetes API is unavailable",
    StayReason.TRANSFER_FAILED: "the last attempt to transfer leadership failed",
}


class Stay(msgspec.Struct, frozen=True):
    reason: StayReason


class HandOver(msgspec.Struct, frozen=True):
    successor: MemberId
    cause: TransferCause


def find_cause(leader: LeaderHealth) -> TransferCause | None:
    """Return why the leader should hand over, or `None` if it is healthy. A terminating pod is left to the shutdown."""
    if leader.application_failed:
        return TransferCause.APPLICATION_UNHEALTHY
    if leader.pod is not None and not leader.pod.ready and not leader.pod.terminating:
        return TransferCause.POD_NOT_READY
    return None


def decide_handover(
    leader: LeaderHealth, peers: Sequence[Peer], handover_ages_s: Iterable[float]
) -> HandOver | Stay | None:
    """Return what the leader does now, or `None` if it is healthy.

    `handover_ages_s` has the time since each recent handover of any member.
    """
    cause = find_cause(leader)
    if cause is None:
        return None
    if leader.paused:
        return Stay(StayReason.PAUSED)
    better = [peer for peer in peers if peer.application_healthy and not (peer.pod and peer.pod.terminating)]
    if cause is TransferCause.POD_NOT_READY:
        if _awaits_first_probe(leader):
            return Stay(StayReason.STARTING)
        better = [peer for peer in better if _is_ready_as_follower(peer, leader)]
    successor = best_successor(map(_as_candidate, better))
    if successor is None:
        return Stay(StayReason.NO_SUCCESSOR)
    was_broken_before = cause is TransferCause.POD_NOT_READY and leader.was_elected_unready
    if not was_broken_before and back_off_left_s(handover_ages_s) > 0:
        return Stay(StayReason.BACK_OFF)
    return HandOver(successor, cause)


def back_off_left_s(handover_ages_s: Iterable[float]) -> float:
    """Return the time until the next handover is allowed (rule 4)."""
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


def _as_candidate(peer: Peer) -> Candidate:
    unready = peer.pod is not None and not peer.pod.ready
    return Candidate(peer.name, unready=unready, last_tried=-min(peer.since_leading_s, peer.since_attempt_s))
