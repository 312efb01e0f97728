"""Bounds the memory of a connection, so that the connection limit fits the chart's memory limit.

A container's memory limit includes its socket buffers, which Linux lets grow to several MiB each. Each direction of a
connection therefore holds at most its receive buffer, one chunk in the process, and one unsent chunk in the kernel.
Bytes in flight are not limited, so a distant client downloads at full speed. A receiver that stops reading has none.

Buffers that fit 4,096 times are too small for fast transfers. Each direction starts with small buffers, and busy ones
get more from a shared supply. They keep that until they close, because TCP cannot retract a receive window. A distant
sender needs a larger receive buffer than a near one, because TCP carries at most one window in each round trip.
"""

import socket
import struct
import sys
from contextlib import suppress
from typing import NamedTuple


class BufferSizes(NamedTuple):
    receive_bytes: int
    chunk_bytes: int

    @property
    def total_bytes(self) -> int:
        return self.receive_bytes + 2 * self.chunk_bytes

    @property
    def extra_bytes(self) -> int:
        return self.total_bytes - SMALL.total_bytes


SMALL = BufferSizes(receive_bytes=24 << 10, chunk_bytes=8 << 10)
LARGE = BufferSizes(receive_bytes=128 << 10, chunk_bytes=32 << 10)
BUSY_BYTES = 32 << 10
"""A direction is busy once it has carried this much between two sweeps of `slots.py`."""
SUPPLY_BYTES = 76 << 20
_MAX_RECEIVE_BYTES = 2 << 20
_RECEIVE_BYTES_PER_US = 128
"""The receive buffer for each microsecond of the round-trip time. The kernel uses up to half of it for its own data."""

if sys.platform == "linux":
    import fcntl

    _SIOCOUTQNSD = 0x894B
    _SO_BUF_LOCK = 72
    _RTT = struct.Struct("68xI")
    """The field `tcpi_rtt` of `struct tcp_info`, in microseconds."""
    _SMALL_BUFFER = (socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL.receive_bytes // 2)  # Linux doubles the value
    HANDSHAKE_OPTIONS = [
        _SMALL_BUFFER,
        # A buffer of a fixed size would rule out window scaling, and so any window above 64 KiB. Needs Linux 5.14.
        (socket.SOL_SOCKET, _SO_BUF_LOCK, 0),
        (socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 1),  # writable only when nothing is left to send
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

    def keep_small(connection: socket.SocketType) -> None:
        """Keep Linux from enlarging the receive buffer. Call this once the handshake has begun."""
        connection.setsockopt(*_SMALL_BUFFER)

    def _round_trip_us(connection: socket.SocketType) -> int:
        return int(_RTT.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RTT.size))[0])

    def _enlarge(connection: socket.SocketType, receive_bytes: int) -> None:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes // 2)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, receive_bytes)

else:
    HANDSHAKE_OPTIONS: list[tuple[int, int, int]] = []
    SEND_FLAGS = 0

    def has_unsent_bytes(connection: socket.SocketType) -> bool:
        return False

    def keep_small(connection: socket.SocketType) -> None:
        pass

    def _round_trip_us(connection: socket.SocketType) -> int:
        return 0

    def _enlarge(connection: socket.SocketType, receive_bytes: int) -> None:
        pass


def large_buffers_for(round_trip_us: int, available_bytes: int) -> BufferSizes:
    """Return the buffers for a busy direction. Half of the supply is kept for `LARGE`, so that many can have that."""
    wanted_bytes = min(round_trip_us * _RECEIVE_BYTES_PER_US, _MAX_RECEIVE_BYTES, available_bytes - SUPPLY_BYTES // 2)
    sizes = LARGE._replace(receive_bytes=max(LARGE.receive_bytes, wanted_bytes))
    return sizes if sizes.extra_bytes <= available_bytes else SMALL


class LargeBuffers:
    """The supply of large buffers, for all ports together."""

    def __init__(self) -> None:
        self.available_bytes = SUPPLY_BYTES

    def grant(self, source: socket.SocketType) -> BufferSizes:
        """Enlarge the receive buffer of `source` if the supply allows it, and return the sizes that it now has."""
        sizes = SMALL
        with suppress(OSError):
            sizes = large_buffers_for(_round_trip_us(source), self.available_bytes)
            if sizes is not SMALL:
                _enlarge(source, sizes.receive_bytes)
        self.available_bytes -= sizes.extra_bytes
        return sizes

    def release(self, sizes: BufferSizes) -> None:
        self.available_bytes += sizes.extra_bytes
