"""Snapshots of this node's own state: when to take one, how it is written to the volume, and how it is restored.

**Taking.** Without snapshots the log fills the volume, and a restart applies all of it. So once enough was applied
since the last snapshot, the state is frozen and written in chunks, each after the previous one is on stable storage.
Log writes are interleaved with the chunks, so the node does not stall. "Enough" is a number of bytes or entries, and at
least the size of the last snapshot, so that a large state is not written again and again for a short log. If the log
grows fast, several chunks are written in one step, so that the snapshot is complete before the log is much longer.

The volume assembles one snapshot at a time. If a leader sends its own snapshot, the one in progress is cancelled,
unless its finalizing write was already passed to the volume.

**Disk space.** A snapshot needs as much space as the state, in addition to the previous snapshot and the log. A
snapshot is neither started nor accepted from a leader unless it fits into the volume's free space. If something else
uses that space in the meantime, the snapshot is abandoned and the log is kept.

Only a new snapshot makes data on the volume obsolete, so clients must not use up the space that it needs. Before they
do, the disk counts as full and the leader rejects their writes. Deleting keys resolves this, because it makes the next
snapshot smaller. A snapshot is also due as soon as it would free enough space, and that threshold is lower while space
is scarce.

**Restoring.** At a start, and after a leader's snapshot was installed, the state is read from the volume in chunks and
replaces the old one in one step. Committed entries and reads wait meanwhile.
"""

from collections.abc import Iterator
from zlib import crc32

import msgspec

from raftq_k8s.node.actions import Actions, LoadStateChunk, SnapshotReceipt, VolumeData
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.log import encoded_size
from raftq_k8s.raft.membership import Membership
from raftq_k8s.raft.messages import Entry, SnapshotMetadata
from raftq_k8s.raft.persistence import ReceivedChunk, Write
from raftq_k8s.raft.types import NO_INDEX, Index, Instant, Term
from raftq_k8s.state.machine import SnapshotRestore, StateMachine
from raftq_k8s.storage.volume import DiskSpace

OVERDUE_FACTOR = 4
"""Multiple of its bound to which the log may grow while the last snapshot is being sent to a peer. The next snapshot is
postponed until then, because it would restart the transfer.
"""


PACE = 2
"""Bytes of a snapshot that are written for each byte by which the log grows meanwhile."""

MAX_STEP_BYTES = 1 << 22
"""Maximum total size of the chunks that are written in one step."""


class SnapshotBounds(msgspec.Struct, frozen=True):
    """Size and number of applied entries after which a snapshot is due, whichever is reached first, and chunk size."""

    after_bytes: int = 16 << 20
    after_entries: int = 1 << 18
    chunk_bytes: int = 1 << 16

    def __post_init__(self) -> None:
        if min(self.after_bytes, self.after_entries, self.chunk_bytes) < 1:
            raise ValueError("the snapshot bounds after_bytes, after_entries and chunk_bytes must be at least 1")


DEFAULT_SNAPSHOT_BOUNDS = SnapshotBounds()


class _SnapshotWriter:
    """Turns a frozen state into writes: its chunks, then the one that finalizes the snapshot."""

    def __init__(
        self, index: Index, term: Term, membership: Membership, chunks: Iterator[bytes], expected_bytes: int
    ) -> None:
        self._index = index
        self._term = term
        self._membership = membership
        self._chunks = chunks
        self.size = 0
        """Bytes returned so far."""
        self._checksum = 0
        self._expected_bytes = expected_bytes
        self.metadata: SnapshotMetadata | None = None
        """Metadata of the snapshot, set once the finalizing write has been returned."""

    @property
    def bytes_left(self) -> int:
        """Estimated size of the chunks that were not returned yet."""
        return 0 if self.metadata is not None else max(0, self._expected_bytes - self.size)

    def next_write(self) -> Write:
        data = next(self._chunks, None)
        if data is None:
            self.metadata = SnapshotMetadata(self._index, self._term, self._membership, self.size, self._checksum)
            return Write(finalized_snapshot=self.metadata)
        chunk = ReceivedChunk(self._index, self.size, data)
        self.size, self._checksum = self.size + len(data), crc32(data, self._checksum)
        return Write(received_chunk=chunk)


class _StateRestore:
    def __init__(self, metadata: SnapshotMetadata, state: SnapshotRestore) -> None:
        self.metadata = metadata
        self.state = state
        self.size = 0
        """Bytes read so far."""
        self.is_loading = False


class SnapshotManager:
    def __init__(self, state: StateMachine, bounds: SnapshotBounds) -> None:
        self._state = state
        self._bounds = bounds
        self._last: SnapshotMetadata | None = None
        """Latest complete snapshot."""
        self._entries_since = 0
        """Entries applied since the latest complete snapshot."""
        self._bytes_since = 0
        self._paced_bytes = 0
        """`_bytes_since` when the latest chunks were written."""
        self._covered = (0, 0)
        """The part of `_entries_since` and `_bytes_since` that the snapshot in progress covers."""
        self._writer: _SnapshotWriter | None = None
        self._last_receipt = SnapshotReceipt(0)
        self._is_writing = False
        """Whether the write of `_last_receipt` is in progress."""
        self._restore: _StateRestore | None = None
        self.disk_space = DiskSpace()
        self._refused_bytes = 0
        """Remaining size of a leader's snapshot that did not fit on the disk, or 0 if there is none."""
        self._frees_enough = False
        """Whether a new snapshot would free enough space to be worth writing, for example after keys were deleted."""
        self._frees_scarce_space = False
        """Whether `_frees_enough` holds and disk space is scarce."""
        self._has_earlier_tags = False
        """Whether the last snapshot uses the tags of volume format 1. Such a snapshot is replaced soon, because the
        0.1.0 release with volume format 2 cannot read it after a rollback.
        """
        self.is_disk_full = False
        """Whether there is no space for the writes of clients."""

    @property
    def index(self) -> Index:
        """Last entry that the latest complete snapshot covers."""
        return self._last.index if self._last is not None else NO_INDEX

    @property
    def size_bytes(self) -> int:
        """Size of the latest complete snapshot."""
        return self._last.size if self._last is not None else 0

    @property
    def log_bytes(self) -> int:
        """Size of the log entries that were applied since the latest complete snapshot."""
        return self._bytes_since

    def applied(self, entries: tuple[Entry, ...]) -> None:
        self._refused_bytes = 0  # the leader is sending entries again, not a snapshot
        self._entries_since += len(entries)
        self._bytes_since += encoded_size(entries)
        self._assess_space()

    def update(self, consensus: Consensus, index: Index, term: Term, actions: Actions, now: Instant) -> str | None:
        """Start or continue a snapshot or a restore. The state has applied the log up to `index`, an entry of `term`.

        Returns a log message if the snapshot was abandoned for lack of space.
        """
        if self.is_due() and self._is_allowed(consensus, index, now):
            self.start(index, term, consensus.state.membership_at(index))
        given_up = self.give_up_without_space()
        actions.writes.extend([given_up] if given_up is not None else self.next_writes())
        if load := self.next_load():
            actions.loads.append(load)
        if given_up is None:
            return None
        return (
            f"snapshot abandoned because it does not fit into the {self.disk_space.free_bytes:,} bytes of free disk "
            "space; the Raft log is not compacted"
        )

    def _is_allowed(self, consensus: Consensus, index: Index, now: Instant) -> bool:
        """Return whether a snapshot may start now.

        It may not while a leader's snapshot is arriving or is about to replace this state. While the last snapshot is
        being sent to a peer, a new one may start only if it is overdue.
        """
        last = consensus.state.snapshot
        if consensus.is_receiving_snapshot or (last is not None and last.index >= index):
            return False
        return self.is_overdue() or not consensus.is_sending_snapshot(now)

    def is_due(self) -> bool:
        return (
            self._writer is None
            and self._restore is None
            and (self._has_reached(1) or self._frees_enough or self._has_earlier_tags)
            and self._state.snapshot_bytes * 9 // 8 <= self.disk_space.free_bytes  # the log grows meanwhile
        )

    def is_overdue(self) -> bool:
        """Return whether a snapshot is urgent enough to start even while a peer is receiving the last one."""
        return self._has_reached(OVERDUE_FACTOR) or self._frees_scarce_space

    def _has_reached(self, times: int) -> bool:
        entries, size, bounds = self._entries_since, self._bytes_since, self._bounds
        if entries < times * bounds.after_entries and size < times * bounds.after_bytes:
            return False
        return self._last is None or size >= times * self._last.size

    def start(self, index: Index, term: Term, membership: Membership) -> None:
        """Start a snapshot of the current state, which has applied the log up to `index`."""
        chunks = self._state.freeze().chunks(self._bounds.chunk_bytes)
        self._writer = _SnapshotWriter(index, term, membership, chunks, self._state.snapshot_bytes)
        self._covered = self._entries_since, self._bytes_since
        self._paced_bytes = self._bytes_since

    def next_writes(self) -> list[tuple[SnapshotReceipt, Write]]:
        """Return the next writes of the snapshot, or none until the previous ones are on stable storage.

        `persisted` acts only on the receipt of the last write.
        """
        writer = self._writer
        if writer is None or self._is_writing:
            return []
        step_bytes = min(PACE * (self._bytes_since - self._paced_bytes), MAX_STEP_BYTES)
        self._paced_bytes = self._bytes_since
        until = writer.size + step_bytes
        writes = [(self._next_receipt(), writer.next_write())]
        while writer.metadata is None and writer.size < until:
            writes.append((self._next_receipt(), writer.next_write()))
        return writes

    def _next_receipt(self) -> SnapshotReceipt:
        self._is_writing = True
        self._last_receipt = SnapshotReceipt(self._last_receipt.number + 1)
        return self._last_receipt

    def persisted(self, receipt: SnapshotReceipt) -> SnapshotMetadata | None:
        """Record a completed write. Return the snapshot's metadata once the whole snapshot is on stable storage."""
        if receipt != self._last_receipt:
            return None  # not the last write of a step, or part of a cancelled snapshot
        self._is_writing = False
        if self._writer is None or self._writer.metadata is None:
            return None
        self._last, self._writer, self._has_earlier_tags = self._writer.metadata, None, False
        self._entries_since -= self._covered[0]
        self._bytes_since -= self._covered[1]
        self._assess_space()
        return self._last

    def cancel(self) -> None:
        """Cancel the snapshot in progress, unless it is being finalized, because a leader's snapshot is arriving."""
        if self._writer is not None and self._writer.metadata is None:
            self._writer = None
            self._is_writing = False

    # ------------------------------------------------------------------------------------------------------- disk space

    def give_up_without_space(self) -> tuple[SnapshotReceipt, Write] | None:
        """Cancel the snapshot in progress if the rest no longer fits, and return a write that deletes its chunks."""
        if self._writer is None or self._writer.bytes_left <= self.disk_space.free_bytes:
            return None
        self._writer = None
        # The first chunk of a snapshot replaces an unfinished one.
        return self._next_receipt(), Write(received_chunk=ReceivedChunk(self.index, 0, b""))

    def accepts(self, metadata: SnapshotMetadata, received_bytes: int) -> bool:
        """Return whether the rest of a leader's snapshot fits on the disk. If it does not, the disk counts as full."""
        fits = metadata.size - received_bytes <= self.disk_space.free_bytes
        self._refused_bytes = 0 if fits else metadata.size - received_bytes
        self._assess_space()
        return fits

    def space_changed(self, space: DiskSpace) -> None:
        self.disk_space = space
        self._assess_space()

    def _assess_space(self) -> None:
        """Recompute whether the disk counts as full, and whether a snapshot would free enough space.

        Call this after every change to the state, the last snapshot or the disk space.
        """
        size, after_bytes, space = self._state.snapshot_bytes, self._bounds.after_bytes, self.disk_space
        obsolete = self._bytes_since + self.size_bytes  # bytes that the next snapshot makes obsolete
        left = space.limit_bytes - obsolete - size  # bytes left while both snapshots and the log exist
        is_scarce = space.is_full or left < size // 2 + after_bytes // 4
        least_freed = max(size // 4, after_bytes // 256) if is_scarce else max(size, after_bytes)
        self._frees_enough = obsolete - size >= least_freed
        self._frees_scarce_space = is_scarce and self._frees_enough
        spare = size * 3 // 8 if self.is_disk_full else size // 4  # hysteresis, so that it does not flap
        self.is_disk_full = space.is_full or left < spare or self._refused_bytes > space.free_bytes

    # -------------------------------------------------------------------------------------------------------- restoring

    def restore(self, metadata: SnapshotMetadata) -> None:
        """Start replacing the state with the volume's snapshot, which `metadata` describes."""
        self._last = metadata
        self._entries_since = self._bytes_since = 0
        self._restore = _StateRestore(metadata, self._state.start_restore())

    def next_load(self) -> LoadStateChunk | None:
        restore = self._restore
        if restore is None or restore.is_loading:
            return None
        restore.is_loading = True
        return LoadStateChunk(restore.metadata.index, restore.size, self._bounds.chunk_bytes)

    def loaded(self, load: LoadStateChunk, data: VolumeData) -> SnapshotMetadata | None:
        """Process a loaded chunk, and return the metadata once the state is replaced. Raises `SnapshotDamaged`."""
        restore = self._restore
        if restore is None or (load.index, load.offset) != (restore.metadata.index, restore.size):
            return None
        if not isinstance(data, bytes):
            return None  # the volume has a later snapshot, which will be restored next
        restore.is_loading = False
        restore.size += len(data)
        restore.state.feed(data)
        if restore.size < restore.metadata.size:
            return None
        self._state.install(restore.state)
        self._restore, self._has_earlier_tags = None, restore.state.has_earlier_tags
        self._assess_space()
        return restore.metadata
