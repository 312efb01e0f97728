"""A small JSON file with a checksum beside the database, whose owner also works without it.

A file that is damaged or was written by another program is ignored, and a failure to write is logged once. The file is
not synced. Its name must not begin with `raftq.`, because a member refuses to start if such a file is unreadable.
"""

import asyncio
import logging
import os
import stat
import threading
from pathlib import Path
from zlib import crc32

import msgspec

from raftq_k8s.storage.permissions import share_with_group
from raftq_k8s.util.control_loop import ControlLoop

MAX_BYTES = 64 << 10

log = logging.getLogger(__name__)


class _File(msgspec.Struct, frozen=True):
    checksum: int
    content: msgspec.Raw


def encode(value: msgspec.Struct) -> bytes:
    content = msgspec.json.encode(value)
    return msgspec.json.encode(_File(crc32(content), msgspec.Raw(content)))


def decode[T: msgspec.Struct](data: bytes, kind: type[T]) -> T:
    """Decode a file's bytes. Raise `ValueError` if they are malformed or their checksum is wrong."""
    file = msgspec.json.decode(data, type=_File)
    if crc32(file.content) != file.checksum:
        raise ValueError("the file's checksum does not match its content")
    return msgspec.json.decode(file.content, type=kind)


class SmallFile[T: msgspec.Struct]:
    def __init__(self, path: Path, kind: type[T], description: str) -> None:
        """All fields of `kind` must have defaults. `description` names the content in log messages."""
        self._path = path
        self._kind = kind
        self._description = description
        self._writing = threading.Lock()
        self._loop = ControlLoop(log)

    async def read(self) -> T:
        """Return the content, or the defaults if the file is missing or unusable."""
        try:
            return decode(await asyncio.to_thread(self._read), self._kind)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, RecursionError) as error:  # `ValueError` covers msgspec's errors
            log.warning("ignoring %s in %s, because the file cannot be read: %s", self._description, self._path, error)
        return self._kind()

    async def write(self, value: T) -> bool:
        """Replace the file atomically, and return whether that has succeeded."""
        try:
            await asyncio.to_thread(self._write, encode(value))
        except OSError as error:
            self._loop.report(f"cannot save {self._description} to {self._path}", error.strerror)
            return False
        return True

    def _read(self) -> bytes:
        descriptor = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # opening a pipe does not block
        with os.fdopen(descriptor, "rb") as file:
            found = os.fstat(descriptor)
            if not stat.S_ISREG(found.st_mode) or found.st_size > MAX_BYTES:
                raise ValueError("the file is too large or is not a regular file")
            return file.read(MAX_BYTES)

    def _write(self, data: bytes) -> None:
        new = self._path.with_suffix(".new")
        with self._writing:  # the thread of a cancelled call may still be running
            new.unlink(missing_ok=True)  # remove any leftover first, because opening a named pipe would block
            try:
                with new.open("xb") as file:
                    share_with_group(new)
                    file.write(data)
                new.replace(self._path)
            finally:
                new.unlink(missing_ok=True)
