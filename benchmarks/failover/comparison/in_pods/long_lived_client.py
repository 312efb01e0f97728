"""A client that keeps one connection to the leader, like a subscriber of a broker, and reconnects at once.

It sends a request on a new connection, and after that only a rare heartbeat. The example's server keeps a connection
open only while it leads. A new connection that a follower answers is therefore a failed attempt to connect, and its
end is not a disconnection.
"""

import asyncio
import json
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

_RETRY_S = 0.05
_ANSWER_S = 5.0
_HEARTBEAT_S = 30.0
"""The example's server closes a connection that has had no request for 75 seconds."""
_KEEPALIVE = {"TCP_KEEPIDLE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 4}
"""The client notices a lost node within 5 seconds. The heartbeat alone would take much longer."""


class LongLivedClient:
    def __init__(self, connect: Callable[[], Awaitable[socket.socket]]) -> None:
        self.server: str | None = None
        """The instance of the server that has the connection, or `None` while there is no connection."""
        self.disconnections: list[float] = []
        self._connect = connect
        self._task = asyncio.create_task(self._stay_connected())

    async def close(self) -> None:
        """Close the connection, which does not count as a disconnection."""
        self._task.cancel()
        await asyncio.wait([self._task])
        self.server = None

    async def reconnect(self) -> None:
        await self.close()
        self._task = asyncio.create_task(self._stay_connected())

    async def _stay_connected(self) -> None:
        while True:
            with suppress(OSError, EOFError, ValueError):
                await self._hold_connection()
            if self.server is None:
                await asyncio.sleep(_RETRY_S)
            else:
                self.server = None
                self.disconnections.append(time.monotonic())

    async def _hold_connection(self) -> None:
        connection = await self._connect()
        reader, writer = await asyncio.open_connection(sock=connection)
        with closing(writer):
            _keep_alive(connection)
            while True:
                writer.write(b"GET / HTTP/1.1\r\nHost: benchmark\r\n\r\n")
                async with asyncio.timeout(_ANSWER_S):
                    await reader.readuntil(b"\r\n\r\n")
                    body = json.loads(await reader.readuntil(b"}"))
                if body["role"] != "leader":
                    return
                self.server = body["pod"]
                if await _closes_within(reader, _HEARTBEAT_S):
                    return


async def _closes_within(reader: asyncio.StreamReader, seconds: float) -> bool:
    with suppress(OSError):  # this includes the timeouts of both asyncio and the TCP keep-alive
        async with asyncio.timeout(seconds):
            await reader.read()
    return reader.at_eof() or reader.exception() is not None


def _keep_alive(connection: socket.socket) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE.items():
        if hasattr(socket, name):  # the unit tests also run on macOS
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
