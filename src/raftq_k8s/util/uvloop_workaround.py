"""Works around a uvloop bug that can close a client socket's file descriptor twice.

After a failed TLS handshake, uvloop closes the descriptor but may leave the Python socket open. Garbage collection then
closes the same number again. By then, that number may belong to another connection or to a file of the volume.
"""

import socket

from aiohttp import AddrInfoType


class ClientSocket(socket.socket):
    """A socket that is not closed when it is garbage-collected.

    aiohttp closes the socket if it never connects. Otherwise, the event loop closes it.
    """

    def __del__(self) -> None:
        pass


def create_client_socket(address: AddrInfoType) -> socket.socket:
    """Create a `ClientSocket`. Pass this as `socket_factory` to every `aiohttp.TCPConnector` that may use TLS."""
    family, kind, protocol, _, _ = address
    return ClientSocket(family, kind, protocol)
