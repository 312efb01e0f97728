"""Measures how long writes pause during a failover or a leadership transfer, and a busy leader's event loop lag."""

import asyncio
import contextlib
import json
import math
import os
import random
import re
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import msgspec

from benchmarks.shared.agents import running_agents
from raftq_k8s.cli.bench import KEYS, VALUE
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent, LocalCluster, free_ports
from raftq_k8s.cli.demo.workload import Ledger, first_accepting_agent, write_continuously
from raftq_k8s.client.http import NoResponse, RequestNotSent
from raftq_k8s.util.processes import die_with_parent

_BODY = json.dumps(VALUE).encode()


# ------------------------------------------------------------------------------------------------------------- failover

FAILOVER_TIMEOUT_S = 15.0
_SECOND_KILL_S = 0.5
"""Time between the two kills in a cluster of five."""


class Failovers(msgspec.Struct):
    workload: str
    rounds: int
    median_s: float
    p90_s: float
    slowest_s: float
    seconds: list[float]


async def measure_failover(rounds: int) -> list[Failovers]:
    """Time from the SIGKILL of the leader to the first put that another member accepts.

    All survivors are tried every few milliseconds, and each put is sent once. Goals: median at most 30 ms and slowest
    at most 150 ms with the profile `fast`, 50 and 200 ms with `steady`.
    """
    fewer = math.ceil(rounds / 2)
    return [
        await _measure_kills("fast", rounds),
        await _measure_kills("fast, 16 writers", rounds, writers=16),
        await _measure_kills("steady", fewer, profile="steady"),
        await _measure_kills("fast, 5 members, two kills", fewer, members=5),
    ]


async def _measure_kills(
    workload: str, rounds: int, *, profile: str = "fast", members: int = 3, writers: int = 0
) -> Failovers:
    ledger, load = Ledger(), Ledger("load")
    seconds: list[float] = []
    async with running_agents(profile, members) as cluster:
        writing = [
            asyncio.create_task(write_continuously(cluster.agents, load, number, pause_s=0.0))
            for number in range(writers)
        ]
        try:
            for number in range(1, rounds + 1):
                # Until the restarted member may vote again, and a random moment between two heartbeats.
                await asyncio.sleep((1.1 if profile == "steady" else 0.5) + random.random() * 0.25)
                killed = [await _fail_over(cluster, ledger, seconds)]
                if members == 5:
                    await asyncio.sleep(_SECOND_KILL_S)
                    killed.append(await _fail_over(cluster, ledger, seconds))
                for agent in killed:
                    agent.start()
                await cluster.all_ready()
                line = f"failover, {workload}: {number}/{rounds}: {seconds[-1]:.3f} s "
                print(f"\r{line}", end="", file=sys.stderr, flush=True)
        finally:
            for task in writing:
                task.cancel()
            await asyncio.gather(*writing, return_exceptions=True)
    print(file=sys.stderr)
    ordered = sorted(seconds)
    return Failovers(
        workload=workload,
        rounds=rounds,
        median_s=round(median(ordered), 3),
        p90_s=round(ordered[min(len(ordered) - 1, int(0.9 * len(ordered)))], 3),
        slowest_s=round(ordered[-1], 3),
        seconds=[round(each, 3) for each in seconds],
    )


async def _fail_over(cluster: LocalCluster, ledger: Ledger, seconds: list[float]) -> LocalAgent:
    """Kill the leader, and add the time until a put is accepted. Returns the killed agent."""
    leader = await cluster.leader()
    killed_at = time.monotonic()
    await leader.kill()
    survivors = [each for each in cluster.agents if each.running]
    if await first_accepting_agent(survivors, ledger, FAILOVER_TIMEOUT_S) is None:
        raise ClusterFailed(
            f"no member accepted a write within {FAILOVER_TIMEOUT_S:g} s after the leader {leader.name} was "
            f"killed\n{cluster.logs()}"
        )
    seconds.append(time.monotonic() - killed_at)
    return leader


# ------------------------------------------------------------------------------------------------------- false evidence


class FalseEvidence(msgspec.Struct):
    rounds: int
    noticed: int
    """Rounds in which the follower heard the leader again after evidence of its crash."""
    elections: int


class _Firewall:
    """A TCP proxy that can close all of its connections and refuse new ones."""

    def __init__(self, target: int) -> None:
        self.port = free_ports(1)[0]
        self._target = target
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    async def accept(self) -> None:
        self._server = await asyncio.start_server(self._forward, HOST, self.port)

    def refuse(self) -> None:
        if self._server is not None:
            self._server.close()
        for writer in self._writers:
            writer.transport.abort()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(HOST, self._target)
        self._writers |= {writer, far_writer}
        await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        self._writers.discard(writer)
        writer.close()


async def measure_false_evidence(rounds: int) -> FalseEvidence:
    """Count the Raft elections after one of two followers wrongly concludes that the leader has crashed.

    That follower reaches the leader through a proxy that closes its connections and refuses new ones. The follower is
    restarted after each round, because it does not trust such evidence twice. Goal: no election.
    """
    noticed = 0
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        cluster = LocalCluster(Path(folder), arguments=("--profile", "fast", "--log-level", "warning"))
        follower, _, leader = cluster.agents  # of a pair, the member with the lower name dials
        firewall = _Firewall(leader.raft_port)
        await firewall.accept()
        follower.arguments[1] = follower.arguments[1].replace(f":{leader.raft_port}", f":{firewall.port}")
        async with cluster:
            await cluster.all_ready()
            while (current := await cluster.leader()) is not leader:
                await current.request("POST", "/v1/transfer", json.dumps({"to": leader.name}).encode())
            term = await _term(leader)
            for number in range(1, rounds + 1):
                await asyncio.sleep(0.5)  # until the follower knows the leader's address, and may vote again
                firewall.refuse()
                await asyncio.sleep(1.0)  # longer than the maximum election timeout
                status = await follower.status()
                noticed += status is not None and "false-crash-evidence" in status.ignored_messages
                print(f"\rfalse-evidence: {number}/{rounds} ", end="", file=sys.stderr, flush=True)
                await follower.kill()
                await firewall.accept()
                follower.start()
                await cluster.all_ready()
            print(file=sys.stderr)
            return FalseEvidence(rounds=rounds, noticed=noticed, elections=await _term(leader) - term)


# ------------------------------------------------------------------------------------------------------------- transfer

TRANSFER_CLIENTS = 16
TRANSFER_MARGIN_S = 0.5
"""Time measured before and after each transfer."""


class Transfers(msgspec.Struct):
    transfers: int
    median_gap_ms: float
    slowest_gap_ms: float
    puts: int
    failed: int
    gaps_ms: list[float]


async def measure_transfer(rounds: int) -> Transfers:
    """Longest time without an answered put around a planned transfer, while 16 clients write through all members.

    Each put is sent once. Goal: at most 100 ms, and no failed put.
    """
    gaps_ms: list[float] = []
    async with running_agents() as cluster:
        writers = [_Writer(cluster.agents[number % len(cluster.agents)], number) for number in range(TRANSFER_CLIENTS)]
        tasks = [asyncio.create_task(writer.write_continuously()) for writer in writers]
        try:
            for number in range(1, rounds + 1):
                gaps_ms.append(await _transfer(cluster, writers))
                print(f"\rtransfer {number}/{rounds}: {gaps_ms[-1]:.1f} ms ", end="", file=sys.stderr, flush=True)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    print(file=sys.stderr)
    return Transfers(
        transfers=rounds,
        median_gap_ms=round(median(gaps_ms), 1),
        slowest_gap_ms=round(max(gaps_ms), 1),
        puts=sum(len(writer.answered_at) for writer in writers),
        failed=sum(writer.failed for writer in writers),
        gaps_ms=[round(each, 1) for each in gaps_ms],
    )


async def _transfer(cluster: LocalCluster, writers: list["_Writer"]) -> float:
    """The longest gap between two answers around a transfer, in ms."""
    began = time.monotonic()
    await asyncio.sleep(TRANSFER_MARGIN_S)
    leader = await cluster.leader()
    answer = await leader.request("POST", "/v1/transfer", b"{}", timeout_s=10.0)
    if answer.status >= 300:
        raise ClusterFailed(f"the leadership transfer failed with status {answer.status}: {answer.body.decode()}")
    await asyncio.sleep(TRANSFER_MARGIN_S)
    answered = sorted(at for writer in writers for at in writer.answered_at if at >= began)
    return max(after - before for before, after in zip(answered, [*answered[1:], time.monotonic()], strict=True)) * 1e3


class _Writer:
    def __init__(self, agent: LocalAgent, number: int) -> None:
        self._agent = agent
        self._number = number
        self.answered_at: list[float] = []
        self.failed = 0

    async def write_continuously(self) -> None:
        key = self._number
        while True:
            key += TRANSFER_CLIENTS
            try:
                path = f"/v1/data/raftq-bench-{key % KEYS:04d}"
                answer = await self._agent.request("PUT", path, _BODY, timeout_s=10.0)
            except (RequestNotSent, NoResponse):
                self.failed += 1
                continue
            if answer.status < 300:
                self.answered_at.append(time.monotonic())
            else:
                self.failed += 1


# -------------------------------------------------------------------------------------------------------- event streams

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
        term, lags = await _term(leader), await _lags(leader)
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
            elections=await _term(leader) - term,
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


async def _term(agent: LocalAgent) -> int:
    status = await agent.status()
    if status is None:
        raise ClusterFailed(f"{agent.name} does not respond\n{agent.log_tail()}")
    return status.term
