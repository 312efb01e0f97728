"""Stable storage of one member: the interface `Volume`, its errors, and the reference implementation in memory.

`VolumeState` holds the content of a volume as plain data, and defines the effect of each write. `MemoryVolume`, the
PersistAgent adapter and the simulator's disks use it, and the SQLite volume is tested against it.
"""

import secrets
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Protocol, TypeVar
from zlib import crc32

import msgspec

from raftq_k8s.raft.log import ENTRY_OVERHEAD_BYTES
from raftq_k8s.raft.membership import BootstrapRecord
from raftq_k8s.raft.messages import Entry, EntryKind, SnapshotMetadata
from raftq_k8s.raft.persistence import Compaction, HardState, KnownProcess, ReceivedChunk, Restored, TermStart, Write
from raftq_k8s.raft.types import NO_INDEX, NO_TERM, Generation, Incarnation, Index, MemberId, Term
from raftq_k8s.renamed import keep_earlier_names

_T = TypeVar("_T")

TAIL_BYTES = 4 << 20
"""Size in bytes of the tail of the log that `open` returns. Earlier entries are read with `load`."""


class VolumeUnusable(Exception):
    """The volume cannot be opened, or its content cannot be trusted.

    A volume that is refused is left unchanged. The message explains what to do.
    """


class VolumeLocked(VolumeUnusable):
    """Another process has the volume open. The volume can be opened after that process exits."""


class WriteFailed(Exception):
    """A write did not reach stable storage. The volume accepts no further write until it is opened again."""


class DiskFull(WriteFailed):
    """The disk is full and the reserve is used up. Nothing is damaged: free some space, then restart."""


PLENTY_BYTES = 1 << 30
"""Upper limit for the sizes in `DiskSpace`. It is more than a volume needs, so larger amounts are not reported."""


class DiskSpace(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The disk space available to a volume.

    A snapshot must fit in `free_bytes` to be written now. `limit_bytes` determines whether the next snapshot can fit
    once obsolete data has been deleted.
    """

    is_full: bool = False
    """Whether the disk is full. The volume then uses its reserve, which covers votes and compaction only."""
    free_bytes: int = PLENTY_BYTES
    """Bytes available for new data, excluding the reserve.

    On a full disk, half of the reserve is included, so that a small snapshot can be written to free up space.
    """
    limit_bytes: int = PLENTY_BYTES
    """Size in bytes that the content can reach once all obsolete data has been deleted."""


class Volume(Protocol):
    """Stable storage of one member."""

    location: str
    """Description of the volume's location, for use in messages. It is usually a directory."""

    def open(self) -> Restored:
        """Lock the volume, increment and sync its generation, and return its content. Blocks.

        The first `open` of a blank volume generates a random incarnation. Raises `VolumeUnusable`.
        """

    def write(self, write: Write) -> "Future[None]":
        """Queue a write and return immediately. The future completes when the data is on stable storage.

        Writes complete in the order they were queued. After one `WriteFailed` every later write fails too. The future
        may complete on another thread.
        """

    def load(self, first: Index, last: Index, max_bytes: int) -> "Future[tuple[Entry, ...]]":
        """Read the entries from `first` through `last`, as many as fit in `max_bytes` but at least one.

        The result is empty if `first` has been compacted. The read sees every write queued before it. The future may
        complete on another thread. It fails with `VolumeUnusable` if the read fails, or with `WriteFailed` if the
        volume is closed or a write has failed.
        """

    def read_snapshot(self, index: Index, offset: int, max_bytes: int) -> "Future[bytes | None]":
        """Read `max_bytes` bytes of the snapshot at `index`, starting at `offset`.

        The result is shorter only at the end of the snapshot, and is `None` if that snapshot no longer exists. The read
        sees every write queued before it. The future may complete on another thread, and fails like that of `load`.
        """

    def watch_disk_space(self, changed: Callable[[DiskSpace], None]) -> None:
        """Call `changed` now and whenever the disk space changes. The calls may come from any thread."""

    def close(self) -> None:
        """Complete the queued writes and unlock the volume. This blocks, and is safe to call twice."""


class VolumeState:
    """The content of a volume, initially blank. Writes that a correct Raft core never requests raise `ValueError`."""

    def __init__(self, member: MemberId, incarnation: Incarnation) -> None:
        self.member = member
        self.incarnation = incarnation
        self.generation = Generation(0)
        self.bootstrap_record: BootstrapRecord | None = None
        self.hard_state = HardState()
        self.known_processes: tuple[KnownProcess, ...] = ()
        self.base: Index = NO_INDEX
        self.base_term: Term = NO_TERM
        self.entries: list[Entry] = []
        """Entries after `base`."""
        self.snapshot: SnapshotMetadata | None = None
        self.snapshot_data = b""
        self._incomplete: tuple[Index, bytearray] | None = None

    @property
    def last_index(self) -> Index:
        return Index(self.base + len(self.entries))

    @property
    def incomplete_snapshot(self) -> tuple[Index, int] | None:
        """Index and current size in bytes of the snapshot that is being received."""
        return (self._incomplete[0], len(self._incomplete[1])) if self._incomplete is not None else None

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at `index`, or `None` if `index` is before `base` or after `last_index`."""
        if index == self.base:
            return self.base_term
        return self.entries[index - self.base - 1].term if self.base < index <= self.last_index else None

    def open(self, tail_bytes: int) -> Restored:
        """Increment the generation, discard any incomplete snapshot, and return the state that a node starts from."""
        self._incomplete = None
        self.generation = Generation(self.generation + 1)
        tail = len(self.entries) - len(entries_within(reversed(self.entries), tail_bytes))
        before = self.entries[:tail]
        return Restored(
            self.member,
            self.incarnation,
            self.generation,
            self.bootstrap_record,
            self.hard_state,
            self.entries[tail:],
            self.base,
            self.base_term,
            term_starts(before),
            tuple(entry for entry in before if entry.kind == EntryKind.CONFIGURATION),
            self.snapshot,
            self.known_processes,
        )

    def apply(self, write: Write) -> None:
        if write.bootstrap_record is not None:
            self.bootstrap_record = write.bootstrap_record
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        self.known_processes = write.known_processes or self.known_processes
        if write.received_chunk is not None:
            self._add_chunk(write.received_chunk)
        if write.finalized_snapshot is not None:
            self._finalize_snapshot(write.finalized_snapshot)
        if write.compaction is not None:
            self._compact(write.compaction)
        if write.entries:
            check_contiguous(write.entries, self.base, self.last_index)
            self.entries[write.entries[0].index - self.base - 1 :] = write.entries

    def _add_chunk(self, chunk: ReceivedChunk) -> None:
        if chunk.offset == 0:
            self._incomplete = (chunk.index, bytearray(chunk.data))
        elif self._incomplete is not None and self.incomplete_snapshot == (chunk.index, chunk.offset):
            self._incomplete[1].extend(chunk.data)

    def _finalize_snapshot(self, metadata: SnapshotMetadata) -> None:
        index, data = self._incomplete or (NO_INDEX, b"")
        check_snapshot_complete(metadata, index, len(data), crc32(data))
        check_snapshot_newer(metadata, self.snapshot)
        self.snapshot, self.snapshot_data, self._incomplete = metadata, bytes(data), None

    def _compact(self, compaction: Compaction) -> None:
        check_compaction(compaction, self.base, self.snapshot)
        kept = self.entries[compaction.index - self.base :] if compaction.keep_rest else []
        self.base, self.base_term, self.entries = compaction.index, compaction.term, kept

    def load(self, first: Index, last: Index, max_bytes: int) -> tuple[Entry, ...]:
        if first <= self.base:
            return ()
        return entries_within(self.entries[first - self.base - 1 : last - self.base], max_bytes)

    def read_snapshot(self, index: Index, offset: int, max_bytes: int) -> bytes | None:
        if self.snapshot is None or self.snapshot.index != index:
            return None
        return self.snapshot_data[offset : offset + max_bytes]


def entries_within(entries: Iterable[Entry], max_bytes: int) -> tuple[Entry, ...]:
    """Return the longest prefix of `entries` that fits in `max_bytes`, but at least one entry if there is any."""
    taken: list[Entry] = []
    size = 0
    for entry in entries:
        size += len(entry.command) + ENTRY_OVERHEAD_BYTES
        if taken and size > max_bytes:
            break
        taken.append(entry)
    return tuple(taken)


def term_starts(entries: Sequence[Entry]) -> tuple[TermStart, ...]:
    """Return the first index of each term in `entries`.

    Terms never decrease, so the entries need not be scanned if the first and the last have the same term.
    """
    if not entries:
        return ()
    first, last = entries[0], entries[-1]
    starts = [TermStart(first.index, first.term)]
    if first.term != last.term:
        for entry in entries:
            if entry.term != starts[-1].term:
                starts.append(TermStart(entry.index, entry.term))
    return tuple(starts)


def check_contiguous(entries: Sequence[Entry], base: Index, last: Index) -> None:
    """Raise `ValueError` if writing `entries` to a log from `base` to `last` would leave a gap."""
    first = entries[0].index
    if not base < first <= last + 1 or any(entry.index != at for at, entry in enumerate(entries, first)):
        raise ValueError(
            f"entries {first} to {entries[-1].index} would leave a gap in the log, which begins after index {base} "
            f"and ends at index {last}"
        )


def check_snapshot_complete(metadata: SnapshotMetadata, index: Index, size: int, checksum: int) -> None:
    if (metadata.index, metadata.size, metadata.checksum) != (index, size, checksum):
        raise ValueError(
            f"the snapshot at index {metadata.index} ({metadata.size} bytes) is not complete: the volume has received "
            f"{size} bytes of a snapshot at index {index}"
        )


def check_snapshot_newer(metadata: SnapshotMetadata, current: SnapshotMetadata | None) -> None:
    if current is not None and metadata.index < current.index:
        raise ValueError(
            f"a snapshot at index {metadata.index} cannot replace the newer snapshot at index {current.index}"
        )


def check_compaction(compaction: Compaction, base: Index, snapshot: SnapshotMetadata | None) -> None:
    covered = snapshot.index if snapshot is not None else NO_INDEX
    if not base <= compaction.index <= covered:
        raise ValueError(
            f"the log cannot be compacted up to index {compaction.index}: it begins after index {base}, and the "
            f"snapshot covers it up to index {covered}"
        )


class MemoryVolume:
    """An in-memory volume for tests. Its content lasts as long as the object, and its futures are already complete.

    Opening it again without closing it simulates a crash.
    """

    location = "memory"

    def __init__(self, member: MemberId, incarnation: Incarnation | None = None, tail_bytes: int = TAIL_BYTES) -> None:
        """Create a blank volume. If `incarnation` is `None`, a random one is generated."""
        drawn = Incarnation(secrets.token_hex(8)) if incarnation is None else incarnation
        self._state = VolumeState(member, drawn)
        self._tail_bytes = tail_bytes
        self._open = False

    def open(self) -> Restored:
        self._open = True
        return self._state.open(self._tail_bytes)

    def write(self, write: Write) -> "Future[None]":
        return self._completed(lambda: self._state.apply(write))

    def load(self, first: Index, last: Index, max_bytes: int) -> "Future[tuple[Entry, ...]]":
        return self._completed(lambda: self._state.load(first, last, max_bytes))

    def read_snapshot(self, index: Index, offset: int, max_bytes: int) -> "Future[bytes | None]":
        return self._completed(lambda: self._state.read_snapshot(index, offset, max_bytes))

    def watch_disk_space(self, changed: Callable[[DiskSpace], None]) -> None:
        changed(DiskSpace())

    def close(self) -> None:
        self._open = False

    def _completed(self, work: Callable[[], _T]) -> "Future[_T]":
        future: Future[_T] = Future()
        if self._open:
            future.set_result(work())
        else:
            future.set_exception(WriteFailed("this volume is not open: open it before you write"))
        return future


keep_earlier_names(__name__, {"NoRoom": "DiskFull"})
