"""A client that keeps one connection to the leader, like a subscriber of a broker, and reconnects at once.

It sends a request on a new connection, and after that only a rare heartbeat. The example's server keeps a connection
open only while it leads. A new connection that a follower answers is therefore a failed attempt to connect, and its
end is not a disconnection.

Like many libraries with their default options, it has no timeout and no TCP keep-alive. Either would hide that a lost
node closes no connection.
"""

import asyncio
import json
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

_RETRY_S = 0.05
_HEARTBEAT_S = 30.0
"""The example's server closes a connection that has had no request for 75 seconds."""


class LongLivedClient:
    def __init__(self, connect: Callable[[], Awaitable[socket.socket]]) -> None:
        self.server: str | None = None
        """The instance of the server that has the connection, or `None` while there is no connection."""
        self.connections: list[tuple[float, str]] = []
        """The time of the first answer on each connection to a leader, and the instance that gave it."""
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
            while True:
                writer.write(b"GET / HTTP/1.1\r\nHost: benchmark\r\n\r\n")
                await reader.readuntil(b"\r\n\r\n")
                body = json.loads(await reader.readuntil(b"}"))
                if body["role"] != "leader":
                    return
                if self.server is None:
                    self.connections.append((time.monotonic(), body["pod"]))
                self.server = body["pod"]
                if await _closes_within(reader, _HEARTBEAT_S):
                    return


async def _closes_within(reader: asyncio.StreamReader, seconds: float) -> bool:
    with suppress(OSError):  # this includes the timeout
        async with asyncio.timeout(seconds):
            await reader.read()
    return reader.at_eof() or reader.exception() is not None
