"""Asks the Linux kernel whether a TCP port has a listener, without connecting to it. This needs no capability.

Each request of sock_diag(7) names one address and port, so the kernel answers it with the hash lookup that it would use
for a new connection. That lookup also finds listeners on all addresses, including IPv6 sockets that accept IPv4. Unlike
a dump of the table or /proc/net/tcp, its cost depends neither on the number of sockets nor on the size of the node.
"""

import errno
import functools
import ipaddress
import os
import socket
import struct
import sys
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_TCP_LISTEN: Final = 10
_ANY_COOKIE: Final = b"\xff" * 8
_HEADER: Final = struct.Struct("=IHHII")
"""`nlmsghdr`: the length, type, flags, sequence number and sender of a message."""
_REPLY: Final = struct.Struct("=4xH10xi")
"""The type of a reply, and the negative error number that follows the header of an error."""


class SocketTable:
    """The listening sockets in the network namespace of this process, which all containers of a pod share."""

    def __init__(self) -> None:
        """Open the table. Raises `OSError` if the kernel does not offer it, as in some sandboxes."""
        if sys.platform == "linux":
            self._netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_SOCK_DIAG)
        else:
            self._netlink: socket.socket
            raise OSError(errno.ENOSYS, "only Linux has sock_diag")
        try:
            self._find_own_listener()
        except OSError:
            self.close()
            raise

    def has_listener(self, address: str, port: int) -> bool:
        """Return whether a socket listens for connections to a local IP address and port. Raises `OSError`."""
        self._netlink.send(_request(address, port))  # the kernel queues its reply before this call returns
        kind, error = _REPLY.unpack_from(self._netlink.recv(_REPLY.size))
        if kind == _SOCK_DIAG_BY_FAMILY:
            return True
        if -error == errno.ENOENT:
            return False
        raise OSError(-error, os.strerror(-error))

    def close(self) -> None:
        self._netlink.close()

    def _find_own_listener(self) -> None:
        """Test the table, because a kernel without the module tcp_diag reports every port as closed."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            if not self.has_listener(*listener.getsockname()):
                raise OSError(errno.ENOSYS, "the kernel does not report TCP sockets")


@functools.lru_cache(maxsize=256)
def _request(address: str, port: int) -> bytes:
    """Encode an `inet_diag_req_v2` without a remote address, which only a listener can match."""
    local = ipaddress.ip_address(address)
    family = socket.AF_INET if local.version == 4 else socket.AF_INET6
    query = struct.pack("=BB2xI", family, socket.IPPROTO_TCP, 1 << _TCP_LISTEN)
    query += struct.pack("!H2x16s20x", port, local.packed) + _ANY_COOKIE
    return _HEADER.pack(_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0) + query
