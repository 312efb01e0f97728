"""Chooses the next leader when this member gives up its leadership.

A member *can serve* if it may lead, has caught up, has a Ready pod that matches the selector and is not terminating,
has a healthy application, and has not lost the Kubernetes API. It is *fit* if it also has room on its volume. What the
successor needs depends on the cause of the transfer:

- At a shutdown or a client's request, the leader must go, so any member that may lead is acceptable.
- If the leader's pod is not Ready, or the leader has lost the API, the successor must be able to serve.
- After a failed health check, and if the leader's pod does not match the selector, the successor needs neither a Ready
  pod nor the API. Some applications are Ready only while they lead, and some clients find the leader without a Service.
- If the leader's volume is full, the successor needs room on its own. A preferred leader must be fit, and so must
  the successor of a leader whose disk has stalled.

The acceptable members are compared by these criteria, and the first difference decides:

 1. Prefer a member that can serve, or comes closest. One that has just failed to take over ranks below an unready
    one, and one that is waiting for its disk ranks last.
 2. Prefer a member with room on its volume.
 3. Avoid a member that has failed to take over, and above all the one that failed last.
 4. Avoid a member whose application is known to be starting. Without a readiness probe, its pod is already Ready.
 5. At a shutdown, avoid a pod that a rollout has yet to replace, because leadership would move twice.
 6. Avoid a member that does not answer, because it may have just failed.
 7. If the application is at fault, prefer the member that led least recently, so that a working one is found quickly.
 8. Follow the configured preference: first priority, then zone.
 9. Among starting applications, prefer the one in the oldest pod, which should be the first to listen.
10. Prefer the lowest ordinal, which a rollout or a scale-down reaches last.
"""

import math
from collections.abc import Iterable
from typing import Final

import msgspec

from raftq_k8s.node.status import Failover, MemberStatus, TransferCause
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.node import DISK_BUSY_S

MAX_SUCCESSOR_LAG: Final = 1000
"""Maximum replication lag, in log entries, of a voter that counts as caught up.

The limit is needed because writes wait during a leadership transfer until the voter has the whole log.
"""
_JUST_FAILED_S: Final = 10.0


class PodHealth(msgspec.Struct, frozen=True):
    ready: bool
    terminating: bool = False
    selected: bool = True
    """False if the pod does not match the selector of the agents' pods. It then never counts as Ready."""


READY: Final = PodHealth(ready=True)
UNSELECTED: Final = PodHealth(ready=False, selected=False)


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader knows about another connected voter."""

    name: MemberId
    caught_up: bool = True
    volume_full: bool = False
    may_lead: bool = True
    """See `PeerHealth.may_lead`."""
    disk_wait_s: float = 0.0
    pod: PodHealth | None = READY
    """`None` if the pod's state is unknown. Where readiness does not affect the leadership, every pod is Ready."""
    application_healthy: bool = True
    """False if the application fails its health check, or has just crashed (see `listeners.py`)."""
    open_ports: frozenset[int] = frozenset()
    """The routed ports on which the member has reported a listener."""
    is_starting: bool = False
    """Whether the member has reported a silent port on which followers are known to listen (see `listeners.py`)."""
    pod_age_s: float = math.inf
    reaches_api: bool | None = None
    """See `ApiContact.reaches_api`."""
    ready_as_follower: bool = False
    """See `ReadinessHistory.ready_as_follower`."""
    answered: bool = True
    """Whether the member has answered the leader's query about its health."""
    outdated: bool = False
    """Whether the pod has the leader's revision, so that a rollout that replaces the leader will replace it too."""
    preference: tuple[int, bool] = (0, False)
    """The member's configured leader priority, and whether it runs in the preferred zone."""
    since_leading_s: float = math.inf
    """Seconds since this voter was last the leader. Infinite if it is not known to have led."""
    resigned: bool = False
    """Whether this voter is one of `resigned_members`."""
    since_attempt_s: float = math.inf
    """Seconds since the current leader last tried to hand over to this voter. Infinite if it has not tried."""

    @property
    def can_serve(self) -> bool:
        return self.may_lead and not any((*_serving_defects(self), *_routing_defects(self)))

    @property
    def is_fit(self) -> bool:
        return self.can_serve and not self.volume_full


def connected_voters(me: MemberId, members: Iterable[MemberStatus]) -> list[Peer]:
    """Return the voters that are connected to the leader `me`, with the facts that Raft knows about them."""
    return [
        Peer(
            name=each.name,
            caught_up=each.lag is not None and each.lag <= MAX_SUCCESSOR_LAG,
            volume_full=each.volume_full,
        )
        for each in members
        if each.name != me and each.kind == "voter" and each.connected
    ]


def resigned_members(failovers: Iterable[Failover]) -> set[MemberId]:
    """Return the members that have given the leadership away by a transfer since the last ordinary election.

    `failovers` lists the changes of the leader, oldest first.
    """
    resigned: set[MemberId] = set()
    for failover in failovers:
        if failover.reason != "transfer":
            resigned.clear()
        elif failover.from_ is not None:
            resigned.add(failover.from_)
    return resigned


def choose_successor(peers: Iterable[Peer], cause: TransferCause) -> Peer | None:
    """Return the best successor for a transfer with this cause, or `None` if no peer is acceptable."""
    acceptable = (peer for peer in peers if _is_acceptable(peer, cause))
    return min(acceptable, key=lambda peer: _rank(peer, cause), default=None)


def member_ordinal(member: MemberId) -> int:
    """Return the number at the end of a member's name, such as 2 for `raftq-2`."""
    return int(member.rpartition("-")[2])


def _is_acceptable(peer: Peer, cause: TransferCause) -> bool:
    match cause:
        case TransferCause.SHUTDOWN | TransferCause.REQUESTED:
            return peer.may_lead
        case TransferCause.APPLICATION_UNHEALTHY | TransferCause.POD_NOT_SELECTED:
            return peer.may_lead and not any(_serving_defects(peer))
        case TransferCause.POD_NOT_READY:
            return peer.can_serve
        case TransferCause.API_UNREACHABLE:  # an idle member may not have noticed yet that the API is down for all
            return peer.can_serve and peer.reaches_api is True
        case TransferCause.DISK_FULL:  # the application may be failing everywhere because the leader refuses writes
            return peer.may_lead and peer.caught_up and not peer.volume_full and peer.pod != UNSELECTED
        case TransferCause.PREFERENCE | TransferCause.DISK_STALLED:
            return peer.is_fit


def _serving_defects(peer: Peer) -> tuple[bool, ...]:
    """Return what would keep the peer from working as the leader, with the worst defect first."""
    pod = peer.pod or READY
    return not peer.caught_up, pod.terminating, not pod.selected, not peer.application_healthy


def _routing_defects(peer: Peer) -> tuple[bool, ...]:
    """Return what would keep a Service from routing to the peer, with the worst defect first."""
    return peer.reaches_api is False, peer.pod is None or not peer.pod.ready


def _rank(peer: Peer, cause: TransferCause) -> tuple[object, ...]:
    """Return the sort key of a peer. The lowest key is the best."""
    priority, in_zone = peer.preference
    is_application_at_fault = cause in (TransferCause.POD_NOT_READY, TransferCause.APPLICATION_UNHEALTHY)
    return (
        peer.disk_wait_s >= DISK_BUSY_S,
        *_serving_defects(peer),
        peer.since_attempt_s < _JUST_FAILED_S,
        *_routing_defects(peer),
        peer.volume_full,
        -peer.since_attempt_s,
        peer.is_starting,
        peer.outdated and cause is TransferCause.SHUTDOWN,
        not peer.answered,
        -peer.since_leading_s if is_application_at_fault else 0.0,
        -priority,
        not in_zone,
        -peer.pod_age_s if peer.is_starting else 0.0,
        member_ordinal(peer.name),
    )
