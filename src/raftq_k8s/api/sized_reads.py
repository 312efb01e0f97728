"""Limits how much the server reads from its sockets before the handlers have seen it.

The event loop reads from every ready socket before it runs any handler, so the limits on request bodies cannot count
these bytes. With the loop's own read size of 256 kB, 2,048 connections would exceed an agent's memory limit in one
iteration. Most connections therefore read little at a time, and only a few read large pieces of their bodies.

Even a small read from each of them would delay Raft's heartbeats. After `FULL_READS_PER_TURN` reads that filled their
buffer, a connection therefore gets only enough for a small request, and waits in line if it has more.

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
LARGE_READERS: Final = 16
"""Number of connections that may read `LARGE_READ_BYTES` at once. The others continue with small reads."""
FULL_READS_PER_TURN: Final = 128


class ReadBuffers:
    """The one buffer into which all connections of a server read, and the permits to use all of it."""

    def __init__(self) -> None:
        self._large = memoryview(bytearray(LARGE_READ_BYTES))
        self._small = self._large[:SMALL_READ_BYTES]
        self._tiny = self._large[:TINY_READ_BYTES]
        self._large_readers: set[object] = set()
        self._full_reads = 0
        """Number of reads that have filled their buffer in this iteration of the event loop."""
        self._is_turn_due = False
        self._waiting: dict[asyncio.Transport, None] = {}

    @property
    def small(self) -> memoryview:
        return self._small if self._full_reads < FULL_READS_PER_TURN else self._tiny

    def largest_for(self, connection: object) -> memoryview:
        """Return the large buffer if `connection` has or gets a permit, which it keeps until `release` is called."""
        if len(self._large_readers) < LARGE_READERS:
            self._large_readers.add(connection)
        return self._large if connection in self._large_readers else self.small

    def release(self, connection: object) -> None:
        self._large_readers.discard(connection)

    def count_read(self, socket: asyncio.Transport, is_full: bool) -> None:
        """Record a read from `socket`. Pause the socket if it has more data, and this iteration has read enough."""
        self._waiting.pop(socket, None)  # its protocol has resumed it, and may have paused it again for its own reasons
        if is_full:
            self._full_reads += 1
            if self._full_reads > FULL_READS_PER_TURN and socket.is_reading():
                socket.pause_reading()
                self._waiting[socket] = None
            self._begin_turn_soon()

    def _begin_turn_soon(self) -> None:
        if not self._is_turn_due:
            self._is_turn_due = True
            asyncio.get_running_loop().call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._is_turn_due = False
        self._full_reads = 0
        for socket in list(islice(self._waiting, FULL_READS_PER_TURN // 2)):  # a TLS record can take two reads
            del self._waiting[socket]
            socket.resume_reading()
        if self._waiting:
            self._begin_turn_soon()


class SizedReads(asyncio.BufferedProtocol):
    """Stands between a socket and `protocol`, and reads at most as much at once as `choose_buffer` has room for.

    It has to be a separate object, because uvloop ignores `get_buffer` in a subclass of `asyncio.Protocol`.
    """

    __slots__ = ("_buffer", "_buffers", "_choose_buffer", "_protocol", "_socket")
    _buffer: memoryview

    def __init__(
        self,
        socket: asyncio.Transport,
        protocol: asyncio.Protocol,
        buffers: ReadBuffers,
        choose_buffer: Callable[[], memoryview],
    ) -> None:
        self._socket = socket
        self._buffers = buffers
        self._protocol = protocol
        self._choose_buffer = choose_buffer

    def get_buffer(self, sizehint: int) -> memoryview:
        self._buffer = self._choose_buffer()
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._protocol.data_received(self._buffer[:nbytes].tobytes())
        self._buffers.count_read(self._socket, is_full=nbytes == len(self._buffer))

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()
