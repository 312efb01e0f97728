"""Helpers of storage tests: what is written, and how it is read back."""

import sqlite3
from contextlib import closing
from pathlib import Path
from zlib import crc32

from raftq_k8s.raft.membership import BootstrapRecord, Member, Membership
from raftq_k8s.raft.messages import Entry, EntryKind, SnapshotMetadata
from raftq_k8s.raft.persistence import Compaction, HardState, KnownProcess, ReceivedChunk, Restored, Write
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import Volume

MEMBER = MemberId("raftq-0")

BOOTSTRAP_RECORD = BootstrapRecord(
    ClusterId("c1"), (Member(MEMBER, Incarnation("i0")), Member(MemberId("raftq-1"), Incarnation("i1"))), Term(4)
)

VOTED = HardState(Term(7), MemberId("raftq-1"), 350.0)

PEERS = (KnownProcess(MemberId("raftq-1"), Incarnation("i1"), Generation(3), BootId("b")),)


def entries(first: int, last: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(
        Entry(Index(index), Term(term), EntryKind.COMMAND, b"%d of term %d" % (index, term))
        for index in range(first, last + 1)
    )


def log(first: int, last: int, term: int = 1) -> Write:
    return Write(entries=entries(first, last, term))


def chunk(index: int, offset: int, data: bytes) -> Write:
    return Write(received_chunk=ReceivedChunk(Index(index), offset, data))


def metadata(index: int, data: bytes, term: int = 1) -> SnapshotMetadata:
    return SnapshotMetadata(Index(index), Term(term), Membership(BOOTSTRAP_RECORD.members), len(data), crc32(data))


def snapshot(index: int, data: bytes, term: int = 1) -> Write:
    """A whole snapshot in one write."""
    return Write(received_chunk=ReceivedChunk(Index(index), 0, data), finalized_snapshot=metadata(index, data, term))


def compaction(index: int, term: int = 1, keep_rest: bool = True) -> Write:
    return Write(compaction=Compaction(Index(index), Term(term), keep_rest))


def wait_for_watermark(volume: SqliteVolume) -> None:
    """Wait until the watermark is written: a read is executed after that."""
    volume.load(Index(1), Index(1), 1).result(timeout=10)


def write(directory: Path, *writes: Write) -> None:
    """Open the volume, write each as its own batch, and close it."""
    with closing(SqliteVolume(directory, MEMBER)) as volume:
        volume.open()
        for each in writes:
            volume.write(each).result(timeout=10)


def restored(directory: Path) -> Restored:
    with closing(SqliteVolume(directory, MEMBER)) as volume:
        return volume.open()


ALL = 1 << 30


def write_to(volume: Volume, *writes: Write) -> None:
    for each in writes:
        volume.write(each).result(timeout=10)


def load(volume: Volume, first: int, last: int, max_bytes: int = ALL) -> list[Entry]:
    return list(volume.load(Index(first), Index(last), max_bytes).result(timeout=10))


def read_snapshot(volume: Volume, index: int, offset: int = 0, max_bytes: int = ALL) -> bytes | None:
    return volume.read_snapshot(Index(index), offset, max_bytes).result(timeout=10)


def count_rows(directory: Path, table: str) -> int:
    with closing(sqlite3.connect(directory / "raftq.sqlite")) as connection:
        return rows_of(connection, table)


def rows_of(connection: sqlite3.Connection, table: str) -> int:
    (count,) = connection.execute(f"SELECT count(*) FROM {table}").fetchone()
    return int(count)
