"""Reserves emergency disk space on a volume, and paces the deletion of obsolete database rows.

On a full disk, a volume could neither record votes nor shrink through compaction. A *reserve* file therefore
preallocates some blocks. When a write finds no space, the reserve is deleted and the write is retried once. The volume
then counts as *full* until twice the size of the reserve is free, because otherwise the new reserve would fill the disk
again. The reserve is less effective on file systems that deduplicate or compress blocks, or that use copy-on-write.

SQLite recognizes only one of the errors with which file systems report a lack of space. With a quota, and on network
file systems, it reports a failed write or sync, just as it does for a broken disk. Writing a small probe file next to
the database tells the two cases apart. After a failed write, the transaction is retried. After a failed sync, the
content of the disk is unknown, so the volume fails with `DiskFull`. When it is opened again, it can use the space that
the reserve occupied.

Compaction leaves obsolete rows (garbage) behind. They are deleted in small steps between commits, because deleting a
long log in one transaction would delay every write. Members compact at about the same time, and a disk that is busy
deleting is slow to sync anything else. The steps are therefore paced by the write rate, fast enough that the garbage of
one compaction is gone well before the next compaction.

Deleted rows leave free pages in the database, which new rows can reuse. Pages that will not be needed soon are then
returned to the file system, also in small steps. A full volume returns all its free pages, to make room for the
reserve.
"""

import errno
import os
import sqlite3
from collections.abc import Iterable
from pathlib import Path

from raftq_k8s.storage.permissions import share_with_group

RESERVE_FILE = "raftq.reserve"
RESERVE_BYTES = 1 << 20

STEP_ROWS = 64
STEP_BYTES = 1 << 18
"""Approximate limit on the bytes of obsolete rows that are deleted at a time. `STEP_ROWS` limits their number."""

IDLE_S = 0.02
"""Seconds between deletions of obsolete database rows while the volume is idle."""

STEP_PAGES = 64
"""Maximum number of unused database pages that are released to the file system at a time.

The number is small because SQLite may have to move a used page for each released one.
"""

KEPT_PAGES = 1 << 13
"""Number of unused database pages (32 MiB) that are kept for reuse when the database file is shrunk.

Twice the number of used pages is kept in addition. No pages are kept while the disk is full.
"""

_BATCHES_PER_STEP = STEP_ROWS // 4
_BYTES_PER_STEP = STEP_BYTES // 2
"""Number of written bytes that triggers the next deletion of obsolete database rows.

A deletion is also due after `_BATCHES_PER_STEP` commits. A commit adds at most one row to the log, so rows are deleted
faster than they are written.
"""

_DISK_FULL = frozenset({errno.ENOSPC, errno.EDQUOT})
_FAILED_SYNCS = frozenset({sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_DIR_FSYNC})
_FAILED_WRITES = _FAILED_SYNCS | {sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_TRUNCATE}
_PROBE_FILE = "raftq.probe-wal"
"""Name of the temporary file that is written to test whether the disk is full.

It ends in `-wal`, so that rules based on file names treat it like SQLite's write-ahead log.
"""
_CANNOT_ALLOCATE = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})
"""The `errno` values with which a file system reports that it does not support `fallocate`."""
_ZEROS = bytes(1 << 16)


def is_disk_full(error: BaseException, directory: Path) -> bool:
    """Return whether `error` was caused by a lack of disk space in `directory`. This may write a probe file there."""
    if isinstance(error, sqlite3.Error):
        code = getattr(error, "sqlite_errorcode", None)
        return code == sqlite3.SQLITE_FULL or (code in _FAILED_WRITES and not _has_space(directory))
    return isinstance(error, OSError) and error.errno in _DISK_FULL


def is_failed_sync(error: BaseException) -> bool:
    """Return whether `error` reports a failed `fsync` in SQLite.

    After that error, it is unknown which data reached the disk.
    """
    return getattr(error, "sqlite_errorcode", None) in _FAILED_SYNCS


def _has_space(directory: Path) -> bool:
    """Write a 64 KiB test file in `directory`. Return `False` if that fails for lack of space, otherwise `True`."""
    path = directory / _PROBE_FILE
    try:
        with path.open("wb", buffering=0) as probe:
            probe.write(_ZEROS)
            os.fsync(probe.fileno())
    except OSError as error:
        return error.errno not in _DISK_FULL
    finally:
        path.unlink(missing_ok=True)
    return True


class DiskReserve:
    """The reserve file that the top of this module describes. A size of 0 disables it."""

    def __init__(self, directory: Path, size_bytes: int) -> None:
        self._path = directory / RESERVE_FILE
        self.size_bytes = size_bytes

    def fill(self) -> bool:
        """Allocate the reserve file. Return `False` if the disk lacks the space; other failures raise `OSError`."""
        held = self._held_bytes
        if held == self.size_bytes:
            return True
        if free_bytes(self._path.parent) < self.size_bytes - held:
            return False
        try:
            self._allocate()
        except OSError as error:
            if not is_disk_full(error, self._path.parent):
                raise
            self.release()
            return False
        return True

    def refill(self) -> bool:
        """Try to recreate the reserve file, and return whether that succeeded.

        The disk's free space must be at least twice the file's size.
        """
        return free_bytes(self._path.parent) >= 2 * self.size_bytes and self.fill()

    def release(self) -> bool:
        """Delete the reserve file. Return whether that freed any space."""
        if self._held_bytes == 0:
            return False
        self._path.unlink()
        return True

    def _allocate(self) -> None:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o660)
        try:
            share_with_group(self._path)
            self._allocate_blocks(descriptor)
            os.ftruncate(descriptor, self.size_bytes)
        finally:
            os.close(descriptor)

    def _allocate_blocks(self, descriptor: int) -> None:
        if self.size_bytes == 0:
            return
        try:
            if not hasattr(os, "posix_fallocate"):  # macOS
                raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
            os.posix_fallocate(descriptor, 0, self.size_bytes)
        except OSError as error:
            if error.errno not in _CANNOT_ALLOCATE:
                raise
            for offset in range(0, self.size_bytes, len(_ZEROS)):
                os.pwrite(descriptor, _ZEROS[: self.size_bytes - offset], offset)
            os.fsync(descriptor)

    @property
    def _held_bytes(self) -> int:
        return self._path.stat().st_size if self._path.exists() else 0


def free_bytes(directory: Path) -> int:
    """Return the number of bytes available to unprivileged processes on the file system of `directory`."""
    found = os.statvfs(directory)
    return found.f_bavail * found.f_frsize


def used_bytes(directory: Path) -> int:
    """Return the disk space, in bytes, that the files in `directory` occupy. Subdirectories are not counted.

    This includes the file that reserves emergency space.
    """
    return sum(file.stat().st_blocks * 512 for file in os.scandir(directory) if file.is_file())


class GarbagePace:
    """Decides how often to delete obsolete rows, based on the number and size of recent commits."""

    def __init__(self) -> None:
        self._batches = 0
        self._size_bytes = 0

    def steps_due(self, batch_bytes: int) -> int:
        """Record a commit of `batch_bytes` bytes, and return how many steps of deleting obsolete rows are due."""
        self._batches += 1
        self._size_bytes += batch_bytes
        due = max(self._batches // _BATCHES_PER_STEP, self._size_bytes // _BYTES_PER_STEP)
        if due:
            self._batches = 0
            self._size_bytes %= _BYTES_PER_STEP
        return due


def last_key_of_steps(steps: int, rows: Iterable[tuple[int, int]]) -> int | None:
    """Return the key up to which obsolete database rows should be deleted next.

    Rows are taken until their total size reaches `steps * STEP_BYTES`. `rows` yields the key and the size in bytes of
    at most `steps * STEP_ROWS` obsolete rows, ordered by key. Return `None` if it is empty.
    """
    last: int | None = None
    size = 0
    for last, length in rows:  # noqa: B007  (`last` is returned after the loop)
        size += length
        if size >= steps * STEP_BYTES:
            break
    return last
