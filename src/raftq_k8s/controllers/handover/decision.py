"""Decides whether the leader hands over: can its pod be the Service's endpoint, and can another pod do better?

A Kubernetes Service routes only to Ready pods that match its selector. If the leader's pod is not one of them, the
Service has no endpoint, even though Raft still works. `decide_handover` chooses the response. It keeps no state and
reads no clock; all times are durations in seconds.

Rules:

 1. *Cause.* The leader is *broken* if its pod is not Ready or does not match the selector, or if its application has
    closed a routed port (see `listeners.py`) or failed the health check for too long. It also hands over if it has lost
    the Kubernetes API: it then cannot set the label, and Kubernetes will soon mark the pods of a node without the API
    as not Ready. Lesser causes are a stalled disk, a full volume and a preferred member. A pause blocks all of these. A
    drained leader always hands over.
 2. *Better successor.* `choose_successor` says which members would be an improvement. Without one, the leader stays. A
    leader that is neither broken nor drained hands over only to a member that can serve, and does not try the same
    member again soon because of a full volume. For closed ports, the successor must be able to serve, and must
    have just reported a listener on at least one of them. If it fails to take over, an unready leader also tries
    the members that have not answered.
 3. *Readiness lags behind.* A leader that has just joined the cluster waits `STARTUP_S` for its first successful probe.
    Also, an application may be Ready only while it leads. Until some pod has been Ready as a follower, an unready
    leader therefore does not hand over to a pod that *resigned*, by a transfer, in the last `ROLE_CHANGE_S`. An
    ordinary election ignores readiness, so it makes every Ready former leader a successor again. The winner resigns by
    handing back, so the leadership cannot go back and forth.
 4. *Back-off.* Leadership itself may break an application, for example if the traffic overloads it. If leaders keep
    breaking within `SETTLED_S` of their election, only the first of them hands over immediately. The wait doubles with
    each further one, up to `MAX_BACK_OFF_S`. It is reset if `SETTLED_S` passes after the wait without such a handover.
    A member whose pod then breaks as a follower too withdraws its handovers, because leading was not the reason.
 5. *No back-off if leading cannot be the reason.* That is so if the leader is drained, or has worked for `SETTLED_S`.
    It is also so if the leader has lost the API or does not match the selector, unless the successor's volume is full,
    and if the leader was already broken at its election and the successor is fit. An application cannot cause a cycle
    of those, because the successor works at its own election. A successor with a full volume could, because it hands
    back to any member with room. A leader with only a lesser cause can afford to wait for the back-off, but does not
    lengthen it.
 6. *Back to the holder.* If the previous leader still holds the label and is fit, a broken leader hands over to it at
    once, whatever rules 3 and 4 say. The traffic then does not move at all (see `controllers/routing/hold.py`). No
    other member affects this decision, so the leader does not wait for their answers.
 7. *Stalled disk.* The leader cannot vote. Unless it is drained, it therefore stays while the others could elect nobody
    (see `disk_stall.py`). Stepping aside needs no back-off, because each stall has already taken 10 seconds.

The tests `test_model.py` and `test_promise.py` in `tests/unit/controllers/handover/` run these rules against simulated
pods.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftq_k8s.controllers.handover.health_history import ROLE_CHANGE_S
from raftq_k8s.controllers.handover.transfer_target import READY, UNSELECTED, Peer, PodHealth, choose_successor
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.node import StayReason as StayReason
from raftq_k8s.util.control_loop import backoff

FIRST_BACK_OFF_S: Final = 10.0
MAX_BACK_OFF_S: Final = 60.0
SETTLED_S: Final = 60.0
"""Seconds for which a leader must have worked, so that a later failure is not blamed on its leading.

Failed probes take up to 30 seconds to show by default. The value must be at least `MAX_BACK_OFF_S`, or the handovers of
settled leaders could follow each other faster than the back-off allows.
"""
STARTUP_S: Final = 10.0
"""Seconds for which a new member's first readiness probe may take (rule 3). This is the default period of a probe."""


class LeaderHealth(msgspec.Struct, frozen=True, kw_only=True):
    pod: PodHealth | None
    """State of the leader's pod. See `Peer.pod`."""
    application_failed: bool = False
    """Whether the application's health check has been failing for longer than the configured tolerance."""
    closed_ports: frozenset[int] = frozenset()
    """See `Listeners.crashed_ports`."""
    has_lost_api: bool = False
    lacks_quorum: bool = False
    """See `DiskStall.lacks_quorum`."""
    steps_aside: bool = False
    """Whether the others can replace this leader although its disk has stalled (see `disk_stall.py`)."""
    doubtful_disks: frozenset[MemberId] = frozenset()
    """See `DiskStall.doubtful_disks`."""
    volume_full: bool = False
    handed_back_by: frozenset[MemberId] = frozenset()
    """The members that have recently taken over because of this full volume, and have lost the leadership again."""
    preferred: MemberId | None = None
    """The member that has been preferred to this leader for long enough."""
    drained: bool = False
    paused: bool = False
    ready_as_follower: bool = False
    """See `ReadinessHistory.ready_as_follower`."""
    unhealthy_for_s: float = 0.0
    """Seconds since the application began to fail its health check, or closed a port. Otherwise 0."""
    unready_for_s: float = 0.0
    """Seconds since the leader's pod was last Ready. Infinite if this process has never seen the pod Ready."""
    label_holder: MemberId | None = None
    """The previous leader, while this leader postpones the fence because that member holds the label."""
    leader_for_s: float = 0.0
    member_for_s: float = math.inf
    """Approximate number of seconds for which this process has been part of the cluster.

    It is measured from the oldest leader change that the process remembers.
    """

    @property
    def is_broken(self) -> bool:
        return self.application_failed or self.has_crashed or (self.pod is not None and not self.pod.ready)

    @property
    def has_crashed(self) -> bool:
        """Whether the application has closed a port, although its pod is not terminating."""
        return bool(self.closed_ports) and not (self.pod is not None and self.pod.terminating)

    @property
    def worked_for_s(self) -> float:
        """Seconds from the election until the pod or the application broke. Negative if it was already broken."""
        return self.leader_for_s - max(self.unready_for_s, self.unhealthy_for_s)


class KeepLeadership(msgspec.Struct, frozen=True):
    reason: StayReason


class HandOver(msgspec.Struct, frozen=True):
    successor: MemberId
    cause: TransferCause
    adds_back_off: bool = True
    """Whether this handover counts towards the back-off of later ones."""


def find_causes(leader: LeaderHealth) -> list[TransferCause]:
    """Return the reasons why the leader should hand over. The most urgent one comes first.

    The readiness of a terminating pod is ignored, because the agent hands over anyway when it shuts down.
    """
    applies = {
        TransferCause.SHUTDOWN: leader.drained,
        TransferCause.API_UNREACHABLE: leader.has_lost_api,
        TransferCause.POD_NOT_SELECTED: leader.pod == UNSELECTED,
        TransferCause.APPLICATION_UNHEALTHY: leader.application_failed or leader.has_crashed,
        TransferCause.POD_NOT_READY: leader.pod == PodHealth(ready=False) and not leader.application_failed,
        TransferCause.DISK_STALLED: leader.steps_aside,
        TransferCause.DISK_FULL: leader.volume_full,
        TransferCause.PREFERENCE: leader.preferred is not None,
    }
    return [cause for cause in applies if applies[cause]]


def decide_handover(
    leader: LeaderHealth, peers: Sequence[Peer], handover_ages_s: Iterable[float]
) -> HandOver | KeepLeadership | None:
    """Decide whether the leader should transfer its leadership, and to which of `peers`.

    Return `None` if nothing is wrong with the leader and it stays. `handover_ages_s` contains the seconds since each
    recent handover in the cluster that counts towards the back-off.
    """
    in_back_off = back_off_left_s(handover_ages_s) > 0
    staying = [peer for peer in peers if not (peer.pod and peer.pod.terminating)]
    refusal = None
    causes = find_causes(leader)
    for cause in causes:
        decision = _decide_for(cause, leader, staying, in_back_off)
        if isinstance(decision, HandOver):
            if rests_on_closed_port(cause, leader) and TransferCause.POD_NOT_READY in causes:
                may_listen = [peer for peer in staying if not peer.answered or leader.closed_ports & peer.open_ports]
                alternative = _decide_for(TransferCause.POD_NOT_READY, leader, may_listen, in_back_off)
                return _least_recently_tried(decision, alternative, staying)
            return decision
        if cause is not TransferCause.PREFERENCE and refusal in (None, KeepLeadership(StayReason.API_UNAVAILABLE)):
            refusal = decision
    return refusal


def _least_recently_tried(first: HandOver, second: HandOver | KeepLeadership, peers: Sequence[Peer]) -> HandOver:
    """Return `first`, unless its successor has failed to take over more recently than that of `second`."""
    if isinstance(second, KeepLeadership):
        return first
    since_attempt_s = {peer.name: peer.since_attempt_s for peer in peers}
    return max(first, second, key=lambda handover: since_attempt_s[handover.successor])


def _decide_for(
    cause: TransferCause, leader: LeaderHealth, peers: Sequence[Peer], in_back_off: bool
) -> HandOver | KeepLeadership:
    if leader.paused and not leader.drained:
        return KeepLeadership(StayReason.PAUSED)
    if leader.lacks_quorum and not leader.drained:
        return KeepLeadership(StayReason.NO_SUCCESSOR)
    if (holder := holder_to_return_to(leader, peers)) is not None:
        return HandOver(holder, cause, adds_back_off=False)
    if cause is TransferCause.POD_NOT_READY:
        if _awaits_first_probe(leader):
            return KeepLeadership(StayReason.STARTING)
        if not _followers_can_be_ready(leader, peers):
            peers = [peer for peer in peers if not _has_just_resigned(peer)]
    if rests_on_closed_port(cause, leader):
        peers = [peer for peer in peers if _can_replace_listener(peer, leader)]
    if cause is TransferCause.PREFERENCE:
        peers = [peer for peer in peers if peer.name == leader.preferred]
    if cause is TransferCause.DISK_STALLED:
        peers = [peer for peer in peers if peer.name not in leader.doubtful_disks]
    if cause is TransferCause.DISK_FULL and not leader.is_broken:
        peers = [peer for peer in peers if peer.name not in leader.handed_back_by]
    if _needs_serving_successor(cause, leader, peers):
        peers = [peer for peer in peers if peer.can_serve]
    successor = choose_successor(peers, cause)
    if successor is None:
        is_about_api = cause is TransferCause.API_UNREACHABLE
        return KeepLeadership(StayReason.API_UNAVAILABLE if is_about_api else StayReason.NO_SUCCESSOR)
    if not _needs_back_off(cause, leader, successor):
        return HandOver(successor.name, cause, adds_back_off=False)
    if in_back_off:
        return KeepLeadership(StayReason.BACK_OFF)
    return HandOver(successor.name, cause, adds_back_off=leader.is_broken or leader.has_lost_api)


def holder_to_return_to(leader: LeaderHealth, peers: Iterable[Peer]) -> MemberId | None:
    """Return the holder of the label if rule 6 makes it the successor, and otherwise `None`."""
    if leader.has_crashed and leader.pod == READY:
        peers = [peer for peer in peers if _can_replace_listener(peer, leader)]
    is_holder_fit = any(peer.name == leader.label_holder and peer.is_fit and peer.answered for peer in peers)
    return leader.label_holder if leader.is_broken and is_holder_fit else None


def rests_on_closed_port(cause: TransferCause, leader: LeaderHealth) -> bool:
    """Return whether a closed port is the only evidence for a handover with this cause."""
    return cause is TransferCause.APPLICATION_UNHEALTHY and not leader.application_failed


def back_off_left_s(handover_ages_s: Iterable[float]) -> float:
    """Return the seconds until the back-off of rule 4 ends, or 0, given the seconds since each recent handover."""
    repeats, previous_age_s, wait_s = 0, math.inf, 0.0
    for age_s in sorted(handover_ages_s, reverse=True):
        repeats = repeats + 1 if previous_age_s - age_s < wait_s + SETTLED_S else 1
        previous_age_s, wait_s = age_s, backoff(repeats, FIRST_BACK_OFF_S, MAX_BACK_OFF_S)
    return max(0.0, wait_s - previous_age_s)


def _can_replace_listener(peer: Peer, leader: LeaderHealth) -> bool:
    return peer.can_serve and bool(leader.closed_ports & peer.open_ports)


def _awaits_first_probe(leader: LeaderHealth) -> bool:
    return math.isinf(leader.unready_for_s) and leader.member_for_s < STARTUP_S


def _followers_can_be_ready(leader: LeaderHealth, peers: Sequence[Peer]) -> bool:
    return leader.ready_as_follower or any(peer.ready_as_follower for peer in peers)


def _has_just_resigned(peer: Peer) -> bool:
    return peer.resigned and peer.since_leading_s < ROLE_CHANGE_S


def _needs_serving_successor(cause: TransferCause, leader: LeaderHealth, peers: Sequence[Peer]) -> bool:
    if cause is TransferCause.POD_NOT_SELECTED:  # a Service with another selector may still route to the leader
        return _followers_can_be_ready(leader, peers)
    return not (leader.is_broken or leader.drained)


def _needs_back_off(cause: TransferCause, leader: LeaderHealth, successor: Peer) -> bool:
    if cause in (TransferCause.SHUTDOWN, TransferCause.DISK_STALLED):
        return False
    if cause in (TransferCause.API_UNREACHABLE, TransferCause.POD_NOT_SELECTED):
        return successor.volume_full  # that successor may hand back at once, which would start a cycle
    return not successor.is_fit if leader.worked_for_s < 0 else leader.worked_for_s < SETTLED_S
