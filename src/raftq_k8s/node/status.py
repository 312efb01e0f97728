"""Defines a node's status structures. Also builds its log messages about leadership, members and disks."""

from typing import Final

import msgspec

from raftq_k8s.raft.membership import Member, decode_membership
from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import NEVER, NO_TERM, Incarnation, Index, Instant, MemberId, Milliseconds
from raftq_k8s.status.node import Failover as Failover
from raftq_k8s.status.node import NodeStatus as NodeStatus
from raftq_k8s.status.node import RaftRole as RaftRole
from raftq_k8s.status.node import TransferCause as TransferCause
from raftq_k8s.storage.volume import DiskSpace

_ROLES = {
    "follower": RaftRole.FOLLOWER,
    "pre-candidate": RaftRole.FOLLOWER,
    "candidate": RaftRole.CANDIDATE,
    "leader": RaftRole.LEADER,
}


def role_of(leadership: LeadershipState) -> RaftRole:
    return _ROLES[leadership.role]


def announced_role(leadership: LeadershipState) -> RaftRole:
    """Return the role that the application is told. A new leader is a candidate until it has all earlier writes."""
    return RaftRole.CANDIDATE if leadership.role == "leader" and not leadership.established else role_of(leadership)


NO_LEADERSHIP = LeadershipState("follower", NO_TERM, None, established=False)
"""Leadership state of a node that does not take part in a cluster yet."""


UNSTARTED = NodeStatus(MemberId(""), waiting_for="waiting for serviceStarted to be dispatched")
STOPPED_ON_FULL_VOLUME: Final = "this member has stopped because its volume is full; free some space on the volume"


class MemberStatus(msgspec.Struct, frozen=True):
    """The status of one member, as seen by the member that reports it.

    Only the leader reports `match_index`, `lag`, `rtt_ms` and `last_seen_ms`, and only for the other members. Otherwise
    these fields are `None`.
    """

    name: MemberId
    """Name of the member."""
    incarnation: Incarnation
    """Random ID of the member's volume. It changes if the volume is replaced or emptied."""
    kind: str
    """Kind of member: `voter` or `learner`."""
    connected: bool
    """Whether the reporting member has an open connection to this member. Always true for the reporting member. A
    process with this member's name but another volume does not count.
    """
    match_index: Index | None
    """Highest index of the leader's log that the member has confirmed as stored on its disk."""
    lag: int | None
    """Number of entries of the leader's log that the member has not confirmed yet. `None` until the member has
    responded to this leader.
    """
    rtt_ms: Milliseconds | None
    """Round-trip time of the latest acknowledged heartbeat. `None` if the member is disconnected, or has been silent
    for the maximum election timeout.
    """
    last_seen_ms: Milliseconds | None
    """Milliseconds since the member last responded to the leader. If it has not responded yet, the time counts from
    when the leader started tracking it.
    """
    http_address: str | None
    """HTTP address of the member, `host:port`. `None` if it is unknown."""
    volume_full: bool = False
    """Whether the member has reported that its disk is full. Always false for a disconnected member, and for the member
    that returns this status.
    """


MAX_TIME_LEFT: Milliseconds = 3_600_000.0
"""Largest value that a node's status reports for `quorum_left_ms` and `lease_left_ms` (one hour).

It stands in for infinity, which JSON cannot represent. For example, a single voter never needs to hear from a quorum.
"""


def time_left(until: Instant | None, now: Instant) -> Milliseconds:
    return 0.0 if until is None else min(max(0.0, until - now), MAX_TIME_LEFT)


def describe_leadership_change(member: MemberId, before: LeadershipState, after: LeadershipState) -> str:
    """Return a log message for a change of the leadership state.

    Return an empty string if the change is not worth logging.
    """
    if after.role == "leader":
        if before.role != "leader":
            return f"{member} is elected leader in term {after.term}"
        return (
            f"{member} confirmed its leadership by committing its first log entry in term {after.term}"
            if after.established
            else ""
        )
    if before.role == "leader":
        successor = f"{after.leader} is the leader" if after.leader is not None else "no leader is known"
        return f"{member} is no longer leader: {successor} in term {after.term}"
    if after.leader is not None:
        return f"{after.leader} is leader in term {after.term}" if after.leader != before.leader else ""
    if after.role == "candidate":
        return f"{member} starts an election in term {after.term}" if before.role != "candidate" else ""
    return f"no longer following {before.leader}; waiting for a leader" if before.leader is not None else ""


def describe_membership(entry: Entry) -> str:
    membership = decode_membership(entry.command)
    if membership is None:
        return f"log entry {entry.index} contains a cluster configuration that this raftq version cannot read"
    voters = f"voters are {_names(membership.voters)}"
    if membership.outgoing:
        voters += f"; outgoing voters are {_names(membership.outgoing)}"
    learners = f"; learners are {_names(membership.learners)}" if membership.learners else ""
    return f"committed the cluster configuration in log entry {entry.index}: {voters}{learners}"


def describe_disk_full(is_full: bool, space: DiskSpace) -> str:
    if not is_full:
        return "disk has free space again: this member can store new writes"
    left = (
        "almost no space is left on the volume"
        if space.is_full
        else f"the remaining {max(0, space.free_bytes):,} bytes leave too little room for the next snapshot"
    )
    return f"disk full: {left}; writes may be rejected until you delete keys or free some disk space"


class SlowDisk:
    """Detects when writes to the volume are slow enough to delay Raft elections.

    An election needs two consecutive writes, so a write counts as slow if it takes half the minimum election timeout. A
    single slow write is ignored, because the process may have stalled. The disk counts as slow after two separate slow
    writes within a minute, or when a write has been pending for a second.
    """

    _HANGING_MS: Milliseconds = 1_000.0
    _QUIET_MS: Milliseconds = 60_000.0
    """Milliseconds without a slow write after which the disk no longer counts as slow."""

    def __init__(self, volume: str, minimum_election_timeout: Milliseconds) -> None:
        self.sync_time: Milliseconds = 0.0
        """Duration of the last slow write in milliseconds, or 0 if the disk does not currently count as slow."""
        self._volume = volume
        self._limit = minimum_election_timeout / 2
        self._slow_at: Instant = NEVER
        self._is_reported = False

    def written(self, duration: Milliseconds, now: Instant) -> None:
        """Record that a write reached stable storage after `duration` milliseconds."""
        if duration >= self._limit:
            if self.sync_time or self._limit <= now - self._slow_at < self._QUIET_MS:
                self.sync_time = duration
            self._slow_at = now

    def update(self, write_age: Milliseconds, now: Instant) -> str | None:
        """Check whether the disk counts as slow. If that has changed since the last call, return a log message.

        `write_age` is the age in milliseconds of the oldest write that is not on stable storage yet.
        """
        if write_age >= self._HANGING_MS:
            self.sync_time = write_age
            self._slow_at = now
        elif now - self._slow_at >= self._QUIET_MS:
            self.sync_time = 0.0
        if self._is_reported == bool(self.sync_time):
            return None
        self._is_reported = not self._is_reported
        if not self._is_reported:
            return f"disk is fast again: no write to {self._volume} was slow in the last minute"
        return (
            f"slow disk: a write to {self._volume} has taken {self.sync_time:.0f} ms, which can delay Raft elections "
            "and client writes; check what else uses the disk, or move the volume to a faster disk"
        )


def _names(members: tuple[Member, ...]) -> str:
    return ", ".join(member.name for member in members)
