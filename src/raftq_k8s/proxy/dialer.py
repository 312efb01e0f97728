"""Opens connections to the leader without running out of local ports.

When a client closes first, so does the proxy, and its local port stays in TIME-WAIT for 60 s. Linux does not choose
such a port for the same destination again, so its 28,232 ports last for only 470 connections a second. It does accept
such a port if the socket is bound to it and the earlier connection used TCP timestamps (`tcp_twsk_unique`). The proxy
therefore chooses its own ports. It leaves the source address to the routing table, so that address is never localhost
unless the destination is.
"""

import errno
import random
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from raftq_k8s.proxy import sockets

_SYSCTLS = Path("/proc/sys/net/ipv4")
_OWN_PORT_TRIES = 8
_PORT_ERRORS = (errno.EADDRNOTAVAIL, errno.EADDRINUSE, errno.ENOBUFS)
"""The errors with which Linux, macOS and Windows report that a local port is taken, or that none is left."""


class NoLocalPort(OSError):
    pass


def source_ports(sysctls: Path = _SYSCTLS) -> Sequence[int]:
    """Return every fourth ephemeral port, except for reserved ones. Return none on other systems than Linux.

    Linux does not give a port that was bound this way to any other outgoing connection, so most must remain for the
    application and the agent. Linux prefers even offsets in the range for those connections, so these are odd.
    """
    try:
        first, last = map(int, (sysctls / "ip_local_port_range").read_text().split())
        reserved = (sysctls / "ip_local_reserved_ports").read_text().replace(",", " ").split()
    except OSError:
        return ()
    spans = [range(int(each.partition("-")[0]), int(each.rpartition("-")[2]) + 1) for each in reserved]
    return [port for port in range(first + 1, last + 1, 4) if not any(port in span for span in spans)]


def dial(address: tuple[str, int], own_ports: Sequence[int]) -> socket.SocketType:
    """Start to connect to an IP address, from one of `own_ports` if possible. Raises `NoLocalPort` or `OSError`."""
    for _ in range(_OWN_PORT_TRIES if own_ports else 0):
        if (port := random.choice(own_ports)) != address[1]:  # otherwise the socket could connect to itself
            try:
                return _dial_from(port, address)
            except NoLocalPort:
                continue
    return _dial_from(None, address)


def _dial_from(port: int | None, address: tuple[str, int]) -> socket.SocketType:
    leader = socket.SocketType(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
    try:
        if port is not None:
            leader.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            leader.bind(("", port))
        sockets.configure(leader, sockets.LEADER_OPTIONS)
        try:  # noqa: SIM105 - `suppress` would cost more than the call
            leader.connect(address)
        except BlockingIOError:
            pass
    except OSError as error:
        leader.close()
        if error.errno in _PORT_ERRORS:
            raise NoLocalPort(*error.args) from None
        raise
    return leader


def is_connected(leader: socket.SocketType) -> bool:
    """Return whether the handshake is known to be complete. Within a pod, it is as soon as `dial` returns."""
    try:
        leader.getpeername()
    except OSError:
        return False
    return sys.platform != "win32"  # which also names the peer during the handshake
