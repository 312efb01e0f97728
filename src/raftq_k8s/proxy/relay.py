"""Copies bytes between two TCP connections, with half-close, back-pressure and keep-alive.

One side is read only while the kernel accepts everything that is written to the other side. The process therefore holds
at most one chunk for each direction.
"""

import asyncio
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import cast

CHUNK_BYTES = 32 << 10
_HELD_BYTES = 4 << 10
"""Size of the one read before `join`. It is small, because thousands of clients may wait for a leader."""

_BUFFER = memoryview(bytearray(CHUNK_BYTES))
"""The receive buffer of all connections. Its content is copied before the event loop reads again."""
_KEEP_ALIVE = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 3))
    if hasattr(socket, name)
]
_NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)


class RelayEnd(asyncio.BufferedProtocol):
    """One TCP connection. It holds back what it receives until `join` is called."""

    __slots__ = ("_has_eof", "_held", "_other", "on_lost", "transport")

    def __init__(self) -> None:
        self.on_lost: Callable[[], None] | None = None
        self._other: RelayEnd | None = None
        self._held = b""
        self._has_eof = False

    def join(self, other: "RelayEnd") -> None:
        """Start copying in both directions."""
        self._other, other._other = other, self
        for source, sink in (self, other), (other, self):
            if source._held and not (source.transport.is_closing() or sink.transport.is_closing()):
                source.transport.resume_reading()
                sink.transport.write(source._held)
                source._held = b""
            if source._has_eof:
                source.eof_received()

    def reset(self) -> None:
        """Close the connection and discard unsent data, which the kernel could otherwise deliver much later."""
        if not self.transport.is_closing():
            with suppress(OSError):
                self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(0)
        with suppress(OSError):  # the peer may already have reset the connection
            set_option = transport.get_extra_info("socket").setsockopt
            for option in _KEEP_ALIVE:
                set_option(*option)

    def get_buffer(self, sizehint: int) -> memoryview:
        return _BUFFER if self._other else _BUFFER[:_HELD_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        if (other := self._other) is None:
            self._held += _BUFFER[:nbytes]
            if self._held:
                self.transport.pause_reading()
        elif not other.transport.is_closing():
            other.transport.write(_BUFFER[:nbytes].tobytes())

    def eof_received(self) -> bool:
        self._has_eof = True
        if (other := self._other) is not None and not other.transport.is_closing():
            if other._has_eof:
                other.transport.close()
            else:
                with suppress(OSError):
                    other.transport.write_eof()
        return True

    def pause_writing(self) -> None:
        if self._other is not None and not self._other.transport.is_closing():
            self._other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None and not self._other.transport.is_closing():
            self._other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._other is not None and exc is not None:
            self._other.reset()  # an orderly close would make a truncated stream look complete
        elif self._other is not None:
            self._other.transport.close()
        if self.on_lost is not None:
            self.on_lost()
        self._other = self.on_lost = None  # free the connection without the garbage collector
