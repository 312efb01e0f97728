"""Opens and closes the proxy's sockets. Options that a system lacks are left out.

Connections are of the type `socket.SocketType`, because its subclass `socket.socket` is slower to create and to close.
"""

import errno
import ipaddress
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from raftq_k8s.proxy import buffers
from raftq_k8s.util.host_port import HostPort

_BACKLOG = 4096
_DISCARDED_BYTES = 128 << 10
_NO_LINGER = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
# Keep-alive ends an idle connection after 9 unanswered probes in a row, so it survives a network gap of 80 seconds.
_OPTIONS = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in (("TCP_NODELAY", 1), ("TCP_KEEPIDLE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 9))
    if hasattr(socket, name)
]
_OPTIONS += buffers.HANDSHAKE_OPTIONS
LEADER_OPTIONS = _OPTIONS + buffers.LEADER_OPTIONS


def configure(connection: socket.SocketType, options: Sequence[tuple[int, int, int]] = _OPTIONS) -> None:
    """Make a socket non-blocking, and set the options that this system has. Call this before the TCP handshake."""
    connection.setblocking(False)
    for option in options:
        try:  # noqa: SIM105 - `suppress` would cost more than the call
            connection.setsockopt(*option)
        except OSError:
            pass


def listen(address: HostPort) -> list[socket.socket]:
    """Listen on each IP address of a host, or on all addresses if the host is empty. Raises `OSError`."""
    found = socket.getaddrinfo(address.host or None, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    listeners: list[socket.socket] = []
    unavailable = OSError(errno.EADDRNOTAVAIL, "the host has no address")
    with ExitStack() as opened:
        for family, _, _, _, local in dict.fromkeys(found):
            try:
                listener = opened.enter_context(socket.socket(family))
                configure(listener)
                if sys.platform != "win32":  # where the option would let two programs share the port
                    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                listener.bind(local)
            except OSError as error:
                if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):  # as when IPv6 is turned off
                    raise
                unavailable = error
            else:
                listener.listen(_BACKLOG)
                listeners.append(listener)
        if not listeners:
            raise unavailable
        opened.pop_all()
    return listeners


def leads_to(address: tuple[str, int], listener: socket.socket) -> bool:
    """Return whether a connection to an IP address and port would arrive at `listener`."""
    host, port = listener.getsockname()[:2]
    if address[1] != port:
        return False
    try:
        with socket.socket(listener.family, socket.SOCK_DGRAM) as route:
            route.connect(address)  # only looks up the route, and sends nothing
            source, target = route.getsockname()[0], route.getpeername()[0]
    except OSError:  # as for an address of the other IP version
        return False
    is_local = source == target or ipaddress.ip_address(target).is_loopback
    return bool(host == target or (is_local and ipaddress.ip_address(host).is_unspecified))


def accept(listener: socket.socket) -> socket.SocketType:
    """Return the next client of a socket from `listen`. Raises `BlockingIOError` if there is none."""
    descriptor, _ = listener._accept()  # type: ignore[attr-defined]  # `accept` would create a `socket.socket`
    client = socket.SocketType(listener.family, socket.SOCK_STREAM, 0, descriptor)
    if sys.platform == "linux":
        client.setblocking(False)  # it has inherited the listener's options
    else:
        configure(client)
    return client


def close_orderly(connection: socket.SocketType) -> None:
    """Close a connection so that the peer sees the end of the stream. Unread bytes would cause a reset instead."""
    with suppress(OSError):
        connection.recv(_DISCARDED_BYTES)
    connection.close()


def reset(connection: socket.SocketType) -> None:
    """Close a connection and discard unsent bytes, which the kernel could otherwise deliver much later."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
    connection.close()
