"""Bounds the memory of a connection, so that the connection limit fits the chart's memory limit.

A container's memory limit includes its socket buffers, which Linux lets grow to several MiB each. Each direction of a
connection therefore holds at most its receive buffer, one chunk in the process, and one unsent chunk in the kernel.
Bytes in flight are not limited, so a distant client downloads at full speed. A receiver that stops reading has none.

Buffers that fit 4,096 times are too small for fast transfers. Each direction starts with small buffers, and a limited
number of busy ones get large buffers. They keep them until they close, because TCP cannot retract a receive window.
"""

import socket
import sys
from contextlib import suppress
from typing import NamedTuple


class BufferSizes(NamedTuple):
    receive_bytes: int
    chunk_bytes: int

    @property
    def total_bytes(self) -> int:
        return self.receive_bytes + 2 * self.chunk_bytes


SMALL = BufferSizes(receive_bytes=24 << 10, chunk_bytes=8 << 10)
LARGE = BufferSizes(receive_bytes=128 << 10, chunk_bytes=32 << 10)
MAX_LARGE = 512

if sys.platform == "linux":
    import fcntl

    _SIOCOUTQNSD = 0x894B
    SMALL_OPTIONS = [
        (socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL.receive_bytes // 2),  # Linux doubles the value
        (socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 1),  # writable only when nothing is left to send
    ]
    _LARGE_OPTIONS = [
        (socket.SOL_SOCKET, socket.SO_RCVBUF, LARGE.receive_bytes // 2),
        (socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, 65535),  # a handshake with a small buffer rules out more
    ]
    SEND_FLAGS = int(socket.MSG_EOR)
    """Keeps Linux from appending to an unsent chunk, which it does regardless of TCP_NOTSENT_LOWAT."""

    def has_unsent_bytes(connection: socket.SocketType) -> bool:
        """Return whether written bytes still wait for the peer. The socket becomes writable when they have left."""
        try:
            fcntl.ioctl(connection.fileno(), _SIOCOUTQNSD, count := bytearray(4))
        except OSError:
            return False
        return any(count)

else:
    SMALL_OPTIONS: list[tuple[int, int, int]] = []
    _LARGE_OPTIONS: list[tuple[int, int, int]] = []
    SEND_FLAGS = 0

    def has_unsent_bytes(connection: socket.SocketType) -> bool:
        return False


class LargeBuffers:
    """The supply of large buffers, for all ports together."""

    def __init__(self, count: int = MAX_LARGE) -> None:
        self.available = count

    def grant(self, source: socket.SocketType) -> bool:
        """Enlarge the receive buffer of `source`. Return `False` if no large buffer is available."""
        if not self.available:
            return False
        self.available -= 1
        with suppress(OSError):
            for option in _LARGE_OPTIONS:
                source.setsockopt(*option)
        return True

    def release(self) -> None:
        self.available += 1
