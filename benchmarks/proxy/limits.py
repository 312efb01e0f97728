"""The part of `speed.py` that opens many short connections."""

import asyncio
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle

import msgspec

ANSWER_WITHIN_S = 5.0


class ShortConnections(msgspec.Struct):
    per_second: int
    seconds: int
    served: int = 0
    failed: int = 0
    slowest_ms: float = 0.0
    cpu_us: float = 0.0


async def open_short_connections(hosts: Sequence[str], port: int, per_second: int, seconds: int) -> ShortConnections:
    """Ping Redis on new connections at a fixed rate, and close each first.

    The clients take turns among the proxy's `hosts`, so that they do not run out of ports themselves.
    """
    result, loop = ShortConnections(per_second, seconds), asyncio.get_running_loop()

    async def ping(host: str) -> None:
        start, answer = time.monotonic(), b""
        with suppress(OSError), socket.socket() as client:
            client.setblocking(False)
            async with asyncio.timeout(ANSWER_WITHIN_S):
                await loop.sock_connect(client, (host, port))
                await loop.sock_sendall(client, b"PING\r\n")
                answer = await loop.sock_recv(client, 16)
        result.served += answer == b"+PONG\r\n"
        result.failed += answer != b"+PONG\r\n"
        result.slowest_ms = max(result.slowest_ms, round(1000 * (time.monotonic() - start), 1))

    began = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for number, host in zip(range(per_second * seconds), cycle(hosts)):
            if (early_s := began + number / per_second - time.monotonic()) > 0:
                await asyncio.sleep(early_s + 0.005)
            group.create_task(ping(host))
    return result
