"""What a node reports about itself: its status for probes, metrics and the label, and sentences for its log."""

from collections.abc import Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import Final

import msgspec

from raftq_k8s.raft.membership import Member, decode_membership
from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import (
    NEVER,
    NO_INDEX,
    NO_TERM,
    ClusterId,
    Incarnation,
    Index,
    Instant,
    MemberId,
    Milliseconds,
    Term,
)
from raftq_k8s.renamed import keep_earlier_names
from raftq_k8s.storage.volume import DiskSpace


class RaftRole(IntEnum):
    """The contract's roles. Pre-candidates and learners report `FOLLOWER`."""

    CANDIDATE = 1
    FOLLOWER = 2
    LEADER = 3


_ROLES = {
    "follower": RaftRole.FOLLOWER,
    "pre-candidate": RaftRole.FOLLOWER,
    "candidate": RaftRole.CANDIDATE,
    "leader": RaftRole.LEADER,
}


def role_of(leadership: LeadershipState) -> RaftRole:
    return _ROLES[leadership.role]


NO_LEADERSHIP = LeadershipState("follower", NO_TERM, None, established=False)
"""Leadership state of a node that takes no part yet."""


class NodeStatus(msgspec.Struct, frozen=True):
    """A consistent reading of one node."""

    member: MemberId
    cluster: ClusterId | None = None
    """Id of its cluster. `None` before bootstrap."""
    waiting_for: str | None = None
    """Why this node takes no part in a cluster, as a sentence. `None` while it does."""
    role: RaftRole = RaftRole.FOLLOWER
    """1 candidate, 2 follower, 3 leader."""
    term: Term = NO_TERM
    leader: MemberId | None = None
    """As far as this node knows."""
    established: bool = False
    """This node leads, and an entry of its own term is committed."""
    transferring: bool = False
    """This leader is transferring its leadership."""
    leader_http: str | None = None
    """HTTP address of the leader, `host:port`. `None` if it is unknown."""
    caught_up: bool = False
    """Whether this node, at some time since its start, had applied everything that a leader called committed."""
    leaderless_ms: Milliseconds = 0.0
    """Time since a leader was known. 0 while one is."""
    quorum_left_ms: Milliseconds = 0.0
    """Time until this leader steps down unless it hears a quorum again. 0 if it does not lead."""
    lease_left_ms: Milliseconds = 0.0
    """Rest of the leader lease."""
    commit_index: Index = NO_INDEX
    applied_index: Index = NO_INDEX
    last_index: Index = NO_INDEX
    """Last log entry, committed or not."""
    voters: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()
    """Non-voting members."""
    connected: tuple[MemberId, ...] = ()
    """Voters with an open connection."""
    elections: dict[str, int] = msgspec.field(default_factory=dict)
    """This node's election campaigns by outcome: `won`, `lost`, `pre-vote-lost`."""
    leader_changes: int = 0
    """Changes of leader that this node saw."""
    ignored_messages: dict[str, int] = msgspec.field(default_factory=dict)
    """Messages and handshakes that a rule rejected, by kind. Some are normal: `late-vote` after each election."""
    proposals: dict[str, int] = msgspec.field(default_factory=dict)
    """Commands of this node's own callers by outcome: `applied`, `rejected` (not done), `unknown`."""
    base_index: Index = NO_INDEX
    """The log starts after this index."""
    snapshot_index: Index = NO_INDEX
    """Last entry that this node's snapshot covers."""
    snapshot_bytes: int = 0
    """Size of that snapshot."""
    snapshot_age_ms: Milliseconds | None = None
    """Time since it was written. `None` if this process has not written it."""
    log_bytes: int = 0
    """Size of the log entries that were applied since then."""
    incarnation: Incarnation | None = None
    """Of this node's volume."""
    fenced: str | None = None
    """Why this process no longer takes part: `removed`, `rolled-back`, `stale-process` or `version`. `None` while it
    does."""
    other_clusters: dict[MemberId, ClusterId] = msgspec.field(default_factory=dict)
    """Peers that belong to another cluster, and which. Two clusters on one set of peers serve different data."""
    volume_full: bool = False
    """The disk is full: the volume runs on its reserve, or has no space for the next snapshot."""
    slow_sync_ms: Milliseconds = 0.0
    """Duration of the volume's last write that was slow enough to delay elections. 0 if there was none within a
    minute."""


UNSTARTED = NodeStatus(MemberId(""), waiting_for="waiting for serviceStarted to be dispatched")


class MemberStatus(msgspec.Struct, frozen=True):
    """One member, as this node sees it. What only a leader knows is `None` on other nodes, and for the leader
    itself."""

    name: MemberId
    incarnation: Incarnation
    kind: str
    """`voter` or `learner`."""
    connected: bool
    """Whether a connection is open. Always true for this node."""
    match_index: Index | None
    """The member has the leader's log up to here on stable storage."""
    lag: int | None
    """Number of entries of the leader's log that the member lacks."""
    rtt_ms: Milliseconds | None
    """Round-trip time of the latest acknowledged heartbeat."""
    last_seen_ms: Milliseconds | None
    """Time since the last response. Before the first one: since the leader started to track the member."""
    http_address: str | None
    """`host:port`, if known."""
    volume_full: bool = False
    """The member said that its disk is full."""


MAX_FAILOVERS: Final = 50
"""Number of failovers that a process remembers."""


class TransferCause(StrEnum):
    """Why a leader transferred its leadership. The values are stored, and appear in the HTTP API."""

    REQUESTED = "requested"
    SHUTDOWN = "shutdown"
    POD_NOT_READY = "pod-not-ready"
    APPLICATION_UNHEALTHY = "application-unhealthy"
    PREFERENCE = "preference"
    DISK_FULL = "disk-full"

    @property
    def description(self) -> str:
        return _CAUSES[self]


_CAUSES: Final = {
    TransferCause.REQUESTED: "a client requested it",
    TransferCause.SHUTDOWN: "the leader shut down",
    TransferCause.POD_NOT_READY: "the leader's pod was not ready",
    TransferCause.APPLICATION_UNHEALTHY: "the leader's application was unhealthy",
    TransferCause.PREFERENCE: "another member is preferred",
    TransferCause.DISK_FULL: "the leader's disk was full",
}


class Failover(msgspec.Struct, frozen=True, rename={"from_": "from"}):
    """A change of leader."""

    at: float
    """When the new leader was known: seconds since the epoch."""
    from_: MemberId | None
    """Previous leader. `None` if this process has not seen one."""
    to: MemberId
    term: Term
    reason: str
    """`first`: there was no leader before. `transfer`: leadership was transferred. `connection-lost` or `silent`: how
    the previous leader failed. `quorum-lost` or `deposed`: the previous leader was this node, and it heard no quorum,
    or a higher term."""
    duration_ms: Milliseconds
    """Time without a known leader. For the first leader: since the start of this process."""
    cause: str | None = None
    """Why leadership was transferred: `requested`, `shutdown`, `pod-not-ready`, `application-unhealthy`, `preference`
    or `disk-full`. Only the previous leader records it, so it is `None` if that member was not asked."""


def merge_failovers(histories: Mapping[MemberId, Sequence[Failover]]) -> tuple[Failover, ...]:
    """The latest failovers that any member remembers, oldest first. `histories`: by the member that saw them.

    A term has one leader, but two members may describe its election differently. Those that started later do not know
    the previous leader. Of the others, the new leader itself knows best, and then who has known it for longest. Only
    the previous leader knows the cause of a transfer.
    """
    causes = {failover.term: failover.cause for each in histories.values() for failover in each if failover.cause}
    best: dict[Term, tuple[tuple[bool, bool, float], Failover]] = {}
    for member, failovers in histories.items():
        for failover in failovers:
            knowledge = (failover.from_ is not None, failover.to == member, -failover.at)
            if failover.term not in best or knowledge > best[failover.term][0]:
                best[failover.term] = knowledge, failover
    terms = sorted(best)[-MAX_FAILOVERS:]
    return tuple(msgspec.structs.replace(best[term][1], cause=causes.get(term)) for term in terms)


MAX_TIME_LEFT: Milliseconds = 3_600_000.0
"""Reported for a period without end (a single voter needs no other to keep leading), because JSON has no infinity."""


def time_left(until: Instant | None, now: Instant) -> Milliseconds:
    return 0.0 if until is None else min(max(0.0, until - now), MAX_TIME_LEFT)


def describe_leadership_change(member: MemberId, before: LeadershipState, after: LeadershipState) -> str:
    """Empty if the change is not worth a log line."""
    if after.role == "leader":
        if before.role != "leader":
            return f"{member} is elected leader in term {after.term}"
        return f"{member} committed the first entry of term {after.term}" if after.established else ""
    if before.role == "leader":
        successor = f"{after.leader} is the leader" if after.leader is not None else "no leader is known"
        return f"{member} is no longer leader: {successor} in term {after.term}"
    if after.leader is not None:
        return f"{after.leader} is leader in term {after.term}" if after.leader != before.leader else ""
    if after.role == "candidate":
        return f"{member} starts an election in term {after.term}" if before.role != "candidate" else ""
    return f"lost contact with the leader {before.leader}" if before.leader is not None else ""


def describe_membership(entry: Entry) -> str:
    """`entry`: a committed configuration."""
    membership = decode_membership(entry.command)
    if membership is None:
        return f"entry {entry.index} holds a configuration that this release cannot read"
    voters = f"voters are {_names(membership.voters)}"
    if membership.outgoing:
        voters += f", and until the change ends also {_names(membership.outgoing)}"
    learners = f"; learners are {_names(membership.learners)}" if membership.learners else ""
    return f"configuration of entry {entry.index} committed: {voters}{learners}"


def describe_disk_full(is_full: bool, space: DiskSpace) -> str:
    if not is_full:
        return "disk has free space again: accepting writes"
    left = "only the reserve is left" if space.is_full else f"a snapshot needs the last {space.free_bytes:,} bytes"
    return f"disk full: rejecting writes, because {left}; delete keys, or free some space"


class SlowDisk:
    """Finds out whether the volume is so slow that elections take longer.

    An election takes two writes in a row, so each may take half the minimum election timeout. A single slow write may
    be due to a stalled process; two of them, or one that hangs, are due to the disk.
    """

    _HANGING_MS: Milliseconds = 1_000.0
    _QUIET_MS: Milliseconds = 60_000.0
    """The disk is fast again after this time without a slow write."""

    def __init__(self, volume: str, minimum_election_timeout: Milliseconds) -> None:
        self.sync_time: Milliseconds = 0.0
        """Duration of the last slow write while the disk is slow, otherwise 0."""
        self._volume = volume
        self._limit = minimum_election_timeout / 2
        self._slow_at: Instant = NEVER
        self._is_reported = False

    def written(self, duration: Milliseconds, now: Instant) -> None:
        """A write was synced."""
        if duration >= self._limit:
            if self.sync_time or self._limit <= now - self._slow_at < self._QUIET_MS:
                self.sync_time = duration
            self._slow_at = now

    def update(self, write_age: Milliseconds, now: Instant) -> str | None:
        """`write_age`: age of the oldest write that is not synced. Returns a log message if the disk has become slow or
        fast."""
        if write_age >= self._HANGING_MS:
            self.sync_time, self._slow_at = write_age, now
        elif now - self._slow_at >= self._QUIET_MS:
            self.sync_time = 0.0
        if self._is_reported == bool(self.sync_time):
            return None
        self._is_reported = not self._is_reported
        if not self._is_reported:
            return f"disk fast again: no write to {self._volume} was slow for a minute"
        return (
            f"slow disk: a write to {self._volume} takes {self.sync_time:.0f} ms, which delays elections and "
            "clients' writes; find out what else uses the disk, or move the volume to a faster one"
        )


def _names(members: tuple[Member, ...]) -> str:
    return ", ".join(member.name for member in members)


keep_earlier_names(
    __name__, {"Failover.after": "to", "Failover.before": "from_", "MemberStatus.heard_ms": "last_seen_ms"}
)
