"""Connects the clients of one port to the leader, and closes the connections to a former leader.

A client waits until a leader accepts a TCP connection. Only then are its bytes forwarded, and it is never connected a
second time, so no byte is sent twice.
"""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum
from typing import NamedTuple

from raftq_k8s.proxy.events import ClientConnected, ClientDisconnected, LeaderChanged, Report
from raftq_k8s.proxy.relay import RelayEnd
from raftq_k8s.transport.dialer import HostPort

_CONNECT_TIMEOUT_S = 2.0
_CONNECT_WITHOUT_WAIT_S = 1.0
"""Seconds allowed for connecting to a known leader with `--wait 0`."""
_RETRY_DELAY_S = 0.1
_MAX_RETRYING = 16
"""Number of waiting clients that retry at once. The others queue, so that the proxy has time to notice a new leader."""
_WARNING_INTERVAL_S = 10.0

log = logging.getLogger(__name__)


class Destination(NamedTuple):
    host: str
    """The leader's advertised host. Connections stay open as long as it is the same."""
    addresses: tuple[str, ...]
    """The addresses to try, in order. There are none until the host has been resolved."""


class DropReason(StrEnum):
    """Why a client was disconnected without having reached a leader."""

    NO_LEADER = "no-leader"
    UNREACHABLE = "unreachable"
    LIMIT = "limit"


_ADVICE = {
    DropReason.NO_LEADER: "no leader is known; run {doctor}",
    DropReason.UNREACHABLE: "the leader did not accept it in time; check that the application listens on the leader's "
    "address, and that no firewall or NetworkPolicy blocks the port",
    DropReason.LIMIT: "the proxy has reached its limit of {limit} connections; make the clients open fewer connections",
}


class ConnectionCount:
    """The numbers of client connections on all ports together."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.open = 0
        self.forwarded = 0


class Forwarder:
    def __init__(
        self,
        port: int,
        wait_s: float,
        close_after_s: float,
        count: ConnectionCount,
        report: Report,
        doctor: str,
        locate: Callable[[str, int], tuple[str, int]] = HostPort,
    ) -> None:
        """Prepare to forward to the leader's `port`.

        A new client waits up to `wait_s` for a leader. A connection to a former leader stays open for `close_after_s`.
        `locate` returns the address at which this machine reaches a port of the leader.
        """
        self.port = port
        self.destination: Destination | None = None
        self.accepted = 0
        self.closed_by_change = 0
        self.dropped: Counter[DropReason] = Counter()
        self._wait_s = wait_s
        self._close_after_s = close_after_s
        self._count = count
        self._report = report
        self._doctor = doctor
        self._locate = locate
        self._loop = asyncio.get_running_loop()
        self._retrying = asyncio.Semaphore(_MAX_RETRYING)
        self._waiting: dict[ProxyClient, asyncio.Task[None]] = {}
        self._forwarded: dict[ProxyClient, tuple[str, RelayEnd]] = {}
        self._closing: dict[str, asyncio.TimerHandle] = {}
        """For each former leader's host, the timer that closes its connections."""
        self._next_warning: dict[DropReason, float] = {}

    @property
    def connections(self) -> int:
        return len(self._waiting) + len(self._forwarded)

    def set_destination(self, destination: Destination | None) -> None:
        """Forward new and waiting clients to `destination`. With `None`, make them wait."""
        previous, self.destination = self.destination, destination
        if destination == previous:
            return
        for client, attempt in self._waiting.items():
            attempt.cancel()
            self._waiting[client] = self._loop.create_task(self._connect(client))
        if previous and destination and previous.host == destination.host:
            return
        if previous:
            self._closing[previous.host] = self._loop.call_later(self._close_after_s, self._close_host, previous.host)
        if destination:
            if timer := self._closing.pop(destination.host, None):
                timer.cancel()
            ended = sum(host != destination.host for host, _ in self._forwarded.values())
            self._report(LeaderChanged(destination.host, self.port, ended))

    def close(self) -> None:
        """Close all connections immediately."""
        for end in (*self._waiting, *self._forwarded, *(leader for _, leader in self._forwarded.values())):
            end.transport.abort()

    def accept(self, client: "ProxyClient") -> None:
        self.accepted += 1
        if self._count.open >= self._count.limit:
            self._drop(client, DropReason.LIMIT)
        elif not self._wait_s and self.destination is None:
            self._drop(client, DropReason.NO_LEADER)
        else:
            self._count.open += 1
            client.on_lost = lambda: self._end_lost(client)
            client.deadline = self._loop.time() + (self._wait_s or _CONNECT_WITHOUT_WAIT_S)
            self._waiting[client] = self._loop.create_task(self._connect(client))

    async def _connect(self, client: "ProxyClient") -> None:
        """Connect a client to the current destination. The task is replaced if the destination changes."""
        host, addresses = self.destination or ("", ())
        try:
            async with asyncio.timeout_at(client.deadline):
                if (leader := await self._dial(addresses)) is None:
                    async with self._retrying:
                        while (leader := await self._dial(addresses)) is None:  # noqa: ASYNC110
                            await asyncio.sleep(_RETRY_DELAY_S)
        except TimeoutError:
            self._drop(client, DropReason.UNREACHABLE if host else DropReason.NO_LEADER)
            return
        if client.transport.is_closing():
            leader.transport.abort()
        else:
            self._forward(client, host, leader)

    async def _dial(self, addresses: tuple[str, ...]) -> RelayEnd | None:
        for address in addresses:
            with suppress(OSError):  # includes TimeoutError
                async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                    _, leader = await self._loop.create_connection(RelayEnd, *self._locate(address, self.port))
                if not leader.transport.is_closing():
                    return leader
        return None

    def _forward(self, client: "ProxyClient", host: str, leader: RelayEnd) -> None:
        del self._waiting[client]
        self._forwarded[client] = host, leader
        self._count.forwarded += 1
        self._report(ClientConnected(self._count.forwarded))
        client.open_ends += 1
        leader.on_lost = client.on_lost
        client.join(leader)

    def _end_lost(self, client: "ProxyClient") -> None:
        client.open_ends -= 1
        if client.open_ends:
            return
        self._count.open -= 1
        if self._forwarded.pop(client, None):
            self._count.forwarded -= 1
            self._report(ClientDisconnected(self._count.forwarded))
        else:
            self._waiting.pop(client).cancel()

    def _close_host(self, former: str) -> None:
        del self._closing[former]
        for client, (host, leader) in self._forwarded.items():
            if host == former:
                self.closed_by_change += 1
                leader.reset()
                client.transport.abort()

    def _drop(self, client: "ProxyClient", reason: DropReason) -> None:
        client.transport.abort()
        self.dropped[reason] += 1
        if self._loop.time() >= self._next_warning.get(reason, -math.inf):
            self._next_warning[reason] = self._loop.time() + _WARNING_INTERVAL_S
            advice = _ADVICE[reason].format(limit=self._count.limit, doctor=self._doctor)
            log.warning("dropped a connection for port %d (%d so far): %s", self.port, self.dropped[reason], advice)


class ProxyClient(RelayEnd):
    """A connection that the proxy has accepted."""

    __slots__ = ("_forwarder", "deadline", "open_ends")

    def __init__(self, forwarder: Forwarder) -> None:
        super().__init__()
        self._forwarder = forwarder
        self.deadline = 0.0
        """When the client stops waiting for a leader, on the event loop's clock."""
        self.open_ends = 1
        """Number of open sockets: this one, and later also the one to the leader."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._forwarder.accept(self)
