"""Stores snapshots in the SQLite table `snapshot_chunks`, with one row per chunk.

The table holds the current snapshot and at most one incomplete snapshot, each under its own ID. Chunks with any other
ID are obsolete and are deleted gradually. After a restart, the chunks of an incomplete snapshot are obsolete too.
"""

import sqlite3
from zlib import crc32

import msgspec

from raftq_k8s.raft.messages import SnapshotMetadata
from raftq_k8s.raft.persistence import ReceivedChunk
from raftq_k8s.raft.types import NO_INDEX, Index
from raftq_k8s.storage import disk_space, integrity
from raftq_k8s.storage.schema import DamagedRecord, Statement, StoredSnapshot
from raftq_k8s.storage.volume import check_snapshot_complete, check_snapshot_newer

_NO_ID = 0


class _IncompleteSnapshot(msgspec.Struct):
    index: Index
    snapshot_id: int
    size: int = 0
    checksum: int = 0


class SnapshotTable:
    """Reads snapshots from the `snapshot_chunks` table, and builds the SQL statements that change it.

    The caller executes the statements in its own transaction. This object reflects a change as soon as it has returned
    the statements, even before they are committed. Call `verify` before any other method.
    """

    def __init__(self, connection: sqlite3.Connection, current: StoredSnapshot | None) -> None:
        self._connection = connection
        self.current = current
        self._incomplete: _IncompleteSnapshot | None = None
        self._last_id = _NO_ID
        self.has_garbage = True

    def verify(self) -> None:
        """Check the size and checksum of the current snapshot against its metadata. Raises `DamagedRecord`."""
        (highest,) = self._connection.execute("SELECT max(snapshot) FROM snapshot_chunks").fetchone()
        self._last_id = highest or _NO_ID
        if self.current is None:
            return
        metadata = self.current.metadata
        size, found = 0, 0
        for offset, data in self._connection.execute(
            "SELECT offset, data FROM snapshot_chunks WHERE snapshot = ? ORDER BY offset", (self.current.snapshot_id,)
        ):
            if offset != size or not isinstance(data, bytes):
                raise _damaged(metadata.index)
            size, found = size + len(data), crc32(data, found)
        if (size, found) != (metadata.size, metadata.checksum):
            raise _damaged(metadata.index)

    def add(self, chunk: ReceivedChunk) -> list[Statement]:
        """Return the SQL statements that store a snapshot chunk.

        A chunk at offset 0 starts a new snapshot. A chunk that does not directly follow the previous one is ignored.
        """
        if chunk.offset == 0:
            self._last_id += 1
            self.has_garbage = self.has_garbage or self._incomplete is not None
            self._incomplete = _IncompleteSnapshot(chunk.index, self._last_id)
        incomplete = self._incomplete
        follows = incomplete is not None and (chunk.index, chunk.offset) == (incomplete.index, incomplete.size)
        if incomplete is None or not follows or (incomplete.size > 0 and not chunk.data):
            return []
        incomplete.size, incomplete.checksum = incomplete.size + len(chunk.data), crc32(chunk.data, incomplete.checksum)
        key = (incomplete.snapshot_id, chunk.offset)
        data = chunk.data
        insert = "INSERT INTO snapshot_chunks VALUES (?, ?, ?, ?)"
        return [(insert, (*key, data, integrity.chunk_checksum(*key, data)))]

    def finalize(self, metadata: SnapshotMetadata) -> None:
        """Finish the snapshot whose chunks were stored with `add`. It replaces the current snapshot.

        The caller must store the updated `self.current` in the database. Raises `ValueError` if the chunks do not match
        `metadata`, or if the current snapshot is newer.
        """
        incomplete = self._incomplete or _IncompleteSnapshot(NO_INDEX, _NO_ID)
        check_snapshot_complete(metadata, incomplete.index, incomplete.size, incomplete.checksum)
        check_snapshot_newer(metadata, self.current.metadata if self.current is not None else None)
        self.current = StoredSnapshot(metadata, incomplete.snapshot_id)
        self._incomplete = None
        self.has_garbage = True

    def read(self, index: Index, offset: int, max_bytes: int) -> bytes | None:
        """Return up to `max_bytes` bytes of the snapshot at log index `index`, starting at `offset`.

        Return `None` if that is not the current snapshot. Raises `DamagedRecord`.
        """
        if self.current is None or self.current.metadata.index != index:
            return None
        snapshot_id = self.current.snapshot_id
        read = bytearray()
        for begin, data, found in self._connection.execute(
            "SELECT offset, data, checksum FROM snapshot_chunks WHERE snapshot = ? AND offset < ? AND offset >= "
            "(SELECT max(offset) FROM snapshot_chunks WHERE snapshot = ? AND offset <= ?) ORDER BY offset",
            (snapshot_id, offset + max_bytes, snapshot_id, offset),
        ):
            if found != integrity.chunk_checksum(snapshot_id, begin, data):
                raise _damaged(index)
            read += data[max(0, offset - begin) : offset + max_bytes - begin]
        return bytes(read)

    def delete_garbage(self, steps: int) -> Statement | None:
        """Return an SQL statement that deletes some of the obsolete snapshot chunks, or `None` if none are left."""
        if not self.has_garbage:
            return None
        alive = (
            self.current.snapshot_id if self.current is not None else _NO_ID,
            self._incomplete.snapshot_id if self._incomplete is not None else _NO_ID,
        )
        last = disk_space.last_key_of_steps(
            steps,
            self._connection.execute(
                "SELECT rowid, length(data) FROM snapshot_chunks WHERE snapshot NOT IN (?, ?) ORDER BY rowid LIMIT ?",
                (*alive, steps * disk_space.STEP_ROWS),
            ),
        )
        self.has_garbage = last is not None
        if last is None:
            return None
        return "DELETE FROM snapshot_chunks WHERE rowid <= ? AND snapshot NOT IN (?, ?)", (last, *alive)


def _damaged(index: Index) -> DamagedRecord:
    return DamagedRecord(f"the snapshot at index {index}")
