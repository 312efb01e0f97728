"""Holds both ends of many connections through the proxy, and moves bytes on them in one thread."""

import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from enum import StrEnum

from benchmarks.proxy.harness import HOST, receive_exactly
from benchmarks.proxy.network import ClientHost

_TIMEOUT_S = 30.0
_CONNECTS_AT_ONCE = 256
_INDEX_BYTES = 4
_QUIET_S = 1.0
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
"""Otherwise, closed sockets would keep their unsent bytes during the next measurement."""
_BLOCK = bytes(256 << 10)
_SMALL_BLOCK = bytes(16 << 10)


class Flow(StrEnum):
    DOWNLOAD = "download"
    UPLOAD = "upload"
    BOTH = "both"


class Crowd:
    """`clients[i]` is connected to `servers[i]`. Only `download_in_turns` fails if the proxy closes a connection."""

    def __init__(self, clients: Sequence[socket.socket], servers: Sequence[socket.socket]) -> None:
        self.clients = clients
        self.servers = servers
        for each in (*clients, *servers):
            each.setblocking(False)

    def download_in_turns(self, size: int) -> None:
        """Let one client after the other download `size` bytes."""
        for client, server in zip(self.clients, self.servers, strict=True):
            for each in client, server:
                each.settimeout(_TIMEOUT_S)
            for _ in range(size // len(_SMALL_BLOCK)):
                server.sendall(_SMALL_BLOCK)
                receive_exactly(client, len(_SMALL_BLOCK))
            for each in client, server:
                each.setblocking(False)

    def transfer(self, flow: Flow, seconds: float) -> list[int]:
        """Send and read at full speed, and return the number of bytes that each receiver got."""
        senders, receivers = self._ends(flow)
        sockets = {each.fileno(): each for each in (*senders, *receivers)}
        interest = Counter({each.fileno(): select.EPOLLOUT for each in senders})
        interest.update({each.fileno(): select.EPOLLIN for each in receivers})
        received = Counter[int]()
        discarded = bytearray(len(_BLOCK))
        deadline = time.monotonic() + seconds
        with select.epoll() as poller:
            for descriptor, events in interest.items():
                poller.register(descriptor, events)
            while (left_s := deadline - time.monotonic()) > 0:
                for descriptor, events in poller.poll(left_s):
                    try:
                        if events & select.EPOLLIN:
                            if not (count := sockets[descriptor].recv_into(discarded)):
                                raise ConnectionResetError
                            received[descriptor] += count
                        if events & ~select.EPOLLIN:
                            sockets[descriptor].send(_BLOCK)
                    except BlockingIOError:
                        pass
                    except OSError:
                        poller.unregister(descriptor)
        return [received[each.fileno()] for each in receivers]

    def fill(self, flow: Flow) -> None:
        """Send without reading, until no socket has accepted anything for a second, or for at most 30 s."""
        senders, _ = self._ends(flow)
        accepted_at = began = time.monotonic()
        while time.monotonic() < min(accepted_at + _QUIET_S, began + _TIMEOUT_S):
            for each in senders:
                with suppress(OSError):  # the socket is full, or the proxy has closed the connection
                    while each.send(_SMALL_BLOCK):
                        accepted_at = time.monotonic()
            time.sleep(0.02)

    def _ends(self, flow: Flow) -> tuple[Sequence[socket.socket], Sequence[socket.socket]]:
        """Return the senders and the receivers."""
        match flow:
            case Flow.DOWNLOAD:
                return self.servers, self.clients
            case Flow.UPLOAD:
                return self.clients, self.servers
            case Flow.BOTH:
                everyone = *self.clients, *self.servers
                return everyone, everyone


@contextmanager
def connected(
    host: ClientHost, entry_port: int, application_port: int, count: int, buffer_bytes: int | None = None
) -> Iterator[Crowd]:
    """Open `count` connections to `entry_port`, and accept them on `application_port`.

    `buffer_bytes` is the size of each send and receive buffer at both ends. By default, the kernel chooses.
    """
    with ExitStack() as stack:
        clients: list[socket.socket] = []
        servers: dict[int, socket.socket] = {}
        with socket.create_server((HOST, application_port), backlog=_CONNECTS_AT_ONCE) as listener:
            _configure(listener, buffer_bytes)
            listener.settimeout(_TIMEOUT_S)
            for first in range(0, count, _CONNECTS_AT_ONCE):
                batch = range(first, min(count, first + _CONNECTS_AT_ONCE))
                for _ in batch:
                    clients.append(client := stack.enter_context(host.new_socket()))
                    _configure(client, buffer_bytes)
                    client.setblocking(False)
                    client.connect_ex((HOST, entry_port))
                for index in batch:  # the proxy may forward the connections in another order
                    clients[index].settimeout(_TIMEOUT_S)
                    clients[index].sendall(index.to_bytes(_INDEX_BYTES))
                for _ in batch:
                    server = stack.enter_context(listener.accept()[0])
                    server.settimeout(_TIMEOUT_S)
                    servers[int.from_bytes(receive_exactly(server, _INDEX_BYTES))] = server
        yield Crowd(clients, [servers[index] for index in range(count)])


def _configure(connection: socket.socket, buffer_bytes: int | None) -> None:
    """Set the options of a socket before its handshake. Accepted sockets inherit them from their listener."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    if buffer_bytes is not None:
        for option in socket.SO_RCVBUF, socket.SO_SNDBUF:
            connection.setsockopt(socket.SOL_SOCKET, option, buffer_bytes // 2)  # Linux doubles the value
