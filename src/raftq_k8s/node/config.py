"""Configuration of a node: the public `RaftqOptions`, and the Raft settings and size limits derived from them."""

from copy import replace
from typing import Annotated, Protocol

import msgspec

from raftq_k8s.node import arguments
from raftq_k8s.node.events.bus import RaftNode
from raftq_k8s.node.snapshots import DEFAULT_SNAPSHOT_BOUNDS, SnapshotBounds
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.persistence import Restored
from raftq_k8s.raft.types import BootId, ClusterId, Milliseconds
from raftq_k8s.storage.persist_agent import RaftPersistentData

_ENVELOPE_BYTES = 1024
"""Bytes reserved in each peer message for metadata, such as the sender, the term and log indexes.

This is enough for member names of up to 120 characters.
"""

_MIN_MESSAGE_BYTES = 4096

_DURATION = Annotated[int, msgspec.Meta(le=1 << 53)] | Annotated[float, msgspec.Meta(le=1 << 53)]
"""A number of milliseconds. The limit excludes infinity and NaN, and `RaftConfig` checks the lower bounds."""
_NUMERIC_OPTIONS = {
    "heartbeat": (_DURATION, "a number of milliseconds"),
    "minimum_election_time": (_DURATION, "a number of milliseconds"),
    "maximum_election_time": (_DURATION, "a number of milliseconds"),
    "replace_dead_after": (Annotated[float, msgspec.Meta(ge=0)] | None, "a number of milliseconds, or None"),
}

_PERSIST_AGENT_SNAPSHOT_BOUNDS = SnapshotBounds(after_bytes=1 << 16, after_entries=256)
_PERSIST_AGENT_KEPT_ENTRIES = 64
"""Number of log entries that compaction keeps although a snapshot covers them.

The number is small because every `persist` call writes all remaining entries.
"""


class PersistAgent(Protocol):
    """Storage provided by the application: it persists and restores the whole state of a node."""

    async def persist(self, node: RaftNode, data: RaftPersistentData) -> None:
        """Write the node's state (`data`) to stable storage atomically. Raise an exception if the write fails.

        The node sends nothing that depends on this state until the call returns.
        """

    async def restore(self, node: RaftNode) -> RaftPersistentData | None:
        """Return the most recently persisted state, unchanged.

        Return `None` only on the first start. If the state exists but cannot be read, raise an exception.
        """


class RaftqOptions(msgspec.Struct, frozen=True):
    """Options of a `Raftq` node. All times are in milliseconds."""

    heartbeat: Milliseconds = 100
    """Interval between the leader's heartbeats. A quarter of `minimum_election_time` is used if that is shorter."""
    minimum_election_time: Milliseconds = 200
    """Lower bound of the random election timeout."""
    maximum_election_time: Milliseconds = 800
    """Upper bound of the random election timeout."""
    persist_agent: PersistAgent | None = None
    """Storage to use for this node's state instead of a volume. Suitable for documents of up to a few hundred
    kilobytes.
    """
    bootstrap: bool = False
    """Whether this node creates the cluster. Set it on exactly one node.

    The initial members are this node and all nodes that `ackNode` announced before `serviceStarted`. The option is
    ignored if this node already belongs to a cluster. Turn it off before you restart this node with empty storage,
    because the node could otherwise create a second cluster.
    """
    max_voters: int = 5
    """Number of voters up to which the leader promotes new members. Further members remain learners (non-voting).

    All initial members are voters, even if they exceed this number. Use the same value on every node.
    """
    replace_dead_after: Milliseconds | None = None
    """Milliseconds for which a voter must be unresponsive before a learner replaces it. `None` disables this."""
    lease_reads: bool = False
    """Whether `lease_read` may use the leader lease. A leader that holds the lease answers without contacting a quorum.

    The drawback is slower failover: a crashed leader is replaced only after an election timeout. The leader gets a
    lease only if the option is enabled on the leader itself and on a quorum of the voters, so set it on all nodes.
    """
    max_message_bytes: int = 65536
    """Size limit in bytes for the messages that a node without a `transport` emits as events.

    With any transport, a command that would not fit into a message of this size is rejected with `TooLarge`.
    """

    def __post_init__(self) -> None:
        for name, (kind, expected) in _NUMERIC_OPTIONS.items():
            msgspec.structs.force_setattr(self, name, arguments.convert(name, getattr(self, name), kind, expected))
        for name in ("max_voters", "max_message_bytes"):
            msgspec.structs.force_setattr(self, name, arguments.limit(name, getattr(self, name)))
        for name in ("bootstrap", "lease_reads"):
            msgspec.structs.force_setattr(self, name, arguments.flag(getattr(self, name)))
        arguments.require_methods("persist_agent", self.persist_agent, "persist", "restore")
        if self.max_message_bytes < _MIN_MESSAGE_BYTES:
            raise ValueError(f"max_message_bytes must be at least {_MIN_MESSAGE_BYTES}, not {self.max_message_bytes}")


class NodeConfig(msgspec.Struct, frozen=True):
    """The settings and the restored state from which a node's `Driver` is created. Trace files include a copy."""

    restored: Restored
    boot: BootId
    bootstrap_rule: BootstrapRule
    new_cluster: ClusterId
    """ID to give the new cluster if this node is the one that creates it."""
    raft: RaftConfig
    seed: int
    http_address: str
    max_command_bytes: int
    session_clock_interval: Milliseconds = 5_000.0
    """Milliseconds between the leader's updates of the session clock (see `SessionClock`)."""
    snapshots: SnapshotBounds = DEFAULT_SNAPSHOT_BOUNDS
    volume: str = "the volume"
    """Location of the volume, for log messages."""
    resign_if_disk_full: bool = True


class TransportLimits(msgspec.Struct, frozen=True):
    raft: RaftConfig
    max_command_bytes: int


def stream_limits(options: RaftqOptions) -> TransportLimits:
    """Return the Raft settings and the maximum command size for an ordered binary transport, such as WebSocket.

    Such a transport allows many `AppendEntries` messages in flight.
    """
    return TransportLimits(_raft_config(options), options.max_message_bytes - _ENVELOPE_BYTES)


def event_bus_limits(options: RaftqOptions) -> TransportLimits:
    """Return the Raft settings and the maximum command size for the event bus transport, which sends JSON events.

    The event bus may reorder messages, so only one `AppendEntries` message may be in flight.

    A single command may fill 75% of a message, because base64 makes it 33% longer. A batch of commands may fill 25%,
    because small commands consist mainly of JSON overhead. A snapshot chunk may fill 50%, because it is sent together
    with the cluster configuration.
    """
    available = options.max_message_bytes - _ENVELOPE_BYTES
    raft = replace(
        _raft_config(options), max_append_bytes=available // 4, max_inflight=1, max_chunk_bytes=available // 2
    )
    return TransportLimits(raft, available // 4 * 3)


def default_snapshot_bounds(options: RaftqOptions) -> SnapshotBounds:
    return DEFAULT_SNAPSHOT_BOUNDS if options.persist_agent is None else _PERSIST_AGENT_SNAPSHOT_BOUNDS


def _raft_config(options: RaftqOptions) -> RaftConfig:
    defaults = RaftConfig()
    return RaftConfig(
        heartbeat=options.heartbeat,
        minimum_election_timeout=options.minimum_election_time,
        maximum_election_timeout=options.maximum_election_time,
        entries_kept_behind_snapshot=(
            defaults.entries_kept_behind_snapshot if options.persist_agent is None else _PERSIST_AGENT_KEPT_ENTRIES
        ),
        max_voters=options.max_voters,
        replace_dead_after=options.replace_dead_after,
        lease_reads=options.lease_reads,
    )
