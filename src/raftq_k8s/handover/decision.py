"""Decides whether a leader that cannot serve traffic should hand its leadership over to another pod.

A Kubernetes Service routes only to pods that are Ready. If the leader's pod is not Ready, the Services that select the
leader label have no endpoint, even though Raft still works. `decide_handover` chooses the response. It keeps no state
and reads no clock; all times are durations in seconds.

Rules:

 1. *Cause.* The leader hands over if its pod is not Ready, or if its application has failed the health check for too
    long. It also hands over if it has lost the Kubernetes API: it then cannot set the label, and Kubernetes will soon
    mark the pods of a node without the API as not Ready. A pause blocks all three. A drained leader always hands over.
 2. *Better successor.* `choose_successor` says which members would be an improvement. Without one, the leader stays.
 3. *Readiness lags behind.* A leader that has just joined the cluster waits `STARTUP_S` for its first successful probe.
    Also, an application may be Ready only while it leads. Until some pod has been Ready as a follower, a leader that
    has not been Ready since its election therefore does not hand over to a pod that led in the last `ROLE_CHANGE_S`.
 4. *Back-off.* Leadership itself may break an application, for example if the traffic overloads it. So only the first
    handover of a broken leader is immediate. The wait doubles with each further one in the cluster, up to
    `MAX_BACK_OFF_S`. It is reset if `CALM_S` passes after the wait without a handover.
 5. *No back-off if leading cannot be the reason.* That is so if the leader is drained or has lost the API, or if it was
    already broken at its election and the successor is fit. Such handovers do not lengthen the back-off either. An
    application cannot cause a cycle of them, because the successor works at its own election.
 6. *Back to the holder.* If the previous leader still holds the label and is fit, an unready leader hands over to it at
    once, whatever rules 3 and 4 say. The traffic then does not move at all (see `controllers/hold.py`).

`tests/unit/handover/test_model.py` tests these rules against simulated applications.
"""

import math
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

import msgspec

from raftq_k8s.handover.health_history import ROLE_CHANGE_S
from raftq_k8s.handover.transfer_target import Peer, PodHealth, choose_successor
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util.control_loop import backoff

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


class LeaderHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The health and recent history of the leader, as input to `decide_handover`."""

    pod: PodHealth | None
    """State of the leader's pod. `None` if it is unknown, or if handovers based on pod readiness are disabled."""
    application_failed: bool = False
    """Whether the application's health check has been failing for longer than the configured tolerance."""
    has_lost_api: bool = False
    drained: bool = False
    paused: bool = False
    ready_as_follower: bool = False
    """See `ReadinessHistory.ready_as_follower`."""
    unhealthy_for_s: float = 0.0
    """Seconds since the application began to fail its health check. 0 if it passes."""
    unready_for_s: float = 0.0
    """Seconds since the leader's pod was last Ready. Infinite if this process has never seen the pod Ready."""
    label_holder: MemberId | None = None
    """The previous leader, while this leader postpones the fence because that member holds the label."""
    leader_for_s: float = math.inf
    member_for_s: float = math.inf
    """Approximate number of seconds for which this process has been part of the cluster.

    It is measured from the oldest leader change that the process remembers.
    """

    @property
    def was_elected_unready(self) -> bool:
        return self.unready_for_s > self.leader_for_s

    @property
    def was_elected_broken(self) -> bool:
        return self.was_elected_unready or self.unhealthy_for_s > self.leader_for_s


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
    StayReason.API_UNAVAILABLE: "the Kubernetes API is unavailable",
    StayReason.TRANSFER_FAILED: "the last attempt to transfer leadership failed",
}


class KeepLeadership(msgspec.Struct, frozen=True):
    reason: StayReason


class HandOver(msgspec.Struct, frozen=True):
    successor: MemberId
    cause: TransferCause
    adds_back_off: bool = True
    """Whether this handover counts towards the back-off of later ones."""


def find_causes(leader: LeaderHealth) -> list[TransferCause]:
    """Return the reasons why the leader should hand over. Those without a back-off come first.

    The readiness of a terminating pod is ignored, because the agent hands over anyway when it shuts down.
    """
    applies = {
        TransferCause.SHUTDOWN: leader.drained,
        TransferCause.API_UNREACHABLE: leader.has_lost_api,
        TransferCause.APPLICATION_UNHEALTHY: leader.application_failed,
        TransferCause.POD_NOT_READY: leader.pod == PodHealth(ready=False) and not leader.application_failed,
    }
    return [cause for cause in applies if applies[cause]]


def decide_handover(
    leader: LeaderHealth, peers: Sequence[Peer], handover_ages_s: Iterable[float]
) -> HandOver | KeepLeadership | None:
    """Decide whether an unhealthy leader should transfer its leadership, and to which of `peers`.

    Return `None` if the leader is healthy. `handover_ages_s` contains the seconds since each recent handover in the
    cluster that counts towards the back-off.
    """
    in_back_off = back_off_left_s(handover_ages_s) > 0
    staying = [peer for peer in peers if not (peer.pod and peer.pod.terminating)]
    decision = None
    for cause in find_causes(leader):
        decision = _decide_for(cause, leader, staying, in_back_off)
        if isinstance(decision, HandOver):
            break
    return decision


def _decide_for(
    cause: TransferCause, leader: LeaderHealth, peers: Sequence[Peer], in_back_off: bool
) -> HandOver | KeepLeadership:
    if leader.paused and not leader.drained:
        return KeepLeadership(StayReason.PAUSED)
    if cause is TransferCause.POD_NOT_READY:
        for peer in peers:
            if peer.name == leader.label_holder and peer.is_fit and peer.answered:
                return HandOver(peer.name, cause, adds_back_off=False)
        if _awaits_first_probe(leader):
            return KeepLeadership(StayReason.STARTING)
        if _may_become_ready_by_leading(leader, peers):
            peers = [peer for peer in peers if peer.since_leading_s >= ROLE_CHANGE_S]
    successor = choose_successor(peers, cause)
    if successor is None:
        is_about_api = cause is TransferCause.API_UNREACHABLE
        return KeepLeadership(StayReason.API_UNAVAILABLE if is_about_api else StayReason.NO_SUCCESSOR)
    if not _needs_back_off(cause, leader, successor):
        return HandOver(successor.name, cause, adds_back_off=False)
    return KeepLeadership(StayReason.BACK_OFF) if in_back_off else HandOver(successor.name, cause)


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


def _may_become_ready_by_leading(leader: LeaderHealth, peers: Sequence[Peer]) -> bool:
    followers_can_be_ready = leader.ready_as_follower or any(peer.ready_as_follower for peer in peers)
    return leader.was_elected_unready and not followers_can_be_ready


def _needs_back_off(cause: TransferCause, leader: LeaderHealth, successor: Peer) -> bool:
    if cause in (TransferCause.SHUTDOWN, TransferCause.API_UNREACHABLE):
        return False
    return not (leader.was_elected_broken and successor.is_fit)
