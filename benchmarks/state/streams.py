"""Measures the event loop lag of a leader that serves many event streams while a client writes."""

import asyncio
import json
import math
import os
import re
import sys
import time

import msgspec

from benchmarks.shared.agents import current_term, running_agents
from raftq_k8s.cli.bench import VALUE
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent
from raftq_k8s.util.processes import die_with_parent

_BODY = json.dumps(VALUE).encode()
_SETTLE_S = 2.0
_PUTS_PER_SECOND = 10
_LAG = re.compile(r'^raftq_event_loop_lag_seconds_bucket\{le="([^"]+)"\} ([0-9.]+)$', re.MULTILINE)
_READER = """
import asyncio, sys

class Stream(asyncio.Protocol):
    connected = events = 0
    def connection_made(self, transport):
        Stream.connected += 1
        transport.write(b"GET /v1/events HTTP/1.1\\r\\nHost: localhost\\r\\nAccept: text/event-stream\\r\\n\\r\\n")
    def data_received(self, data):
        Stream.events += data.count(b"event: change")

async def main(host, port, streams):
    loop = asyncio.get_running_loop()
    kept = [await loop.create_connection(Stream, host, port) for _ in range(streams)]
    print("connected", flush=True)
    await loop.run_in_executor(None, sys.stdin.readline)
    print(Stream.events, flush=True)

import uvloop
uvloop.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
"""


class Streams(msgspec.Struct):
    streams: int
    events: int
    lag_p99_ms: float
    """From the agent's histogram, interpolated within a bucket."""
    livez_p99_ms: float
    elections: int


async def measure_streams(streams: int, seconds: float) -> Streams:
    """Event loop lag of a leader that serves many event streams while there are writes.

    Another process reads the streams. The lag comes from the agent's metrics; beside it stands the response time of
    `/livez`, over and over on one connection. Goal: a lag of at most 20 ms in 99 % of the cases, and no election.
    """
    async with running_agents() as cluster:
        leader = await cluster.leader()
        reader = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", _READER, HOST, str(leader.http_port), str(streams)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            preexec_fn=die_with_parent(os.getpid()),
        )
        assert reader.stdin is not None
        assert reader.stdout is not None
        if await reader.stdout.readline() != b"connected\n":
            raise ClusterFailed(f"{streams} event streams could not be opened")
        await asyncio.sleep(_SETTLE_S)
        term, lags = await current_term(leader), await _lags(leader)
        writing = asyncio.create_task(_write_slowly(leader))
        try:
            took_ms = sorted(await _probe(leader, seconds))
        finally:
            writing.cancel()
        reader.stdin.write(b"\n")
        events = int(await reader.stdout.readline())
        await reader.wait()
        new_lags = {bound: count - lags[bound] for bound, count in (await _lags(leader)).items()}
        return Streams(
            streams=streams,
            events=events,
            lag_p99_ms=round(_quantile(0.99, new_lags), 1),
            livez_p99_ms=round(took_ms[int(0.99 * (len(took_ms) - 1))], 1),
            elections=await current_term(leader) - term,
        )


async def _lags(agent: LocalAgent) -> dict[float, float]:
    """Cumulative histogram of the event loop lag: upper bound in ms to count."""
    page = (await agent.get("/metrics")).body.decode()
    return {float(bound) * 1e3: float(count) for bound, count in _LAG.findall(page)}


def _quantile(share: float, cumulative: dict[float, float]) -> float:
    wanted, below, begin = share * cumulative[math.inf], 0.0, 0.0
    for bound, count in cumulative.items():
        if count >= wanted:
            return begin + (bound - begin) * (wanted - below) / (count - below) if bound < math.inf else math.inf
        below, begin = count, bound
    return math.inf


async def _probe(agent: LocalAgent, seconds: float) -> list[float]:
    """Response times of `/livez` in ms."""
    took_ms = []
    until = time.perf_counter() + seconds
    while (began := time.perf_counter()) < until:
        await agent.request("GET", "/livez")
        took_ms.append((time.perf_counter() - began) * 1e3)
        await asyncio.sleep(0.005)
    return took_ms


async def _write_slowly(agent: LocalAgent) -> None:
    while True:
        await agent.request("PUT", "/v1/data/raftq-bench", _BODY)
        await asyncio.sleep(1 / _PUTS_PER_SECOND)
