"""The status of a member, and the leader changes that it has seen."""

from enum import IntEnum, StrEnum
from typing import Final

import msgspec

from raftq_k8s.raft.types import NO_INDEX, NO_TERM, ClusterId, Incarnation, Index, MemberId, Milliseconds, Term

DISK_BUSY_S: Final = 2.0
"""Seconds of waiting for one storage operation after which a member reports the wait, and ranks last as a successor."""
DISK_STALLED_S: Final = 10.0
"""Seconds of waiting after which a disk has stalled. One operation, such as a checkpoint, can need two syncs."""


class RaftRole(IntEnum):
    """The role of a node in the public API. Pre-candidates and learners report `FOLLOWER`."""

    CANDIDATE = 1
    FOLLOWER = 2
    LEADER = 3


class NodeStatus(msgspec.Struct, frozen=True):
    """The status of one node at a single point in time."""

    member: MemberId
    """Name of this member."""
    cluster: ClusterId | None = None
    """ID of this member's cluster. `None` before bootstrap."""
    waiting_for: str | None = None
    """Human-readable reason why this member does not take part in a cluster, ignores its leader, or starts no election
    because of another cluster. An agent also reports here that its cluster leaves the traffic to a recovered one.
    `None` if none of these applies.
    """
    role: RaftRole = RaftRole.FOLLOWER
    """Raft role of this member: 1 for candidate, 2 for follower, 3 for leader."""
    term: Term = NO_TERM
    """Current Raft term of this member."""
    leader: MemberId | None = None
    """Name of the leader. `None` if this member knows no leader."""
    established: bool = False
    """Whether this member is the leader and has committed a log entry in its current term."""
    transferring: bool = False
    """Whether this member is the leader and is transferring its leadership."""
    leader_http: str | None = None
    """HTTP address of the leader, `host:port`. `None` if it is unknown."""
    caught_up: bool = False
    """Whether this member has caught up with a leader's committed log. Once true, the value stays true until the
    process exits.
    """
    leaderless_ms: Milliseconds = 0.0
    """Milliseconds for which this member has known no leader. 0 while it knows a leader."""
    quorum_left_ms: Milliseconds = 0.0
    """Milliseconds until the leader's last contact with a quorum expires. The leader then steps down. 0 if this member
    is not the leader.
    """
    lease_left_ms: Milliseconds = 0.0
    """Milliseconds until the leader lease expires. 0 if this member holds no leader lease."""
    commit_index: Index = NO_INDEX
    """Index of the last log entry that this member knows to be committed."""
    applied_index: Index = NO_INDEX
    """Index of the last log entry that this member has applied to its copy of the data."""
    last_index: Index = NO_INDEX
    """Index of the last log entry, committed or not."""
    voters: tuple[MemberId, ...] = ()
    """Names of the voting members."""
    learners: tuple[MemberId, ...] = ()
    """Non-voting members."""
    connected: tuple[MemberId, ...] = ()
    """Voters to which this member has an open connection."""
    elections: dict[str, int] = msgspec.field(default_factory=dict)
    """Number of this member's election campaigns by outcome: `won`, `lost` or `pre-vote-lost`. A campaign that times
    out is not counted.
    """
    leader_changes: int = 0
    """Number of leader changes that this process has seen. The first leader that it learns of counts as a change."""
    ignored_messages: dict[str, int] = msgspec.field(default_factory=dict)
    """Number of ignored messages and rejected handshakes, by kind. Some kinds are normal, such as `late-vote` after an
    election.
    """
    proposals: dict[str, int] = msgspec.field(default_factory=dict)
    """Number of commands submitted on this member, by outcome: `applied`, `rejected` (had no effect) or `unknown`."""
    base_index: Index = NO_INDEX
    """Index of the last log entry that compaction has removed. This member's log starts with the next entry."""
    snapshot_index: Index = NO_INDEX
    """Index of the last entry that this member's latest snapshot covers."""
    snapshot_bytes: int = 0
    """Size of the latest snapshot, in bytes."""
    snapshot_age_ms: Milliseconds | None = None
    """Milliseconds since this process last took a snapshot. `None` if it has not taken one."""
    log_bytes: int = 0
    """Size, in bytes, of the log entries that were applied since the latest snapshot."""
    incarnation: Incarnation | None = None
    """Random ID of this member's volume. It changes if the volume is replaced or emptied."""
    fenced: str | None = None
    """Why this process is permanently excluded from the cluster: `removed`, `rolled-back`, `diverged` (its document
    differs from the majority's), `stale-process` or `version`. `None` if it is not excluded.
    """
    other_clusters: dict[MemberId, ClusterId] = msgspec.field(default_factory=dict)
    """Peers that belong to another cluster and were seen in the last 60 seconds. Maps each peer's name to the ID of
    its cluster. Normally empty.
    """
    volume_full: bool = False
    """Whether this member's disk counts as full. It also counts as full if the remaining space is needed for a
    snapshot.
    """
    slow_sync_ms: Milliseconds = 0.0
    """Duration of the last slow disk write, in milliseconds. 0 unless the disk is slow enough to delay Raft elections.
    The value returns to 0 after a minute without a slow write. It is at least `disk_wait_ms`, through which
    a probe counts for as long as it is pending.
    """
    disk_wait_ms: Milliseconds = 0.0
    """Milliseconds for which the current storage operation has been waiting for the disk, or for which the disk's
    probes have been failing. 0 below 2 seconds. From 10 seconds, the disk counts as stalled.
    """
    passes_on_log: bool = False
    """Whether this member may not lead, and has won a term only to copy its log to a member that may. It then has a
    quorum, although it reports no leader.
    """
    last_term: Term | None = None
    """Term of the last log entry. Of two logs, the one with the higher `last_term` is newer, and among equals the one
    with the higher `last_index`. `None` before bootstrap.
    """

    @property
    def is_disk_stalled(self) -> bool:
        """Whether this member has waited for its disk for at least 10 seconds."""
        return self.disk_wait_ms >= 1000 * DISK_STALLED_S

    @property
    def is_loading(self) -> bool:
        """Whether this member still loads its document from a snapshot. It cannot become the leader meanwhile."""
        return self.applied_index < self.snapshot_index


class TransferCause(StrEnum):
    """Why a leader transferred its leadership. The values are stored, and appear in the HTTP API."""

    REQUESTED = "requested"
    SHUTDOWN = "shutdown"
    POD_NOT_READY = "pod-not-ready"
    APPLICATION_UNHEALTHY = "application-unhealthy"
    PREFERENCE = "preference"
    DISK_FULL = "disk-full"
    API_UNREACHABLE = "api-unreachable"
    POD_NOT_SELECTED = "pod-not-selected"
    DISK_STALLED = "disk-stalled"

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
    TransferCause.API_UNREACHABLE: "the leader could not reach the Kubernetes API",
    TransferCause.POD_NOT_SELECTED: "the leader's pod no longer matched the selector",
    TransferCause.DISK_STALLED: "the leader's disk had stalled",
}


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
        return _STAY_REASONS[self]


_STAY_REASONS: Final = {
    StayReason.DISABLED: "followPodReadiness is disabled for these pods",
    StayReason.PAUSED: "the cluster is paused",
    StayReason.STARTING: "the agent has only just started",
    StayReason.NO_SUCCESSOR: "no other pod is healthy and able to take over",
    StayReason.BACK_OFF: "leadership was handed over recently, and the back-off delay has not passed yet",
    StayReason.API_UNAVAILABLE: "the Kubernetes API is unavailable",
    StayReason.TRANSFER_FAILED: "the last attempt to transfer leadership failed",
}


class Failover(msgspec.Struct, frozen=True, rename={"from_": "from"}):
    """A change of leader, or a new election of the same leader."""

    at: float
    """Time at which this member learned of the new leader, in seconds since the epoch."""
    from_: MemberId | None
    """Previous leader. `None` if this process has not seen one."""
    to: MemberId
    """New leader."""
    term: Term
    """Term in which the new leader was elected."""
    reason: str
    """Why the leader changed. `first`: this process knew no earlier leader. `transfer`: leadership was transferred.
    `connection-lost`: the connection to the previous leader broke. `silent`: this member stopped receiving messages
    from the previous leader. `quorum-lost`: this member was the leader and lost contact with a quorum. `deposed`: this
    member was the leader and saw a higher term. `unknown`: this member stood still, or in `/v1/cluster`, no responding
    member saw the change, which may have been earlier than `at`.
    """
    duration_ms: Milliseconds
    """Milliseconds from the last contact with the previous leader until the new leader was known. On the previous
    leader itself, the time counts from when it stepped down. If this process knew no previous leader, the time counts
    from the start of the process. If the reason is `unknown`, the value says nothing about the election.
    """
    cause: str | None = None
    """Why leadership was transferred: `requested`, `shutdown`, `pod-not-ready`, `application-unhealthy`, `preference`,
    `disk-full`, `disk-stalled`, `api-unreachable` or `pod-not-selected`. `None` if this was not a transfer. Only the
    previous leader knows the cause, so the value is also `None` unless that member contributed to this history.
    """
    closed_port: int | None = None
    """The application's port that had lost its listener, if that is why the cause is `application-unhealthy`."""

    @property
    def is_timed(self) -> bool:
        """Whether `duration_ms` is the time without a leader."""
        return self.from_ is not None and self.reason != "unknown"
