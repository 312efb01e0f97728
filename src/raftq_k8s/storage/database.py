"""The SQLite database of one volume: how it is created, verified, restored, written and checkpointed.

Every row of Raft state carries a checksum. Every transaction that changes the Raft state has a sequence number, the
*batch number*, and stores it in the rows that it writes. Each such transaction writes the last row of the log or one of
the four single-row tables (see `schema.py`). The highest number among these five rows therefore identifies the last
transaction. Comparing it with the watermark file reveals lost writes (see `integrity.py`).

Snapshot chunks need no batch number. They are ignored until the snapshot is complete, and from then on the checksum in
the snapshot's metadata covers them.

All of this code runs on the storage thread. `sqlite.py` manages the thread, its queue and the futures.
"""

import math
import secrets
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from copy import replace
from pathlib import Path
from typing import NoReturn
from zlib import crc32

from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.persistence import KnownProcess, Restored, Write
from raftq_k8s.raft.types import Generation, Incarnation, Index, MemberId
from raftq_k8s.storage import disk_space, integrity, log_table, schema
from raftq_k8s.storage.contents import read_contents, restored_state
from raftq_k8s.storage.disk_space import RESERVE_BYTES, DiskReserve, is_disk_full, is_failed_sync
from raftq_k8s.storage.integrity import BatchNumber, DurablePosition, WatermarkFile
from raftq_k8s.storage.migrations import DataLost, migrate
from raftq_k8s.storage.permissions import check_access, share_with_group
from raftq_k8s.storage.schema import DamagedRecord, LogBase, Statement, VolumeOwner
from raftq_k8s.storage.volume import PLENTY_BYTES, DiskSpace, VolumeLocked, VolumeUnusable, check_compaction
from raftq_k8s.util.log_markers import LOST_DATA

CHECKPOINT_BYTES = 1 << 20
"""Average size limit of SQLite's write-ahead log, in bytes.

Each member runs a checkpoint at its own limit, between 50% and 150% of this value.

The limits differ because all members write the same data. With equal limits, they would all checkpoint at the same time
and stall writes (see `checkpoint_bytes`).
"""

_PAGE_BYTES = 4096


class OperationTimer:
    """Measures how long the storage thread has been waiting for its disk.

    Each operation is timed separately, so that a long series of them on a slow disk is no stall. Only the storage
    thread calls the methods. Any thread may read `wait_s`.
    """

    def __init__(self) -> None:
        self._started_at = math.inf
        self._failing_since = math.inf

    @property
    def wait_s(self) -> float:
        """Seconds since the current operation began, or since the probes began to fail. Otherwise 0."""
        return max(0.0, time.monotonic() - min(self._started_at, self._failing_since))

    @property
    def is_failing(self) -> bool:
        return self._failing_since < math.inf

    def start(self) -> None:
        """Begin to time an operation. The previous one has ended."""
        self._started_at = time.monotonic()

    def stop(self) -> None:
        self._started_at = math.inf

    def record_failure(self) -> None:
        """Treat the current operation as unfinished until `record_success` is called."""
        self._failing_since = min(self._failing_since, self._started_at)

    def record_success(self) -> None:
        self._failing_since = math.inf


class Database:
    """The open database of a volume.

    If a method raises an exception, the caller must close the database without using it further.
    """

    def __init__(
        self, directory: Path, member: MemberId, reserve_bytes: int = RESERVE_BYTES, timer: OperationTimer | None = None
    ) -> None:
        """Lock the volume, and initialize or migrate it if necessary.

        Each transaction and checkpoint restarts `timer`. Call `restore` before any write. Raises `VolumeUnusable`.
        """
        self._directory = directory
        self._timer = timer or OperationTimer()
        self._reserve = DiskReserve(directory, reserve_bytes)
        self.is_full = False
        """Whether the disk is full: a write found no space, or emergency space could not be reserved."""
        self._has_unneeded_pages = True
        self._path = directory / schema.DATABASE_FILE
        self._wal_bytes = 0
        self._checkpoint_bytes = CHECKPOINT_BYTES
        with ExitStack() as undo:
            try:
                watermark = self._check_directory(member)
                self._connection = schema.connect(self._path)
                undo.callback(self._connection.close)
                if schema.is_blank(self._connection, self._path):
                    self._recorded_position = self._create(member, watermark)
                else:
                    self._recorded_position = self._check_owner(member, watermark)
                    self._migrate()
                self._watermark = WatermarkFile(directory)
            except (*schema.READ_ERRORS, OSError) as error:
                self._raise_unusable(error)
            undo.pop_all()

    def restore(self) -> Restored:
        """Verify the database, and return the state from which the node starts. Raises `VolumeUnusable`.

        This also increments the volume's generation (the number of times it has been opened) on stable storage.
        """
        try:
            contents = read_contents(self._connection)
            self._snapshots = contents.snapshot_table
            self._log = contents.log_table
            self._batch = contents.batch
            if (loss := integrity.describe_loss(contents.end, self._recorded_position)) is not None:
                self._raise_data_lost(self._recorded_position, loss)
            schema.set_durability(self._connection, self._path)
            self._owner = replace(contents.owner, generation=Generation(contents.owner.generation + 1))
            self._checkpoint_bytes = checkpoint_bytes(self._owner.incarnation)
            opened = schema.write_owner(self._owner, self._next_batch)
            self._commit_statements([opened, *schema.write_latest_release()])
            self._batch = self._next_batch
            self.advance_watermark()
            self.is_full = self.is_full or not self._reserve.fill()
            schema.sync_path(self._directory)
        except DamagedRecord as damage:
            self._raise_damaged(str(damage))
        except (*schema.READ_ERRORS, OSError) as error:
            self._raise_unusable(error)
        return restored_state(self._owner, contents.hard_state, contents.processes, contents.base, contents.log)

    def commit(self, writes: Sequence[Write]) -> None:
        """Commit `writes` to stable storage, in order and in as few transactions as possible."""
        for group in _transactions(writes):
            self._commit(group)

    def _commit(self, writes: Sequence[Write]) -> None:
        batch = self._next_batch
        owner = self._owner
        hard_state = None
        processes: tuple[KnownProcess, ...] = ()
        statements: list[Statement] = []
        for write in writes:
            hard_state = hard_state if write.hard_state is None else write.hard_state
            processes = write.known_processes or processes
            owner = owner if write.bootstrap_record is None else replace(owner, bootstrap_record=write.bootstrap_record)
            if write.received_chunk is not None:
                statements += self._snapshots.add(write.received_chunk)
        numbered = self._rebase(writes[-1], batch) if _moves_log_base(writes[-1]) else []
        logs = [write.entries for write in writes if write.entries]
        if logs:
            numbered += self._log.append(logs, batch)
        if hard_state is not None:
            numbered.append(schema.write_hard_state(hard_state, batch))
        if processes:
            numbered.append(schema.write_known_processes(processes, batch))
        if owner is not self._owner:
            numbered.append(schema.write_owner(owner, batch))
        if statements or numbered:
            self._commit_statements(statements + numbered)
        self._owner = owner
        # Without a numbered row, advancing the batch number would put the watermark ahead of the database.
        if numbered:
            self._batch = batch

    def _rebase(self, write: Write, batch: BatchNumber) -> list[Statement]:
        """Return the SQL statements for a `write` that finalizes a snapshot, compacts the log, or does both."""
        if write.finalized_snapshot is not None:
            self._snapshots.finalize(write.finalized_snapshot)
        removed: list[Statement] = []
        snapshot = self._snapshots.current
        if write.compaction is not None:
            covered = snapshot.metadata if snapshot is not None else None
            check_compaction(write.compaction, self._log.start.base, covered)
            removed = self._log.compact(write.compaction)
        return [*removed, schema.write_log_base(LogBase(self._log.start, snapshot), batch)]

    def advance_watermark(self) -> None:
        """Record the last committed transaction in the watermark file (see `integrity.py`)."""
        self._with_reserve(self._write_watermark)

    def probe(self) -> None:
        """Write the watermark again and sync it. Raises `OSError`, after which the database is still usable."""
        self._write_watermark()
        self._watermark.sync()

    def _write_watermark(self) -> None:
        self._watermark.advance(DurablePosition(self._batch, self._log.last_index, self._log.checksum))

    def load(self, first: Index, last: Index, max_bytes: int) -> tuple[Entry, ...]:
        try:
            return self._log.load(first, last, max_bytes)
        except DamagedRecord as damage:
            self._raise_damaged(str(damage))

    def read_snapshot(self, index: Index, offset: int, max_bytes: int) -> bytes | None:
        try:
            return self._snapshots.read(index, offset, max_bytes)
        except DamagedRecord as damage:
            self._raise_damaged(str(damage))

    @property
    def has_garbage(self) -> bool:
        """Whether there may be obsolete rows to delete or free pages to return to the file system."""
        return self._log.has_garbage or self._snapshots.has_garbage or self._has_unneeded_pages

    def delete_garbage(self, steps: int = 1) -> None:
        """Delete a limited number of obsolete rows.

        If none are left, return some unused database pages to the file system instead.

        `steps` multiplies the limits `STEP_ROWS`, `STEP_BYTES` and `STEP_PAGES` of `disk_space.py`.
        """
        statement = self._log.delete_garbage(steps) or self._snapshots.delete_garbage(steps)
        if statement is not None:
            self._commit_statements([statement])
            # This is an estimate: a deletion rewrites some pages of the B-tree and of the free list.
            self._wal_bytes += steps * disk_space.STEP_ROWS * _PAGE_BYTES // 4
            self._has_unneeded_pages = True
        elif self._has_unneeded_pages:
            self._give_back_pages(steps * disk_space.STEP_PAGES)

    def _give_back_pages(self, max_pages: int) -> None:
        unneeded = self._count_unneeded_pages()
        if unneeded <= 0:
            self._has_unneeded_pages = False
            return
        self._timer.start()
        try:
            schema.free_unused_pages(self._connection, min(max_pages, unneeded))
        except sqlite3.Error as error:
            if not is_disk_full(error, self._directory):
                raise
        self._wal_bytes += 2 * max_pages * _PAGE_BYTES
        self._has_unneeded_pages = 0 < self._count_unneeded_pages() < unneeded
        if not self._has_unneeded_pages:
            self._wal_bytes = self._checkpoint_bytes  # the file gets shorter with the next checkpoint

    def _count_unneeded_pages(self) -> int:
        """Return how many free pages can be released (see `KEPT_PAGES`). Zero or less means none."""
        pages, free = schema.read_page_counts(self._connection)
        return free if self.is_full else free - 2 * (pages - free) - disk_space.KEPT_PAGES

    def checkpoint(self) -> None:
        """Run an SQLite checkpoint if the write-ahead log has reached its size limit.

        This never waits for a lock, because the database has no other readers.
        """
        if self._wal_bytes >= self._checkpoint_bytes:
            self._with_reserve(lambda: self._connection.execute("PRAGMA wal_checkpoint(PASSIVE)"))
            self._wal_bytes = 0

    def restore_reserve(self) -> None:
        """Try to recreate the emergency space reserve after the disk was full. On success, clear `is_full`.

        Raises `OSError`.
        """
        self.is_full = self.is_full and not self._reserve.refill()

    def measure_space(self) -> DiskSpace:
        """Return the free space and the size limit of the volume. Raises `OSError` or `sqlite3.Error`."""
        pages, free_pages = schema.read_page_counts(self._connection)
        # The main file will grow by this many bytes at the next checkpoint.
        growth = pages * _PAGE_BYTES - self._path.stat().st_size
        free = disk_space.free_bytes(self._directory) - growth + free_pages * _PAGE_BYTES
        if self.is_full:
            free -= self._reserve.size_bytes // 2
        limit = free + (pages - free_pages) * _PAGE_BYTES
        return DiskSpace(self.is_full, min(free, PLENTY_BYTES), min(limit, PLENTY_BYTES))

    def close(self) -> None:
        """Close and unlock the volume. Errors are ignored, because all commits are already on stable storage."""
        with suppress(OSError):
            self._watermark.sync()
        with suppress(OSError):
            self._watermark.close()
        with suppress(sqlite3.Error):
            self._connection.close()

    def _check_directory(self, member: MemberId) -> DurablePosition | None:
        """Check that this process can access the volume, and that the volume belongs to `member`. No file is modified.

        Return the last write position from the watermark file, or `None` if that file is missing. Raises
        `VolumeUnusable`.
        """
        check_access(self._directory)
        watermark = integrity.read_watermark(self._directory)
        if self._path.exists() and self._path.stat().st_size > 0:
            schema.check_owner_without_opening(self._path, member)
        elif watermark is not None and watermark.batch > 0:
            self._raise_data_lost(watermark, "the file is missing or empty")
        return watermark

    def _check_owner(self, member: MemberId, watermark: DurablePosition | None) -> DurablePosition:
        schema.check_owner(self._connection, self._path, member)
        if watermark is None:
            raise VolumeUnusable(
                f"the file {integrity.WATERMARK_FILE} is missing from {self._directory}, so raftq cannot check "
                f"whether the volume has lost data. {integrity.REJOIN_ADVICE}"
            )
        return watermark

    def _migrate(self) -> None:
        """Migrate the volume if it has an earlier format. Raises `VolumeUnusable` if the volume is damaged."""
        try:
            self._with_reserve(lambda: migrate(self._connection, self._path, self._recorded_position))
        except DamagedRecord as damage:
            self._raise_damaged(str(damage))
        except DataLost as loss:
            self._raise_data_lost(self._recorded_position, str(loss))
        integrity.rename_earlier_watermark(self._directory)

    def _create(self, member: MemberId, watermark: DurablePosition | None) -> DurablePosition:
        """Initialize a blank volume for `member`, and give it a new random ID (its incarnation).

        After a crash during this call, the volume is either still blank or complete. The directory is synced first, and
        the tables and their first rows are then written in one transaction.
        """
        if watermark is not None and watermark.batch > 0:
            self._raise_data_lost(watermark, "the database has no tables")
        share_with_group(self._path)  # SQLite creates its write-ahead log with the same mode
        integrity.create_watermark(self._directory)
        schema.set_durability(self._connection, self._path)
        schema.sync_path(self._directory)
        owner = VolumeOwner(member, Incarnation(secrets.token_hex(8)), Generation(0), None)
        base = LogBase(log_table.initial_log_start(owner.incarnation), None)
        schema.create_tables(self._connection, owner, base, BatchNumber(1))
        # `schema.check_owner_without_opening` reads the owner from the main file.
        self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        return integrity.EMPTY_POSITION

    @property
    def _next_batch(self) -> BatchNumber:
        return BatchNumber(self._batch + 1)

    def _commit_statements(self, statements: Sequence[Statement]) -> None:
        self._with_reserve(lambda: self._execute(statements))
        for _, fields in statements:
            self._wal_bytes += _PAGE_BYTES + sum(len(field) for field in fields if isinstance(field, bytes))

    def _with_reserve(self, work: Callable[[], object]) -> None:
        """Call `work`. If the disk is full, release the emergency reserve and retry once.

        There is no retry after a failed sync, or if the reserve file is already gone.
        """
        self._timer.start()
        try:
            work()
        except (sqlite3.Error, OSError) as error:
            if not is_disk_full(error, self._directory):
                raise
            self.is_full = self._has_unneeded_pages = True
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            if not self._reserve.release() or is_failed_sync(error):
                raise
            self._timer.start()
            work()

    def _execute(self, statements: Sequence[Statement]) -> None:
        # A single statement is its own transaction. Omitting BEGIN and COMMIT saves two calls, each of which would
        # release and reacquire the GIL.
        if len(statements) == 1:
            self._connection.execute(*statements[0])
        else:
            self._connection.execute("BEGIN IMMEDIATE")
            for statement in statements:
                self._connection.execute(*statement)
            self._connection.execute("COMMIT")

    def _raise_unusable(self, error: Exception) -> NoReturn:
        code = getattr(error, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_BUSY:
            raise VolumeLocked(f"{self._path} is locked by another process; stop that process first") from error
        if is_disk_full(error, self._directory):
            raise VolumeUnusable(
                f"cannot open volume {self._directory}: the disk is full; free some space, then restart"
            ) from error
        if code == sqlite3.SQLITE_NOTADB:
            raise VolumeUnusable(
                f"{self._path} is damaged or is not an SQLite database. If this is the wrong directory, specify the "
                f"right one. Otherwise check the disk. {integrity.REJOIN_ADVICE}"
            ) from error
        if schema.is_damage(error):
            raise VolumeUnusable(
                f"{self._path} is damaged ({error}); check the disk. {integrity.REJOIN_ADVICE}"
            ) from error
        raise VolumeUnusable(
            f"{self._path} cannot be read or written ({error}); check the disk and how it is mounted, then restart"
        ) from error

    def _raise_damaged(self, what: str) -> NoReturn:
        raise VolumeUnusable(
            f"{self._path} is damaged: {what} does not match its checksum, so the database cannot be trusted; check "
            f"the disk. {integrity.REJOIN_ADVICE}"
        )

    def _raise_data_lost(self, watermark: DurablePosition, found: str) -> NoReturn:
        raise VolumeUnusable(
            f"{self._path} {LOST_DATA} {watermark.batch} database transactions (up to Raft log "
            f"index {watermark.last_index}), but {found}. The database may have been replaced by an older copy, or its "
            f"-wal file may have been deleted. If a backup tool has restored all volumes, keep them; on Kubernetes, "
            "raftq salvage saves their data (see docs/restore-volumes.md). If only this volume is affected, put the "
            f"missing files back if you can. {integrity.REJOIN_ADVICE}"
        )


def _moves_log_base(write: Write) -> bool:
    return write.finalized_snapshot is not None or write.compaction is not None


def _transactions(writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
    """Group `writes` into transactions.

    A write that finalizes a snapshot or compacts the log gets its own transaction.
    """
    group: list[Write] = []
    for write in writes:
        if _moves_log_base(write) and group:
            yield group
            group = []
        group.append(write)
        if _moves_log_base(write):
            yield group
            group = []
    if group:
        yield group


def checkpoint_bytes(incarnation: Incarnation) -> int:
    """Return this volume's own limit of SQLite's write-ahead log, in bytes (see `CHECKPOINT_BYTES`)."""
    return CHECKPOINT_BYTES // 2 + crc32(incarnation.encode()) % CHECKPOINT_BYTES
