"""Measures the memory of a leader that sends a value of 1 MB to many clients at once. It needs Linux."""

import asyncio
import socket
import tempfile
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import aiohttp
import msgspec

from benchmarks.shared.agents import current_term, running_agents
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent
from raftq_k8s.util.open_files import raise_open_file_limit
from tests.support.agents.agent_usage import cpu_s, peak_rss_mib
from tests.support.agents.http_tls import HttpCertificate

_KEY = "k" * 250
"""A long key, which the clients can watch with many different prefixes."""
_VALUE = b'"%s"' % (b"x" * 1_000_000)
_EARLIER_WRITES = 50
_TIMEOUT_S = 100.0


class Situation(NamedTuple):
    method: str = "PUT"
    path: str = f"/v1/data/{_KEY}"
    body: bytes = _VALUE
    writes: int = 1
    uses_tls: bool = True
    pause_s: float = 3.0
    """Seconds after the writes for which the clients read nothing."""
    resumes: bool = False
    """Whether the clients send their requests after the writes."""
    differs: bool = False
    """Whether the clients have different prefixes and positions."""
    watches: bool = True
    """Whether the clients watch the key. Otherwise, they read it."""


_DOCUMENT = Situation(path="/v1/data", body=b'{"%s":%s}' % (_KEY.encode(), _VALUE), differs=True)
_SMALL_KEYS = msgspec.json.encode({f"{_KEY[:10]}/{number}": "x" * 100 for number in range(8000)})
SITUATIONS = {
    "plain": Situation(uses_tls=False),
    "prompt": Situation(pause_s=0.0),
    "late": Situation(),
    "stalled": Situation(pause_s=20.0),
    "prefixes": Situation(differs=True),
    "five-writes": Situation(writes=5, pause_s=0.0),
    "document": _DOCUMENT,
    "resume-plain": Situation(resumes=True, differs=True, uses_tls=False),
    "resume-same": Situation(resumes=True),
    "resume": Situation(resumes=True, differs=True),
    "resume-document": _DOCUMENT._replace(resumes=True),
    "resume-patch": Situation("PATCH", "/v1/data", _SMALL_KEYS, resumes=True),
    "get": Situation(resumes=True, watches=False),
}


class LargeEvents(msgspec.Struct):
    served: int
    """Number of clients that received every write once, and in order."""
    reconnections: int
    peak_mib: float
    cpu_s: float
    elections: int


async def measure_large_events(situation: Situation, clients: int) -> LargeEvents:
    """Serve `clients` from the leader of three agents. Goal: a peak below 320 MiB for 1,000, and no election."""
    raise_open_file_limit()
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        certificate = HttpCertificate(Path(folder), names=(HOST, "localhost"))
        connector = aiohttp.TCPConnector(limit=0, ssl=certificate.client_context(), socket_factory=_ethernet_socket)
        async with (
            running_agents(arguments=certificate.arguments()) as cluster,
            aiohttp.ClientSession(connector=connector, read_bufsize=1 << 14) as http,
        ):
            leader = await cluster.leader()
            crowd = _Crowd(http, leader, situation)
            earlier = [await _write(leader, "PUT", f"/v1/data/{_KEY}", b"1") for _ in range(_EARLIER_WRITES)]
            term, cpu_before_s = await current_term(leader), cpu_s(leader)
            served = await crowd.run(clients, earlier)
            return LargeEvents(
                served=served,
                reconnections=crowd.reconnections,
                peak_mib=peak_rss_mib(leader),
                cpu_s=round(cpu_s(leader) - cpu_before_s, 1),
                elections=await current_term(leader) - term,
            )


class _Crowd:
    def __init__(self, http: aiohttp.ClientSession, agent: LocalAgent, situation: Situation) -> None:
        self._http = http
        self._agent = agent
        self._situation = situation
        self._url = f"{'https' if situation.uses_tls else 'http'}://{HOST}:{agent.http_port}"
        self.reconnections = 0

    async def run(self, clients: int, earlier: Sequence[int]) -> int:
        """Return the number of clients that were served. `earlier` has the revisions of the key so far."""
        situation = self._situation
        starts = [
            (earlier[number % len(earlier)], _KEY[: number % len(_KEY)]) if situation.differs else (earlier[-1], "")
            for number in range(clients)
        ]
        written = await self._write() if situation.resumes else []
        # Connect first, so that the requests arrive together.
        await asyncio.gather(*(self._connect() for _ in starts))
        responses = await asyncio.gather(*(self._request(*start) for start in starts))
        writing = asyncio.create_task(asyncio.sleep(0, written) if situation.resumes else self._write())
        readers = [
            asyncio.create_task(self._read(response, *start, earlier, writing))
            for response, start in zip(responses, starts, strict=True)
        ]
        done, late = await asyncio.wait(readers, timeout=_TIMEOUT_S)
        for reader in late:
            reader.cancel()
        return sum(reader.result() for reader in done)

    async def _write(self) -> list[int]:
        method, path, body, writes, *_ = self._situation
        return [await _write(self._agent, method, path, body) for _ in range(writes)]

    async def _connect(self) -> None:
        async with self._http.get(f"{self._url}/livez") as response:
            await response.read()

    async def _request(self, after: int, prefix: str) -> aiohttp.ClientResponse:
        path = f"/v1/events?after={after}&prefix={prefix}" if self._situation.watches else self._situation.path
        return await self._http.get(self._url + path)

    async def _read(
        self,
        response: aiohttp.ClientResponse,
        after: int,
        prefix: str,
        earlier: Sequence[int],
        writing: asyncio.Task[list[int]],
    ) -> bool:
        """Read until the last write has arrived, and resume as a real client would. Return whether all is there."""
        if self._situation.pause_s:
            await writing
            await asyncio.sleep(self._situation.pause_s)
        if not self._situation.watches:
            return sum([len(chunk) async for chunk in response.content.iter_any()]) == len(_VALUE)
        expected = [revision for revision in earlier if revision > after]
        received: list[int] = []
        while response.ok:
            with suppress(aiohttp.ClientError, OSError), closing(response):
                start = b""  # of the current line, whose rest is discarded to save memory
                async for chunk in response.content.iter_any():
                    *ended, rest = chunk.split(b"\n")
                    for line in ended:
                        line, start = start + line[:30], b""
                        if line.startswith(b"id: "):
                            revision = int(line[4:])
                        elif line.startswith(b"data: "):
                            received.append(revision)
                    start = (start + rest[:30])[:30]
                    if len(received) >= len(expected) + self._situation.writes:
                        return received == expected + await writing
            self.reconnections += 1
            response = await self._request(received[-1] if received else after, prefix)
        return False


async def _write(agent: LocalAgent, method: str, path: str, body: bytes) -> int:
    response = await agent.request(method, path, body, timeout_s=30.0, headers={"Content-Type": "application/json"})
    if response.status not in (200, 201):
        raise ClusterFailed(f"a write got status {response.status}\n{agent.log_tail()}")
    return msgspec.json.decode(response.body, type=dict[str, int])["revision"]


def _ethernet_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    """Create a socket with segments of the usual size. With those of loopback, the kernel buffers megabytes."""
    created = socket.socket(*address[:3])
    created.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    return created
