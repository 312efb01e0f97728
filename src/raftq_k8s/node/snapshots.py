"""Decides when this node takes a snapshot of its state, writes the snapshot to the volume, and restores it.

**Taking.** Without snapshots, the log would fill the volume, and a restart would have to apply all of it. A snapshot is
due when the entries applied since the last one reach a limit in `SnapshotBounds`. Those entries must also be at least
as large as the last snapshot, so that a large state is not rewritten for a short log. The state is then frozen and
written in chunks. Log writes are interleaved with the chunks, so the node does not stall. If the log grows fast,
several chunks are written together, so that the snapshot keeps up.

The volume assembles one snapshot at a time. If a snapshot arrives from the leader, the local one is cancelled, unless
its last write has already been passed to the volume.

**Disk space.** A snapshot needs as much space as the state, in addition to the previous snapshot and the log. A
snapshot is neither started nor accepted from a leader unless it fits into the volume's free space. If something else
uses that space in the meantime, the snapshot is abandoned and the log is kept.

Only a new snapshot allows old data to be deleted, so clients must not use up the space that it needs. The disk
therefore counts as full while that space is still free, and the leader may then reject writes. Deleting keys resolves
this, because it makes the next snapshot smaller. A snapshot is also due as soon as it would free at least
`after_bytes` and at least its own size. That threshold is lower while space is scarce.

After a snapshot, the log entries that it covers are deleted, except for `RaftConfig.entries_kept_behind_snapshot`.

**Restoring.** The state is restored at startup, and after a snapshot has arrived from the leader. It is read from the
volume in chunks, and replaces the old state in one step. Committed entries and reads wait meanwhile.
"""

from collections.abc import Iterator
from zlib import crc32

import msgspec

from raftq_k8s.node import arguments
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
"""A new snapshot becomes urgent when the log has grown to this many times the normal snapshot threshold.

While a peer is receiving the previous snapshot, only an urgent snapshot starts. Others are postponed, because a new
snapshot would restart the transfer to the peer.
"""


PACE = 2
"""Target number of snapshot bytes to write for each byte by which the log grows during the snapshot."""

MAX_STEP_BYTES = 1 << 22
"""Approximate limit on the snapshot bytes that are queued for writing at a time. The node then waits for the disk."""


class SnapshotBounds(msgspec.Struct, frozen=True):
    """Settings that determine when a snapshot is taken and how it is split.

    A snapshot is due after `after_bytes` bytes or `after_entries` entries of log have been applied, whichever comes
    first. It is postponed while those entries are smaller than the last snapshot. A node may take a snapshot earlier
    to free disk space. A snapshot is written in chunks of `chunk_bytes`.
    """

    after_bytes: int = 16 << 20
    after_entries: int = 1 << 18
    chunk_bytes: int = 1 << 16

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            msgspec.structs.force_setattr(self, name, arguments.limit(name, getattr(self, name)))
        if min(self.after_bytes, self.after_entries, self.chunk_bytes) < 1:
            raise ValueError("after_bytes, after_entries and chunk_bytes of SnapshotBounds must each be at least 1")


DEFAULT_SNAPSHOT_BOUNDS = SnapshotBounds()


class _SnapshotWriter(msgspec.Struct):
    """Produces the volume writes for one snapshot: one per chunk, and a last one that finalizes the snapshot."""

    index: Index
    term: Term
    membership: Membership
    chunks: Iterator[bytes]
    expected_bytes: int
    size: int = 0
    """Total size, in bytes, of the chunks that `next_write` has returned so far."""
    checksum: int = 0
    metadata: SnapshotMetadata | None = None
    """Metadata of the finished snapshot. `None` until `next_write` has returned the last write."""

    @property
    def bytes_left(self) -> int:
        """Estimated number of snapshot bytes that remain to be written."""
        return 0 if self.metadata is not None else max(0, self.expected_bytes - self.size)

    def next_write(self) -> Write:
        data = next(self.chunks, None)
        if data is None:
            self.metadata = SnapshotMetadata(self.index, self.term, self.membership, self.size, self.checksum)
            return Write(finalized_snapshot=self.metadata)
        chunk = ReceivedChunk(self.index, self.size, data)
        self.size, self.checksum = self.size + len(data), crc32(data, self.checksum)
        return Write(received_chunk=chunk)


class _StateRestore(msgspec.Struct):
    metadata: SnapshotMetadata
    state: SnapshotRestore
    size: int = 0
    """Number of snapshot bytes that have been read from the volume so far."""
    is_loading: bool = False


class SnapshotManager:
    def __init__(self, state: StateMachine, bounds: SnapshotBounds) -> None:
        self._state = state
        self._bounds = bounds
        self._last: SnapshotMetadata | None = None
        self._entries_since = 0
        """Number of log entries that were applied since the latest complete snapshot."""
        self.log_bytes = 0
        """Size of those entries in bytes."""
        self._paced_bytes = 0
        """Value of `log_bytes` when snapshot chunks were last queued."""
        self._covered = (0, 0)
        """Count and total bytes of the log entries that the snapshot in progress adds to the previous snapshot."""
        self._writer: _SnapshotWriter | None = None
        self._last_receipt = SnapshotReceipt(0)
        self._is_writing = False
        """Whether this node is waiting for a write of its own snapshot to reach stable storage."""
        self._restore: _StateRestore | None = None
        self.disk_space = DiskSpace()
        self._refused_bytes = 0
        """Remaining size, in bytes, of a snapshot from the leader that did not fit on the disk.

        0 if no snapshot is being refused.
        """
        self._frees_enough = False
        """Whether replacing the log and the previous snapshot with a new snapshot would free significant disk space."""
        self._frees_scarce_space = False
        """Whether a new snapshot is urgent because of disk space: space is scarce, and the snapshot would free a
        significant amount.
        """
        self.is_disk_full = False
        """Whether the disk counts as full. It also counts as full if the remaining space is needed for a snapshot."""

    @property
    def index(self) -> Index:
        """Index of the last log entry that the latest complete snapshot covers, or `NO_INDEX` without a snapshot."""
        return self._last.index if self._last is not None else NO_INDEX

    @property
    def size_bytes(self) -> int:
        """Size of the latest complete snapshot in bytes, or 0 if there is none."""
        return self._last.size if self._last is not None else 0

    def applied(self, entries: tuple[Entry, ...]) -> None:
        self._refused_bytes = 0  # the leader is sending entries again, not a snapshot
        self._entries_since += len(entries)
        self.log_bytes += encoded_size(entries)
        self._assess_space()

    def update(self, consensus: Consensus, index: Index, term: Term, actions: Actions, now: Instant) -> str | None:
        """Add the next steps of taking or restoring a snapshot to `actions`. Start a new snapshot if one is due.

        `index` and `term` identify the last applied log entry. Return a log message if a snapshot was abandoned for
        lack of space, and otherwise `None`.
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
            f"cannot finish a snapshot: only {max(0, self.disk_space.free_bytes):,} bytes of disk space are available; "
            "the snapshot was discarded, and the Raft log cannot be compacted until more space is free"
        )

    def _is_allowed(self, consensus: Consensus, index: Index, now: Instant) -> bool:
        last = consensus.state.snapshot
        if consensus.is_receiving_snapshot or (last is not None and last.index >= index):
            return False
        return self.is_overdue() or not consensus.is_sending_snapshot(now)

    def is_due(self) -> bool:
        return (
            self._writer is None
            and self._restore is None
            and (self._has_reached(1) or self._frees_enough)
            and self._state.snapshot_bytes * 9 // 8 <= self.disk_space.free_bytes  # the log grows meanwhile
        )

    def is_overdue(self) -> bool:
        return self._has_reached(OVERDUE_FACTOR) or self._frees_scarce_space

    def _has_reached(self, times: int) -> bool:
        entries = self._entries_since
        size = self.log_bytes
        bounds = self._bounds
        if entries < times * bounds.after_entries and size < times * bounds.after_bytes:
            return False
        return self._last is None or size >= times * self._last.size

    def start(self, index: Index, term: Term, membership: Membership) -> None:
        """Start a snapshot of the current state, which has applied the log up to `index`."""
        chunks = self._state.freeze().chunks(self._bounds.chunk_bytes)
        self._writer = _SnapshotWriter(index, term, membership, chunks, self._state.snapshot_bytes)
        self._covered = self._entries_since, self.log_bytes
        self._paced_bytes = self.log_bytes

    def next_writes(self) -> list[tuple[SnapshotReceipt, Write]]:
        """Return the next volume writes for the snapshot in progress, each with its receipt for `persisted`.

        The list is empty if no snapshot is in progress, or if the previous writes are not on stable storage yet.
        """
        writer = self._writer
        if writer is None or self._is_writing:
            return []
        step_bytes = min(PACE * (self.log_bytes - self._paced_bytes), MAX_STEP_BYTES)
        self._paced_bytes = self.log_bytes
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
        """Record a completed write. If it has finalized the snapshot, return the snapshot's metadata."""
        if receipt != self._last_receipt:
            return None  # not the last write of a step, or part of a cancelled snapshot
        self._is_writing = False
        if self._writer is None or self._writer.metadata is None:
            return None
        self._last = self._writer.metadata
        self._writer = None
        self._entries_since -= self._covered[0]
        self.log_bytes -= self._covered[1]
        self._assess_space()
        return self._last

    def cancel(self) -> None:
        """Stop writing this node's own snapshot. Call this when a snapshot starts to arrive from the leader.

        Do nothing if the local snapshot is already being finalized.
        """
        if self._writer is not None and self._writer.metadata is None:
            self._writer = None
            self._is_writing = False

    # ------------------------------------------------------------------------------------------------------- disk space

    def give_up_without_space(self) -> tuple[SnapshotReceipt, Write] | None:
        """Cancel the snapshot in progress if its remaining chunks no longer fit on the disk.

        Return a write that discards the chunks written so far, or `None` if nothing was cancelled.
        """
        if self._writer is None or self._writer.bytes_left <= self.disk_space.free_bytes:
            return None
        self._writer = None
        # The first chunk of a snapshot replaces an unfinished one.
        return self._next_receipt(), Write(received_chunk=ReceivedChunk(self.index, 0, b""))

    def accepts(self, metadata: SnapshotMetadata, received_bytes: int) -> bool:
        """Return whether there is enough disk space to receive the rest of a snapshot from the leader.

        If there is not, also mark the disk as full.
        """
        fits = metadata.size - received_bytes <= self.disk_space.free_bytes
        self._refused_bytes = 0 if fits else metadata.size - received_bytes
        self._assess_space()
        return fits

    def space_changed(self, space: DiskSpace) -> None:
        self.disk_space = space
        self._assess_space()

    def _assess_space(self) -> None:
        """Recompute whether the disk is full, and whether taking a snapshot would free significant disk space.

        Call this after every change to the state, the last snapshot or the disk space.
        """
        size = self._state.snapshot_bytes
        after_bytes = self._bounds.after_bytes
        space = self.disk_space
        obsolete = self.log_bytes + self.size_bytes  # bytes that the next snapshot makes obsolete
        left = space.limit_bytes - obsolete - size  # bytes left while both snapshots and the log exist
        is_scarce = space.is_full or left < size // 2 + after_bytes // 4
        least_freed = max(size // 4, after_bytes // 256) if is_scarce else max(size, after_bytes)
        self._frees_enough = obsolete - size >= least_freed
        self._frees_scarce_space = is_scarce and self._frees_enough
        spare = size * 3 // 8 if self.is_disk_full else size // 4  # hysteresis, so that it does not flap
        self.is_disk_full = space.is_full or left < spare or self._refused_bytes > space.free_bytes

    # -------------------------------------------------------------------------------------------------------- restoring

    def restore(self, metadata: SnapshotMetadata) -> None:
        """Start restoring the state from the snapshot on the volume. `metadata` describes that snapshot."""
        self._last = metadata
        self._entries_since = self.log_bytes = 0
        self._state.drop_upload()  # the snapshot may hold a document and an upload too, and four would not fit
        self._restore = _StateRestore(metadata, self._state.start_restore())

    def next_load(self) -> LoadStateChunk | None:
        restore = self._restore
        if restore is None or restore.is_loading:
            return None
        restore.is_loading = True
        return LoadStateChunk(restore.metadata.index, restore.size, self._bounds.chunk_bytes)

    def loaded(self, load: LoadStateChunk, data: VolumeData) -> SnapshotMetadata | None:
        """Process a snapshot chunk that was read from the volume during a restore.

        After the last chunk, replace the state and return the snapshot's metadata. Otherwise return `None`. Raises
        `SnapshotDamaged`.
        """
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
        self._restore = None
        self._assess_space()
        return restore.metadata
