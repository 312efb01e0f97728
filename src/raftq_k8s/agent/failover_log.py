"""The failovers that this member remembers, also those before the last start of its process.

They are kept in a small file beside the database, for people alone. Nothing that elects, labels or writes relies on it.
A file that is damaged, foreign or of another cluster counts as none, and one that cannot be written is reported once.
It is written some seconds after a change of leader, when the disk is no longer needed for the election, and without a
sync: after a power failure the other members remember. Its name does not begin with `raftq.`, because a member does not
start with files of that name that it may not read.

Format 2 adds the optional field `cause` to each failover of format 1. A reader of either format can read the other.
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

from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import Failover, merge_failovers
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.storage.permissions import share_with_group

FILE = "failovers.json"
MAX_BYTES = 64 << 10
"""Longer than 50 failovers, whatever the members are called. A longer file is foreign."""
WRITE_DELAY_S = 5.0
"""From a change of leader to the write."""

log = logging.getLogger(__name__)


class Remembered(msgspec.Struct, frozen=True):
    """Failovers of one cluster, oldest first."""

    cluster: ClusterId | None = None
    failovers: tuple[Failover, ...] = ()


class _File(msgspec.Struct, frozen=True):
    checksum: int
    content: msgspec.Raw


def encode(remembered: Remembered) -> bytes:
    content = msgspec.json.encode(remembered)
    return msgspec.json.encode(_File(crc32(content), msgspec.Raw(content)))


def decode(data: bytes) -> Remembered:
    """Raises `ValueError`."""
    file = msgspec.json.decode(data, type=_File)
    if crc32(file.content) != file.checksum:
        raise ValueError("wrong checksum")
    return msgspec.json.decode(file.content, type=Remembered)


class FailoverLog:
    def __init__(self, node: Raftq, directory: Path) -> None:
        self._node = node
        self._path = directory / FILE
        self._earlier: Remembered | None = None
        """What the file had at the start. `None` until it was read."""
        self._written: Remembered | None = None
        self._writing = threading.Lock()
        self._loop = ControlLoop(log)

    def failovers(self) -> tuple[Failover, ...]:
        """The latest failovers that this member saw, newest last."""
        seen, record = self._node.failovers(), self._node.bootstrap_record
        if self._earlier is None or record is None or self._earlier.cluster != record.cluster:
            return seen
        return merge_failovers({self._node.status().member: (*self._earlier.failovers, *seen)})

    async def run(self) -> None:
        """Read the file, and write it after changes of leader, until the node stops."""
        if self._earlier is None:
            self._earlier = self._written = await asyncio.to_thread(self._read)
        with contextlib.suppress(NotStarted):
            while True:
                leadership = self._node.leadership()
                await self.save()
                await self._node.next_leadership(leadership)
                await asyncio.sleep(WRITE_DELAY_S)

    async def save(self) -> None:
        """Write the file if there are new failovers, and space. Raises nothing."""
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
        except (OSError, ValueError, RecursionError) as error:  # also those of msgspec
            log.warning("the earlier failovers in %s cannot be read, and are forgotten: %s", self._path, error)
            return Remembered()

    def _write(self, remembered: Remembered) -> None:
        new = self._path.with_suffix(".new")
        with self._writing:
            try:
                new.unlink(missing_ok=True)  # whatever it is: opening a pipe would block
                try:
                    with new.open("xb") as file:
                        share_with_group(new)
                        file.write(encode(remembered))
                    new.replace(self._path)
                finally:
                    new.unlink(missing_ok=True)
            except OSError as error:
                self._loop.report(f"the failovers cannot be kept in {self._path}", error.strerror)
            else:
                self._written = remembered


def _terms(remembered: Remembered | None) -> Sequence[object]:
    """What tells whether there is something new: times vary a little each time that they are calculated."""
    return [] if remembered is None else [remembered.cluster, *(each.term for each in remembered.failovers)]


def _read_file(path: Path) -> bytes:
    """Raises `OSError`, or `ValueError` for what is no small file."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # opening a pipe does not block
    with os.fdopen(descriptor, "rb") as file:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode) or found.st_size > MAX_BYTES:
            raise ValueError("another program has written it")
        return file.read(MAX_BYTES)
