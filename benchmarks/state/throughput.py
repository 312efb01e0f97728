"""Compares the throughput of raftq, etcd and PySyncObj for durable puts and linearizable gets of 256 bytes.

Each system runs as three processes on the loopback interface, and only one system runs at a time. The same tool sends
HTTP requests to the leaders of raftq and etcd. PySyncObj has no HTTP API, so its clients run in its leader's process.
raftq and etcd sync each write to disk before they respond, but PySyncObj does not sync its journal. The requests cycle
through 1,000 keys.
"""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Literal, Protocol

import msgspec

from benchmarks.shared.agents import running_agents
from benchmarks.shared.load import MeasuredLoad, load
from benchmarks.shared.peers import etcd_bytes, three_etcds, three_pysyncobjs
from raftq_k8s.cli.bench import KEYS, VALUE, BenchRequest, Server, fill, get_requests, put_requests
from raftq_k8s.cli.demo.local_cluster import HOST

Workload = Literal["puts", "gets"]

_WARM_UP_S = 1.0


class Throughput(msgspec.Struct):
    server: str
    clients: int
    per_second: int
    p50_ms: float
    p99_ms: float
    failed: int
    tool: str


class Contender(Protocol):
    """Three running processes of one kind."""

    async def load(self, workload: Workload, clients: int, seconds: float) -> MeasuredLoad: ...


class _HttpContender:
    def __init__(self, server: Server, puts: Sequence[BenchRequest], gets: Sequence[BenchRequest]) -> None:
        self._server = server
        self._requests = {"puts": puts, "gets": gets}
        self._filled = False

    async def load(self, workload: Workload, clients: int, seconds: float) -> MeasuredLoad:
        if not self._filled:
            await fill(self._server, self._requests["puts"])
            self._filled = True
        await load(self._server, self._requests[workload], clients, _WARM_UP_S)
        return await load(self._server, self._requests[workload], clients, seconds)


async def measure(workload: Workload, clients: Sequence[int], seconds: float, peers: Sequence[str]) -> list[Throughput]:
    """Raises `LoadFailed` or `ClusterFailed`."""
    rows = []
    for count in clients:
        for name in ("raftq", *peers):
            if name == "pysyncobj" and workload == "gets":
                continue  # it answers from its own memory, which is not linearizable
            async with _running(name) as contender:
                result = await contender.load(workload, count, seconds)
            rows.append(
                Throughput(name, count, result.per_second, result.p50_ms, result.p99_ms, result.failed, result.tool)
            )
    return rows


@asynccontextmanager
async def _running(name: str) -> AsyncIterator[Contender]:
    match name:
        case "etcd":
            async with three_etcds() as port:
                yield _HttpContender(Server(HOST, port), *_etcd_requests())
        case "pysyncobj":
            async with three_pysyncobjs() as pysyncobj:
                yield pysyncobj
        case _:
            async with running_agents() as cluster:
                leader = await cluster.leader()
                yield _HttpContender(Server(HOST, leader.http_port), put_requests(), get_requests())


def _etcd_requests() -> tuple[list[BenchRequest], list[BenchRequest]]:
    keys = [etcd_bytes(f"raftq-bench-{number:04d}") for number in range(KEYS)]
    value = etcd_bytes(json.dumps(VALUE))
    puts = [BenchRequest("POST", "/v3/kv/put", json.dumps({"key": key, "value": value})) for key in keys]
    return puts, [BenchRequest("POST", "/v3/kv/range", json.dumps({"key": key})) for key in keys]
