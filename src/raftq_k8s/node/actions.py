"""What the driver asks its caller to do, and how the caller reports the results."""

from typing import NewType, TypeAlias

import msgspec

from raftq_k8s.node.transport import PeerMessage, ProposalOutcome, ProposalRejected
from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.output import LeadershipState, LoadChunk, LoadEntries, PeerAccepted, PeerRejected
from raftq_k8s.raft.persistence import Receipt, Write
from raftq_k8s.raft.types import Index, MemberId

Token = NewType("Token", int)
"""Identifier of a pending call in this process: a command, a read, a membership change or a leadership transfer."""

ReadOutcome: TypeAlias = Index | ProposalRejected
"""The applied index at which the read may be answered, or a rejection if no leader confirmed the read."""

TransferOutcome: TypeAlias = MemberId | None
"""The new leader, or `None` if this node is still or again the leader, or no new leader was known in time."""


class BootstrapReceipt(msgspec.Struct, frozen=True, tag="bootstrap"):
    """Receipt for writing the bootstrap record, which is the only write before bootstrap."""


class SnapshotReceipt(msgspec.Struct, frozen=True, gc=False, tag="own-snapshot"):
    """Receipt of a write that belongs to a snapshot of this node's own state."""

    number: int


WriteReceipt: TypeAlias = Receipt | BootstrapReceipt | SnapshotReceipt


class LoadStateChunk(msgspec.Struct, frozen=True, gc=False, tag="own-snapshot"):
    """Load part of this volume's snapshot at `index`, to restore this node's state."""

    index: Index
    offset: int
    max_bytes: int


VolumeRead: TypeAlias = LoadEntries | LoadChunk | LoadStateChunk

VolumeData: TypeAlias = tuple[Entry, ...] | bytes | None
"""Result of a load: entries for `LoadEntries`, otherwise snapshot bytes, or `None` if that snapshot was replaced."""


class Actions(msgspec.Struct):
    """Work that the driver asks its caller to carry out.

    Writes must be started in the given order, and before the loads. Everything else may be done in any order.
    """

    writes: list[tuple[WriteReceipt, Write]] = msgspec.field(default_factory=list)
    """Writes to the volume. Call `Driver.persisted` with the receipt once a write is on stable storage. If a write
    fails, stop the node.
    """
    loads: list[VolumeRead] = msgspec.field(default_factory=list)
    """Reads from the volume. Call `Driver.loaded` with each result. If a load fails, stop the node."""
    hello_changed: bool = False
    messages: dict[MemberId, list[PeerMessage]] = msgspec.field(default_factory=dict)
    handshakes: tuple[PeerAccepted | PeerRejected, ...] = ()
    resolved: list[tuple[Token, ProposalOutcome]] = msgspec.field(default_factory=list)
    reads: list[tuple[Token, ReadOutcome]] = msgspec.field(default_factory=list)
    transfers: list[tuple[Token, TransferOutcome]] = msgspec.field(default_factory=list)
    leadership: LeadershipState | None = None
    """The new leadership state, or `None` if it has not changed."""
    log_messages: list[str] = msgspec.field(default_factory=list)
    unfinished: bool = False
    """Whether the driver stopped early and has more to do."""

    @property
    def call_again(self) -> bool:
        """Whether to call `next_actions` again immediately, because these actions may lead to further ones.

        Messages, outcomes and the core's writes lead to no further actions until the next event.
        """
        return bool(
            self.unfinished
            or self.leadership
            or self.handshakes
            or self.loads
            or self.transfers
            or any(isinstance(receipt, SnapshotReceipt) for receipt, _ in self.writes)
        )

    def __bool__(self) -> bool:
        return bool(
            self.writes
            or self.loads
            or self.hello_changed
            or self.messages
            or self.handshakes
            or self.resolved
            or self.reads
            or self.transfers
            or self.leadership
            or self.log_messages
        )
