"""Limits how much the server reads from its sockets before the handlers have seen it.

The event loop reads from every ready socket before it runs any handler, so the limits on request bodies cannot count
these bytes. With the loop's own read size of 256 kB, 2,048 connections would exceed an agent's memory limit in one
iteration. Most connections therefore read little at a time, and only a few read large pieces of their bodies.

What is not read yet waits in the kernel. Its receive buffers keep their size, because a small TCP window would slow
down the uploads of distant clients.
"""

import asyncio
from collections.abc import Callable
from typing import Final

SMALL_READ_BYTES: Final = 16 << 10
LARGE_READ_BYTES: Final = 256 << 10
LARGE_READERS: Final = 16
"""Number of connections that may read `LARGE_READ_BYTES` at once. The others continue with small reads."""


class ReadBuffers:
    """The one buffer into which all connections of a server read, and the permits to use all of it."""

    def __init__(self) -> None:
        self._large = memoryview(bytearray(LARGE_READ_BYTES))
        self.small = self._large[:SMALL_READ_BYTES]
        self._large_readers: set[object] = set()

    def largest_for(self, connection: object) -> memoryview:
        """Return the large buffer if `connection` has or gets a permit, which it keeps until `release` is called."""
        if len(self._large_readers) < LARGE_READERS:
            self._large_readers.add(connection)
        return self._large if connection in self._large_readers else self.small

    def release(self, connection: object) -> None:
        self._large_readers.discard(connection)


class SizedReads(asyncio.BufferedProtocol):
    """Stands between a socket and `protocol`, and reads at most as much at once as `choose_buffer` has room for.

    It has to be a separate object, because uvloop ignores `get_buffer` in a subclass of `asyncio.Protocol`.
    """

    __slots__ = ("_buffer", "_choose_buffer", "_protocol")
    _buffer: memoryview

    def __init__(self, protocol: asyncio.Protocol, choose_buffer: Callable[[], memoryview]) -> None:
        self._protocol = protocol
        self._choose_buffer = choose_buffer

    def get_buffer(self, sizehint: int) -> memoryview:
        self._buffer = self._choose_buffer()
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._protocol.data_received(self._buffer[:nbytes].tobytes())

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()
