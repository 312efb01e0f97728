"""The program of the client pod. It sends requests to Services, and records them and the events on its own clock.

Each line of its input is a JSON array with a public method of `Recorder` and its arguments. It prints one line of JSON
with the `result` or the `error`, and exits at the end of its input.
"""

import asyncio
import itertools
import json
import socket
import sys
import time
from collections import defaultdict
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

import aiohttp

from . import service_account

_INTERVAL_S = 0.04
_CONNECT_S = 0.9
"""Shorter than the second after which TCP repeats a connection attempt, which would hide a failure."""
_ANSWER_S = 5.0
_AGENT_PORT = 7480

Answer = tuple[float, str | None, int | None]
"""When the connection was opened, the pod that answered, and its term if it answered as the leader."""


class Recorder:
    def __init__(self) -> None:
        self._answers: dict[str, list[Answer]] = defaultdict(list)
        self._departures: list[tuple[float, str]] = []
        self._tasks: set[asyncio.Task[Any]] = set()
        # Connection tracking remembers an unanswered connection for two minutes, and would send a new connection from
        # the same port to the same pod. The kernel reuses a port sooner than this cycle does.
        self._ports = itertools.cycle(range(1024, 32768))

    async def visit(self, contender: str, address: str) -> None:
        """Start to send requests to port 80 of an address."""
        visits = asyncio.Queue[asyncio.Task[Answer]]()

        async def send() -> None:
            while True:
                visits.put_nowait(asyncio.create_task(_request(address, next(self._ports))))
                await asyncio.sleep(_INTERVAL_S)

        async def collect_in_order() -> None:
            while True:
                self._answers[contender].append(await (await visits.get()))

        self._start(send())
        self._start(collect_in_order())

    async def read(self, contender: str, since: float) -> dict[str, object]:
        """Return a contender's answers and departures from a time on."""
        newest_first = itertools.takewhile(lambda each: each[0] >= since, reversed(self._answers[contender]))
        departures = [(at, pod) for at, pod in self._departures if at >= since and pod.rpartition("-")[0] == contender]
        return {"answers": list(newest_first)[::-1], "departures": departures}

    async def now(self) -> float:
        return time.monotonic()

    async def watch_deletions(self) -> None:
        """Start to record a departure for each pod that is marked as terminating."""
        self._start(self._watch_deletions())

    async def watch_death(self, pod: str, address: str) -> None:
        """Record a departure when the pod's elector dies, which closes an idle connection to it."""
        reader, writer = await asyncio.wait_for(asyncio.open_connection(address, _AGENT_PORT), _ANSWER_S)

        async def wait() -> None:
            with suppress(OSError):
                await reader.read()
            self._departures.append((time.monotonic(), pod))
            writer.close()

        self._start(wait())

    async def transfer(self, pod: str, address: str, token: str, successor: str | None) -> None:
        """Record a departure, and ask the pod's elector to give up the leadership."""
        self._departures.append((time.monotonic(), pod))
        headers = {"Authorization": f"Bearer {token}"}
        await _ask("POST", address, "/v1/transfer", json={"to": successor}, headers=headers)

    async def metrics(self, address: str) -> str:
        return await _ask("GET", address, "/metrics")

    async def _watch_deletions(self) -> None:
        seen = set()
        path = f"/api/v1/namespaces/{service_account.namespace()}/pods?watch=1"
        while True:
            with suppress(aiohttp.ClientError):
                async with service_account.api_session() as api, api.get(path) as events:
                    async for line in events.content:
                        pod = json.loads(line)["object"]["metadata"]
                        if "deletionTimestamp" in pod and pod["uid"] not in seen:
                            seen.add(pod["uid"])
                            self._departures.append((time.monotonic(), pod["name"]))
            await asyncio.sleep(1)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(asyncio.create_task(work))


async def _request(address: str, source_port: int) -> Answer:
    loop, opened_at = asyncio.get_running_loop(), time.monotonic()
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
        connection.setblocking(False)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            connection.bind(("", source_port))
            await asyncio.wait_for(loop.sock_connect(connection, (address, 80)), _CONNECT_S)
            async with asyncio.timeout(_ANSWER_S):
                await loop.sock_sendall(connection, b"GET / HTTP/1.0\r\n\r\n")
                response = b""
                while chunk := await loop.sock_recv(connection, 4096):
                    response += chunk
            body = json.loads(response.partition(b"\r\n\r\n")[2])
        except (OSError, ValueError):
            return opened_at, None, None
    return opened_at, body["pod"], body["term"] if body["role"] == "leader" else None


async def _ask(method: str, address: str, path: str, **options: Any) -> str:
    url = f"http://[{address}]:{_AGENT_PORT}" if ":" in address else f"http://{address}:{_AGENT_PORT}"
    timeout = aiohttp.ClientTimeout(total=15)
    async with aiohttp.request(method, url + path, timeout=timeout, raise_for_status=True, **options) as response:
        return await response.text()


async def main() -> None:
    recorder = Recorder()
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        try:
            reply = {"result": await getattr(recorder, method)(*arguments)}
        except (OSError, aiohttp.ClientError) as error:
            reply = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
