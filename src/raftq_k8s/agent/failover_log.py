"""Saves the leader changes that this member has seen to a file, so that the history survives restarts.

The history is kept in a small file next to the database, and is only informational: elections, labels and writes do not
depend on it. A file that is damaged, was written by another program or belongs to another cluster is ignored. A failure
to write the file is logged once.

The file is written a few seconds after a leader change, when the election no longer needs the disk. It is not synced,
because after a power failure the other members still have the history. Its name does not begin with `raftq.`, because a
member refuses to start if a file with that prefix is unreadable.

Format 2 adds the optional field `cause` to each failover of format 1. Format 3 adds the cause `api-unreachable`,
format 4 the cause `pod-not-selected`, format 5 the optional field `closed_port`, and format 6 the cause `disk-stalled`.
A reader of any format can read the others.
"""

import asyncio
import contextlib
import logging
import os
import stat
import threading
from collections.abc import Sequence
from pathlib import Path
from zlib import crc32

import msgspec

from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import Failover, merge_failovers
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.storage.permissions import share_with_group
from raftq_k8s.util.control_loop import ControlLoop

FILE = "failovers.json"
MAX_BYTES = 64 << 10
"""The full history of 50 failovers is smaller, so a larger file is treated as invalid."""
WRITE_DELAY_S = 5.0

log = logging.getLogger(__name__)


class Remembered(msgspec.Struct, frozen=True):
    """The content of the failover history file: a cluster's ID and its failovers, oldest first."""

    cluster: ClusterId | None = None
    failovers: tuple[Failover, ...] = ()


class _File(msgspec.Struct, frozen=True):
    checksum: int
    content: msgspec.Raw


def encode(remembered: Remembered) -> bytes:
    content = msgspec.json.encode(remembered)
    return msgspec.json.encode(_File(crc32(content), msgspec.Raw(content)))


def decode(data: bytes) -> Remembered:
    """Decode the failover history file. Raise `ValueError` if it is malformed or its checksum is wrong."""
    file = msgspec.json.decode(data, type=_File)
    if crc32(file.content) != file.checksum:
        raise ValueError("the file's checksum does not match its content")
    return msgspec.json.decode(file.content, type=Remembered)


class FailoverLog:
    def __init__(self, node: Raftq, directory: Path) -> None:
        self._node = node
        self._path = directory / FILE
        self._earlier: Remembered | None = None
        """The failover history that was read from the file at startup. It is `None` until the file has been read."""
        self._written: Remembered | None = None
        self._writing = threading.Lock()
        self._loop = ControlLoop(log)

    def failovers(self) -> tuple[Failover, ...]:
        """Return the most recent failovers that this member saw, oldest first."""
        seen = self._node.failovers()
        record = self._node.bootstrap_record
        if self._earlier is None or record is None or self._earlier.cluster != record.cluster:
            return seen
        return merge_failovers({self._node.status().member: (*self._earlier.failovers, *seen)})

    async def run(self) -> None:
        """Load the failover history, and save it after each leader change until the Raft node stops."""
        if self._earlier is None:
            self._earlier = self._written = await asyncio.to_thread(self._read)
        with contextlib.suppress(NotStarted):
            while True:
                leadership = self._node.leadership()
                await self.save()
                await self._node.next_leadership(leadership)
                await asyncio.sleep(WRITE_DELAY_S)

    async def save(self) -> None:
        """Save the failover history if it has changed, unless the volume is full. Errors are logged, not raised."""
        record = self._node.bootstrap_record
        if self._earlier is None or record is None or self._node.status().volume_full:
            return
        remembered = Remembered(record.cluster, self.failovers())
        if _terms(remembered) != _terms(self._written):
            await asyncio.to_thread(self._write, remembered)

    def _read(self) -> Remembered:
        try:
            return decode(_read_file(self._path))
        except FileNotFoundError:
            return Remembered()
        except (OSError, ValueError, RecursionError) as error:  # `ValueError` covers msgspec's errors
            log.warning("ignoring the failover history in %s, because it cannot be read: %s", self._path, error)
            return Remembered()

    def _write(self, remembered: Remembered) -> None:
        new = self._path.with_suffix(".new")
        with self._writing:
            try:
                new.unlink(missing_ok=True)  # remove any leftover first, because opening a named pipe would block
                try:
                    with new.open("xb") as file:
                        share_with_group(new)
                        file.write(encode(remembered))
                    new.replace(self._path)
                finally:
                    new.unlink(missing_ok=True)
            except OSError as error:
                self._loop.report(f"cannot save the failover history to {self._path}", error.strerror)
            else:
                self._written = remembered


def _terms(remembered: Remembered | None) -> Sequence[object]:
    """Return the values by which two failover histories are compared: the cluster ID and the failovers' terms.

    The times of the failovers are omitted, because they vary slightly each time they are computed.
    """
    return [] if remembered is None else [remembered.cluster, *(each.term for each in remembered.failovers)]


def _read_file(path: Path) -> bytes:
    """Read the file. Raise `OSError`, or `ValueError` if it is too large or is not a regular file."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # opening a pipe does not block
    with os.fdopen(descriptor, "rb") as file:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode) or found.st_size > MAX_BYTES:
            raise ValueError("the file is too large or is not a regular file")
        return file.read(MAX_BYTES)
