"""Limits how much the server reads from its sockets before the handlers have seen it.

The event loop reads from every ready socket before it runs any handler, so the limits on request bodies cannot count
these bytes. With the loop's own read size of 256 kB, 2,048 connections would exceed an agent's memory limit in one
iteration. A connection therefore reads large pieces only of a body that is being received or discarded.

Even a small read from each connection would delay Raft's heartbeats. Once an iteration has read `TURN_BYTES`, a
connection therefore gets only enough for a small request, and waits in line if it has more.

What is not read yet waits in the kernel. Its receive buffers keep their size, because a small TCP window would slow
down the uploads of distant clients.
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

TINY_READ_BYTES: Final = 2 << 10
SMALL_READ_BYTES: Final = 16 << 10
LARGE_READ_BYTES: Final = 256 << 10
TURN_BYTES: Final = 2 << 20
_RESUMED_PER_TURN: Final = 64


class ReadBudget:
    """The one buffer into which all connections of a server read, and how much they have read in this iteration."""

    def __init__(self) -> None:
        self._large = memoryview(bytearray(LARGE_READ_BYTES))
        self._small = self._large[:SMALL_READ_BYTES]
        self._tiny = self._large[:TINY_READ_BYTES]
        self._share = self._large
        """The buffer for a body. Sockets are read in a stable order, so the first must leave some for the last.

        That relies on aiohttp, which pauses a socket after a large read until the handler has taken the bytes.
        """
        self._reads = 0
        self._read_bytes = 0
        self._is_turn_due = False
        self._waiting: dict[asyncio.Transport, None] = {}

    def buffer(self, is_for_body: bool) -> memoryview:
        if self._read_bytes >= TURN_BYTES:
            return self._tiny
        return self._share if is_for_body else self._small

    def count_read(self, socket: asyncio.Transport, size_bytes: int) -> None:
        """Record a read from `socket`. Pause the socket if it may have more, and this iteration has read enough."""
        self._waiting.pop(socket, None)  # its protocol has resumed it, and may have paused it again for its own reasons
        if size_bytes >= TINY_READ_BYTES:
            self._reads += 1
            self._read_bytes += size_bytes
            if self._read_bytes >= TURN_BYTES and socket.is_reading():
                socket.pause_reading()
                self._waiting[socket] = None
            self._begin_turn_soon()

    def _begin_turn_soon(self) -> None:
        if not self._is_turn_due:
            self._is_turn_due = True
            asyncio.get_running_loop().call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._is_turn_due = False
        self._share = self._large[: max(SMALL_READ_BYTES, TURN_BYTES // (self._reads + 1))]
        self._reads = 0
        self._read_bytes = 0
        for socket in list(islice(self._waiting, _RESUMED_PER_TURN)):
            del self._waiting[socket]
            socket.resume_reading()
        if self._waiting:
            self._begin_turn_soon()


class SizedReads(asyncio.BufferedProtocol):
    """Stands between a socket and `protocol`, and reads only as much at once as `budget` allows.

    It has to be a separate object, because uvloop ignores `get_buffer` in a subclass of `asyncio.Protocol`.
    """

    __slots__ = ("_budget", "_buffer", "_expects_body", "_protocol", "_socket")
    _buffer: memoryview

    def __init__(
        self,
        socket: asyncio.Transport,
        protocol: asyncio.Protocol,
        budget: ReadBudget,
        expects_body: Callable[[], bool],
    ) -> None:
        self._socket = socket
        self._budget = budget
        self._protocol = protocol
        self._expects_body = expects_body

    def get_buffer(self, sizehint: int) -> memoryview:
        self._buffer = self._budget.buffer(self._expects_body())
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._protocol.data_received(self._buffer[:nbytes].tobytes())
        self._budget.count_read(self._socket, nbytes)

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()
