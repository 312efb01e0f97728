"""Detects damaged and lost data on a volume.

Row checksums reveal damage. A separate file records the latest write, which reveals loss.

Log entries that were written together are stored in one row (see `log_table.py`). The checksum of each such row
continues the checksum of the previous row. A row that is modified, missing, moved or left over from an earlier log
therefore breaks the chain. The chain starts from the volume's random ID (its incarnation), so rows from another volume
do not match. CRC-32 detects disk errors, not tampering.

SQLite does not notice if its write-ahead log was removed, or if the database was replaced by an older copy. Every
transaction that changes the log or one of the four single-row tables therefore has a batch number, which is stored in
the rows that it writes. Once the transaction is on stable storage, its number is written to a small file next to the
database, together with the last log index and the checksum at that index. This is the *watermark*. A database that is
behind its watermark has lost a vote or an entry.

The watermark may lag behind the database but is never ahead of it, no matter when a crash happens:

- Before or during the commit: the watermark refers to an earlier batch.
- After the commit, but before or while the watermark is written: the watermark also refers to an earlier batch,
  although the new batch may have been acknowledged. The batch is durable; only the record of it lags.
- After the watermark is written: the kernel has it. The watermark is not synced after each write, so a crash of the
  machine can lose the update, but a crash of the process cannot.

Batch numbers only increase, so truncating the log, which lowers the last index, needs no special case. The file has two
slots that are written alternately, so a torn write destroys only the older watermark. The file is created and synced
before the database has any content, so if a database has tables but no watermark file, the file was removed.
"""

import os
from pathlib import Path
from struct import Struct
from typing import NewType
from zlib import crc32

import msgspec

from raftq_k8s.raft.types import NO_INDEX, Incarnation, Index, Term
from raftq_k8s.storage.permissions import share_with_group
from raftq_k8s.storage.volume import VolumeUnusable

Checksum = NewType("Checksum", int)
BatchNumber = NewType("BatchNumber", int)
"""Sequence number of a transaction that changes the Raft state on a volume. It starts at 1 and only increases."""

REJOIN_ADVICE = (
    "If the cluster has other members and they have a quorum, you can move all files out of the volume and restart "
    "this member. It then rejoins with an empty volume, unless the cluster is paused. A library node must restart with "
    "bootstrap=False"
)
"""The last sentences of an error about a volume that cannot be used as it is."""
WATERMARK_FILE = "raftq.watermark"
EARLIER_WATERMARK_FILE = "raftq.mark"
"""Legacy name (volume format 1) of the file that records how far the database has been written."""

_RUN = Struct("<QQQQ")
_CHUNK = Struct("<QQ")
_BASE = Struct("<QQ")
_encoder = msgspec.msgpack.Encoder()

_MAGIC = b"raftqmk1"
_FIELDS = Struct("<8sQQI")
_SLOT_CHECKSUM = Struct("<I")
_SLOT_BYTES = 512
"""Size in bytes of each of the two records in the watermark file: one disk sector."""


def initial_checksum(incarnation: Incarnation) -> Checksum:
    return Checksum(crc32(incarnation.encode()))


def run_checksum(first: Index, batch: BatchNumber, summary: bytes, run: bytes, previous: Checksum) -> Checksum:
    header = _RUN.pack(first, batch, len(summary), len(run))
    return Checksum(crc32(run, crc32(summary, crc32(header, previous))))


def base_checksum(base: Index, term: Term, previous: Checksum) -> Checksum:
    """Return the checksum from which the chain continues if a discarded log restarts after the index `base`."""
    return Checksum(crc32(_BASE.pack(base, term), previous))


def chunk_checksum(snapshot_id: int, offset: int, data: bytes) -> Checksum:
    """Return the checksum of one snapshot chunk. The snapshot's metadata has a separate checksum over all chunks."""
    return Checksum(crc32(data, crc32(_CHUNK.pack(snapshot_id, offset))))


def row_checksum(table: str, *fields: str | int | bytes | None) -> Checksum:
    """Return the checksum for the row of a single-row table, such as `hard_state`."""
    return Checksum(crc32(_encoder.encode((table, *fields))))


class DurablePosition(msgspec.Struct, frozen=True, gc=False):
    """How far a volume has been written: its last transaction, its last log index and the checksum of its log."""

    batch: BatchNumber
    last_index: Index
    checksum: Checksum


EMPTY_POSITION = DurablePosition(BatchNumber(0), NO_INDEX, Checksum(0))


def describe_loss(found: DurablePosition, watermark: DurablePosition) -> str | None:
    """Return a text that says where the database ends (`found`) if it has lost writes, and otherwise `None`."""
    if found.batch < watermark.batch:
        return f"the database now ends at transaction {found.batch} (Raft log index {found.last_index})"
    if found.batch == watermark.batch and found != watermark:
        return f"the database now contains a different Raft log that ends at index {found.last_index}"
    return None


def read_watermark(directory: Path) -> DurablePosition | None:
    """Return the watermark, or `None` if its file does not exist.

    The file has two slots, and the newer valid one is used. Raises `VolumeUnusable` if both are damaged.
    """
    path = directory / WATERMARK_FILE
    if not path.exists():
        path = directory / EARLIER_WATERMARK_FILE
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return None
    positions = [position for position in _decode_slots(content) if position is not None]
    if not positions:
        raise VolumeUnusable(
            f"{path} is damaged, so raftq cannot check whether {directory} has lost data. {REJOIN_ADVICE}"
        )
    return max(positions, key=lambda position: position.batch)


def create_watermark(directory: Path) -> None:
    """Create the watermark file of a new volume atomically. The caller must sync the directory afterwards."""
    new = directory / f"{WATERMARK_FILE}.new"
    with new.open("wb") as file:
        file.write(_encode(EMPTY_POSITION) * 2)
        file.flush()
        os.fsync(file.fileno())
    share_with_group(new)
    new.replace(directory / WATERMARK_FILE)


def rename_earlier_watermark(directory: Path) -> None:
    """Rename `raftq.mark` (volume format 1) to `raftq.watermark`, unless `raftq.watermark` already exists.

    The caller must sync the directory afterwards.
    """
    if not (directory / WATERMARK_FILE).exists():
        (directory / EARLIER_WATERMARK_FILE).replace(directory / WATERMARK_FILE)


class WatermarkFile:
    def __init__(self, directory: Path) -> None:
        self._file = os.open(directory / WATERMARK_FILE, os.O_RDWR | os.O_CLOEXEC)
        first, second = _decode_slots(os.pread(self._file, 2 * _SLOT_BYTES, 0))
        # A batch number may grow by more than one, so its parity does not identify the older slot. Compare the slots.
        self._older_slot = int(second is None or (first is not None and first.batch > second.batch))

    def advance(self, position: DurablePosition) -> None:
        """Overwrite the older slot of the watermark file with `position`.

        The database must already be on stable storage up to `position`. Raises `OSError`.
        """
        written = os.pwrite(self._file, _encode(position), self._older_slot * _SLOT_BYTES)
        if written != _SLOT_BYTES:
            raise OSError(f"cannot update {WATERMARK_FILE}: only {written} of {_SLOT_BYTES} bytes were written")
        self._older_slot = 1 - self._older_slot

    def sync(self) -> None:
        os.fsync(self._file)

    def close(self) -> None:
        os.close(self._file)


def _encode(position: DurablePosition) -> bytes:
    fields = _FIELDS.pack(_MAGIC, position.batch, position.last_index, position.checksum)
    return (fields + _SLOT_CHECKSUM.pack(crc32(fields))).ljust(_SLOT_BYTES, b"\0")


def _decode_slots(content: bytes) -> tuple[DurablePosition | None, DurablePosition | None]:
    return _decode(content[:_SLOT_BYTES]), _decode(content[_SLOT_BYTES:])


def _decode(slot: bytes) -> DurablePosition | None:
    fields, checksum = slot[: _FIELDS.size], slot[_FIELDS.size : _FIELDS.size + _SLOT_CHECKSUM.size]
    if len(checksum) != _SLOT_CHECKSUM.size or _SLOT_CHECKSUM.unpack(checksum)[0] != crc32(fields):
        return None
    magic, batch, last_index, run = _FIELDS.unpack(fields)
    return DurablePosition(batch, last_index, run) if magic == _MAGIC else None
