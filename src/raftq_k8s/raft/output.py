"""What the consensus core asks its driver to do, and the queue of messages that wait for storage.

The driver carries out an `Output` in this order: write, send, apply. It can never send too early: a message that
depends on bytes that are not synced yet (a vote, an acknowledgement) stays in the `Outbox` until `persisted` is called
with the receipt of their write, and leaves with a later output.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from enum import StrEnum
from operator import itemgetter
from typing import NewType, TypeAlias

import msgspec

from raftq_k8s.raft.membership import Identity, Rejection
from raftq_k8s.raft.messages import Entry, Message, SnapshotMetadata
from raftq_k8s.raft.persistence import Receipt, Write
from raftq_k8s.raft.types import Index, Instant, MemberId, Milliseconds, Term


class PeerAccepted(msgspec.Struct, frozen=True, gc=False):
    """The handshake of this process was accepted, and the record of the process is synced."""

    identity: Identity


class PeerRejected(msgspec.Struct, frozen=True, gc=False):
    identity: Identity
    rejection: Rejection


class LoadEntries(msgspec.Struct, frozen=True, gc=False, tag="entries"):
    """Load entries from storage and pass them to `entries_loaded`: from `first` up to `last` at most, as many as fit
    into `max_bytes`, but at least one."""

    first: Index
    last: Index
    max_bytes: int


class LoadChunk(msgspec.Struct, frozen=True, gc=False, tag="chunk"):
    """Load part of this volume's snapshot at `index` and pass it to `snapshot_chunk_loaded`. It is sent to `peer`."""

    peer: MemberId
    index: Index
    offset: int
    max_bytes: int


LoadRequest: TypeAlias = LoadEntries | LoadChunk

ReadContext = NewType("ReadContext", int)
"""Id of a read, which the caller of `Consensus.read` chooses and the answer echoes."""


class ReadFailure(StrEnum):
    """Reason why a read failed. A read changes nothing, so it can always be repeated."""

    NO_LEADER = "no-leader"
    NOT_LEADER = "not-leader"
    """The member that was asked is not the leader, or is overloaded."""
    LEADERSHIP_LOST = "leadership-lost"
    """This node was the leader when the read arrived, and no longer is."""
    UNANSWERED = "unanswered"
    """The leader did not answer within the maximum election timeout."""
    OVERLOADED = "overloaded"
    """Too many reads are pending."""


class ConfirmedRead(msgspec.Struct, frozen=True, gc=False):
    """A read that may be answered once the log is applied up to `index`.

    The state then contains every write that was acknowledged before the read arrived.
    """

    context: ReadContext
    index: Index


class FailedRead(msgspec.Struct, frozen=True, gc=False):
    context: ReadContext
    reason: ReadFailure


class Output(msgspec.Struct, frozen=True):
    receipt: Receipt | None = None
    """Receipt of `write`, if there is a write. Pass it to `persisted` once the write is on stable storage."""
    write: Write | None = None
    messages: tuple[Message, ...] = ()
    committed: tuple[Entry, ...] = ()
    """Entries to apply, in order, each exactly once. A quorum has them on stable storage; this node may not yet."""
    install_snapshot: SnapshotMetadata | None = None
    """This volume's finalized snapshot, if it must replace the state before `committed` is applied."""
    loads: tuple[LoadRequest, ...] = ()
    handshakes: tuple[PeerAccepted | PeerRejected, ...] = ()
    reads: tuple[ConfirmedRead, ...] = ()
    """Confirmed reads. Answer each one from a state that has applied the log up to its index."""
    failed_reads: tuple[FailedRead, ...] = ()


NO_OUTPUT = Output()


class LeadershipState(msgspec.Struct, frozen=True):
    """Who leads, as seen by this node."""

    role: str
    """`follower`, `pre-candidate`, `candidate` or `leader`."""
    term: Term
    leader: MemberId | None
    established: bool
    """Whether this node leads and has committed an entry of its own term. Only then may its pod be labelled."""


class FollowerStatus(msgspec.Struct, frozen=True, gc=False):
    """What the leader knows of another member."""

    match_index: Index
    """Last index up to which the member has the leader's log on stable storage."""
    last_heard_at: Instant
    """Time of the last response or, before the first response, the time when the leader started to track the member."""
    round_trip: Milliseconds | None
    """Time until the first response to the last acknowledged round."""


Outgoing: TypeAlias = Message | PeerAccepted | PeerRejected

MAX_HELD_MESSAGES = 4096
"""Maximum number of messages that wait for a slow disk. Further messages, except accepted handshakes, are dropped. This
is safe, because the protocol repeats lost messages."""


class Outbox:
    """Messages that wait for a write.

    Every message depends on the hard state (term and vote) of its sender; an acknowledgement also depends on the
    entries that it acknowledges. Writes are synced in order, so a receipt covers all earlier ones.
    """

    __slots__ = (
        "_held", "_last_receipt", "_under_way", "_without_receipt", "hard_state_changed", "hard_state_receipt",
        "last_sync_time", "persisted",
    )  # fmt: skip

    def __init__(self) -> None:
        self.hard_state_changed = False
        """Whether the hard state differs from the one in the last write."""
        self.hard_state_receipt = Receipt(0)
        """Receipt of the last write with a hard state."""
        self.persisted = Receipt(0)
        """Last write that is on stable storage."""
        self._last_receipt = Receipt(0)
        self._under_way: deque[tuple[Receipt, Instant]] = deque()
        """Writes that are not synced yet, and when they were issued."""
        self.last_sync_time: Milliseconds = 0.0
        """How long the last synced write took. 0 before the first write."""
        self._without_receipt: list[Outgoing] = []
        """Messages that wait for the next write, or for the last one if there is nothing to write."""
        self._held: deque[tuple[Receipt, Outgoing]] = deque()
        """Waiting messages, each with the receipt of the write that it waits for, ordered by receipt."""

    def may_send_now(self, outgoing: Outgoing, dropped: Callable[[], None]) -> bool:
        """Return whether the current hard state is synced. If it is not, hold the message until it is."""
        if self.hard_state_changed:
            self._without_receipt.append(outgoing)
            return False
        if self.hard_state_receipt > self.persisted:
            self._hold(self.hard_state_receipt, outgoing, dropped)
            return False
        return True

    def add_after_writes(self, outgoing: Outgoing) -> None:
        """Keep a message until everything changed so far is synced."""
        self._without_receipt.append(outgoing)

    def _hold(self, receipt: Receipt, outgoing: Outgoing, dropped: Callable[[], None]) -> None:
        if len(self._held) < MAX_HELD_MESSAGES or isinstance(outgoing, PeerAccepted):
            self._held.insert(bisect_right(self._held, receipt, key=itemgetter(0)), (receipt, outgoing))
        else:
            dropped()

    def next_receipt(self, now: Instant) -> Receipt:
        """Issue the receipt of a new write, which must contain the hard state if that has changed."""
        self._last_receipt = Receipt(self._last_receipt + 1)
        self._under_way.append((self._last_receipt, now))
        if self.hard_state_changed:
            self.hard_state_changed = False
            self.hard_state_receipt = self._last_receipt
        return self._last_receipt

    def assign_receipts(self, dropped: Callable[[], None]) -> list[Outgoing]:
        """Assign the latest receipt to the messages that have none. Call this once all changes are part of a write.

        Return the messages that can be sent immediately because that write is already synced.
        """
        messages, self._without_receipt = self._without_receipt, []
        if self._last_receipt <= self.persisted:
            return messages
        for outgoing in messages:
            self._hold(self._last_receipt, outgoing, dropped)
        return []

    def record_persisted(self, receipt: Receipt, now: Instant) -> None:
        """Record that all writes up to `receipt` are synced. Raises `ValueError` if the receipt was never issued."""
        if receipt > self._last_receipt:
            raise ValueError(f"receipt {receipt} was never issued; the last one is {self._last_receipt}")
        self.persisted = max(self.persisted, receipt)
        if self._under_way and self._under_way[0][0] <= receipt:
            self.last_sync_time = now - self._under_way[0][1]
            while self._under_way and self._under_way[0][0] <= receipt:
                self._under_way.popleft()

    def sync_time(self, now: Instant) -> Milliseconds:
        """Return the sync time of this node's disk in milliseconds, or 0 before the first write.

        This is the duration of the last synced write, or the age of the oldest unsynced write if that is longer.
        """
        return max(self.last_sync_time, self.write_age(now))

    def write_age(self, now: Instant) -> Milliseconds:
        """Return the age in milliseconds of the oldest write that is not synced, or 0 if there is none."""
        return now - self._under_way[0][1] if self._under_way else 0.0

    def take_released(self) -> list[Outgoing]:
        """Remove and return the messages whose writes are synced."""
        released = []
        while self._held and self._held[0][0] <= self.persisted:
            released.append(self._held.popleft()[1])
        return released

    @property
    def has_without_receipt(self) -> bool:
        return bool(self._without_receipt)

    @property
    def waiting(self) -> list[Outgoing]:
        """All waiting messages, in the order in which they will leave."""
        return [*[outgoing for _, outgoing in self._held], *self._without_receipt]

    def retain(self, keep: Callable[[Outgoing], bool]) -> None:
        """Drop waiting messages for which `keep` is false."""
        self._without_receipt = [outgoing for outgoing in self._without_receipt if keep(outgoing)]
        self._held = deque((receipt, outgoing) for receipt, outgoing in self._held if keep(outgoing))
