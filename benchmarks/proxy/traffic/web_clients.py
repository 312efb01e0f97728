"""The clients of nginx: uploads and downloads at full speed, slow downloads, and idle keep-alive connections."""

import fcntl
import socket
import sys
import termios
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from benchmarks.proxy.harness import TIMEOUT_S, receive_exactly
from benchmarks.proxy.network import ClientHost
from benchmarks.proxy.traffic.pod import FILE_BYTES, SLOW_PREFIX, Ports

SLOW_BYTES_PER_SECOND = 60_000, 120_000, 200_000, 280_000
"""Like nginx's timeout, these are ten times as fast as what they stand for: readers of 6 to 28 kB/s."""
SLOW_FOR_S = 20.0

_LARGE_BYTES = FILE_BYTES["/large"]
_MIN_SAMPLE_S = 0.6
_MAX_TRANSFER_S = 3.0
_SLOW_READ_BYTES = 8192
_BLOCK = memoryview(bytes(1 << 20))
_DISCARDED = bytearray(len(_BLOCK))


class Transfer(NamedTuple):
    size: int
    seconds: float


class SlowDownload(NamedTuple):
    bytes_per_second: float
    """The rate while the client read slowly."""
    is_complete: bool


def sample_rate(transfer: Callable[[socket.socket], Transfer], host: ClientHost, port: int) -> float:
    """Return the bytes per second of `upload` or `download`. Repeat a short transfer, each time on a new connection."""
    size, seconds = 0, 0.0
    while seconds < _MIN_SAMPLE_S:
        with host.connect(port) as connection:
            done = transfer(connection)
        size += done.size
        seconds += done.seconds
    return size / seconds


def upload(connection: socket.socket) -> Transfer:
    """Store a large file. If that takes too long, give up, and count the bytes that the peer has acknowledged."""
    began = time.monotonic()
    _send_request(connection, "PUT", "/upload", _LARGE_BYTES)
    sent = 0
    while sent < _LARGE_BYTES:
        try:
            connection.settimeout(max(0.001, began + _MAX_TRANSFER_S - time.monotonic()))
            sent += connection.send(_BLOCK[: _LARGE_BYTES - sent])
        except TimeoutError:
            return Transfer(sent - _unacknowledged_bytes(connection), time.monotonic() - began)
    connection.settimeout(TIMEOUT_S)
    _read_head(connection)
    seconds = time.monotonic() - began
    _send_request(connection, "DELETE", "/upload")  # replacing the file would make the next upload wait for the disk
    _read_head(connection)
    return Transfer(sent, seconds)


def download(connection: socket.socket) -> Transfer:
    """Fetch a large file. If that takes too long, give up, and count the bytes that have arrived."""
    began = time.monotonic()
    _send_request(connection, "GET", "/large")
    _read_head(connection)
    received = 0
    while received < _LARGE_BYTES and time.monotonic() < began + _MAX_TRANSFER_S:
        received += _discard(connection, len(_BLOCK))
    return Transfer(received, time.monotonic() - began)


def download_slowly(host: ClientHost, port: int, bytes_per_second: int) -> SlowDownload:
    """Read a large file at a steady pace for `SLOW_FOR_S`, and then the rest at full speed.

    Only the rest shows whether nginx has given up, because the buffers on the way hold enough for many seconds.
    """
    with host.connect(port) as connection:
        _send_request(connection, "GET", f"{SLOW_PREFIX}/large")
        _read_head(connection)
        began = time.monotonic()
        received = received_slowly = 0
        with suppress(OSError):
            while time.monotonic() < began + SLOW_FOR_S:
                received += _discard(connection, _SLOW_READ_BYTES)
                received_slowly = received
                time.sleep(max(0.0, began + received / bytes_per_second - time.monotonic()))
            while received < _LARGE_BYTES:
                received += _discard(connection, len(_BLOCK))
    return SlowDownload(received_slowly / SLOW_FOR_S, is_complete=received == _LARGE_BYTES)


@contextmanager
def idle_connections(host: ClientHost, ports: Ports, count: int) -> Iterator[None]:
    """Keep `count` connections open on each route, each of which has fetched a small file.

    Raises `OSError` at the end if one no longer works, because closing idle connections must not improve the results.
    """
    with ExitStack() as stack:
        connections = []
        for port in ports.values():
            for _ in range(count):
                connections.append(connection := stack.enter_context(host.connect(port)))
                _fetch_small_file(connection)
        yield
        for connection in connections:
            _fetch_small_file(connection)


def _fetch_small_file(connection: socket.socket) -> None:
    _send_request(connection, "GET", "/small")
    _read_head(connection)
    receive_exactly(connection, FILE_BYTES["/small"])


def _send_request(connection: socket.socket, method: str, path: str, body_bytes: int = 0) -> None:
    connection.sendall(f"{method} {path} HTTP/1.1\r\nHost: pod\r\nContent-Length: {body_bytes}\r\n\r\n".encode())


def _read_head(connection: socket.socket) -> None:
    """Read a response up to its body. Raises `RuntimeError` unless its status is a success."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        head += receive_exactly(connection, 1)
    if not head.startswith(b"HTTP/1.1 2"):
        raise RuntimeError(f"nginx responded with {head.splitlines()[0].decode()}")


def _discard(connection: socket.socket, at_most: int) -> int:
    """Read bytes, and return their number. Raises `ConnectionError` at the end of the stream."""
    if not (count := connection.recv_into(_DISCARDED, at_most)):
        raise ConnectionError("the connection was closed during a download")
    return count


def _unacknowledged_bytes(connection: socket.socket) -> int:
    return int.from_bytes(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
