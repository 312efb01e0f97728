"""Measures the agents' memory and CPU usage when idle, during scrapes, after many writes, and on a start."""

import asyncio
import json
import re
import sys
import tempfile
import time
from pathlib import Path

import msgspec

from benchmarks.shared.agents import running_agents
from benchmarks.shared.load import load
from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.cli.bench import KEYS, VALUE, BenchRequest, Server, put_requests
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.raft.membership import BootstrapRecord, Member, Membership
from raftq_k8s.raft.membership import encode_membership as encode_membership
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import HardState, Write
from raftq_k8s.raft.types import ClusterId, Index, MemberId, Term
from raftq_k8s.state.commands import PutKey, encode
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support.agents.agent_usage import cpu_s, peak_rss_mib, pss_mib, rss_mib

SETTLE_S = 3.0


class Idle(msgspec.Struct):
    member: str
    role: str
    profile: str
    rss_mib: float
    pss_mib: float
    cpu_percent: float


async def measure_idle(seconds: float) -> list[Idle]:
    """Memory and CPU of agents without requests.

    Goal with the profile `fast`: at most 55 MiB; a leader at most 1.5 % of a core, a follower 1 %.
    """
    return [each for profile in ("fast", "steady") for each in await _measure_idle(profile, seconds)]


async def _measure_idle(profile: str, seconds: float) -> list[Idle]:
    async with running_agents(profile) as cluster:
        leader = await cluster.leader()
        await asyncio.sleep(SETTLE_S)
        before = {agent.name: cpu_s(agent) for agent in cluster.agents}
        began = time.monotonic()
        await asyncio.sleep(seconds)
        passed = time.monotonic() - began
        return [
            Idle(
                member=agent.name,
                role="leader" if agent is leader else "follower",
                profile=profile,
                rss_mib=rss_mib(agent),
                pss_mib=pss_mib(agent),
                cpu_percent=round(100 * (cpu_s(agent) - before[agent.name]) / passed, 2),
            )
            for agent in cluster.agents
        ]


# --------------------------------------------------------------------------------------------------------------- scrape


class Scrape(msgspec.Struct):
    members: int
    routes: int
    """HTTP routes that were used."""
    kb: float
    cpu_ms: float
    """CPU time of the agent, which serves nothing else meanwhile."""
    p50_ms: float
    p99_ms: float


async def measure_scrape(seconds: float) -> list[Scrape]:
    """Scrapes of the leader of five members: at first, and once each route was used. Goal: at most 5 ms and 50 kB."""
    async with running_agents("steady", members=5) as cluster:
        leader = await cluster.leader()
        server = Server(HOST, leader.http_port)

        async def measure() -> Scrape:
            began_s = cpu_s(leader)
            taken = await load(server, [BenchRequest("GET", "/metrics", "")], 1, seconds)
            cpu_ms = 1000 * (cpu_s(leader) - began_s) / (taken.per_second * seconds)
            page = (await leader.get("/metrics")).body
            routes = len(set(re.findall(rb'method="[^"]*",route="[^"]*"', page)))
            kb = round(len(page) / 1000, 1)
            return Scrape(len(cluster.agents), routes, kb, round(cpu_ms, 1), taken.p50_ms, taken.p99_ms)

        first = await measure()
        for method, path in OPERATIONS:
            if not path.endswith("/events") and path not in ("/v1/drain", "/v1/transfer"):
                await leader.request(method, path.replace("{", "").replace("}", ""))
        return [first, await measure()]


# ---------------------------------------------------------------------------------------------------- after many writes

MEMORY_CLIENTS = 64
MEMORY_LOAD_S = 10.0
APPLY_TIMEOUT_S = 30.0


class Memory(msgspec.Struct):
    member: str
    role: str
    puts: int
    rss_mib: float
    base_index: int
    failed: int


async def measure_memory(puts: int) -> list[Memory]:
    """Memory after many puts on a thousand keys, and the first index that the log still holds.

    Goal: at most 120 MiB after 1,000,000 puts.
    """
    failed = 0
    async with running_agents() as cluster:
        leader = await cluster.leader()
        while (done := await _last_index(leader)) < puts:
            print(f"\rmemory: {done:,} of {puts:,} puts ", end="", file=sys.stderr, flush=True)
            result = await load(Server(HOST, leader.http_port), put_requests(), MEMORY_CLIENTS, MEMORY_LOAD_S)
            failed += result.failed
        print(file=sys.stderr)
        await cluster.until(
            lambda: _equally_applied(cluster), "all members to have applied the same log entries", APPLY_TIMEOUT_S
        )
        return [await _memory(agent, leader, done, failed) for agent in cluster.agents]


async def _memory(agent: LocalAgent, leader: LocalAgent, puts: int, failed: int) -> Memory:
    status = await agent.status()
    assert status is not None
    role = "leader" if agent is leader else "follower"
    return Memory(agent.name, role, puts, rss_mib(agent), status.base_index, failed)


async def _last_index(agent: LocalAgent) -> int:
    status = await agent.status()
    return status.last_index if status is not None else 0


async def _equally_applied(cluster: LocalCluster) -> bool:
    seen = await asyncio.gather(*(agent.status() for agent in cluster.agents))
    return len({one.applied_index if one else None for one in seen}) == 1 and None not in seen


# -------------------------------------------------------------------------------------------------------------- restart

RESTART_TIMEOUT_S = 120.0
_TERM = Term(1)
_ENTRIES_PER_WRITE = 64
_BODY = json.dumps(VALUE).encode()


class Restart(msgspec.Struct):
    member: str
    role: str
    entries: int
    answers_s: float
    """Time until the HTTP API answers; CPU time and memory at that moment follow."""
    cpu_s_then: float
    ready_s: float
    rss_mib_then: float
    applied_s: float
    rss_mib_peak: float


async def measure_restart(entries: int) -> Restart:
    """Start of a follower with a long log and no snapshot, while the other members run.

    The logs are written beforehand. Goal with 1,000,000 entries: answers within 1 s with at most 80 MiB; all applied
    within 15 s.
    """
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        cluster = LocalCluster(Path(folder), arguments=("--profile", "fast", "--log-level", "warning"))
        await asyncio.to_thread(_write_logs, cluster, entries)
        *others, last = cluster.agents
        try:
            for agent in others:
                agent.start()
            await cluster.leader()
            for agent in others:
                await _wait_until_applied(cluster, agent, entries)
            return await _start(cluster, last, entries)
        finally:
            for agent in cluster.agents:
                await agent.disconnect()
                await agent.stop()


async def _start(cluster: LocalCluster, agent: LocalAgent, entries: int) -> Restart:
    began = time.monotonic()
    agent.start()
    await cluster.until(lambda: _answers(agent), f"{agent.name} to respond", RESTART_TIMEOUT_S)
    answers_s, cpu_s_then, rss_mib_then = time.monotonic() - began, cpu_s(agent), rss_mib(agent)
    await _wait_until_applied(cluster, agent, entries)
    applied_s = time.monotonic() - began
    await cluster.until(agent.ready, f"{agent.name} to be ready", RESTART_TIMEOUT_S)
    ready_s = time.monotonic() - began
    return Restart(
        member=agent.name,
        role="follower",
        entries=entries,
        answers_s=round(answers_s, 2),
        cpu_s_then=round(cpu_s_then, 2),
        ready_s=round(ready_s, 2),
        rss_mib_then=rss_mib_then,
        applied_s=round(applied_s, 2),
        rss_mib_peak=peak_rss_mib(agent),
    )


async def _answers(agent: LocalAgent) -> bool:
    return await agent.status() is not None


async def _wait_until_applied(cluster: LocalCluster, agent: LocalAgent, entries: int) -> None:
    async def applied() -> bool:
        status = await agent.status()
        return status is not None and status.applied_index >= entries

    await cluster.until(applied, f"{agent.name} to have applied {entries:,} entries", RESTART_TIMEOUT_S)


def _write_logs(cluster: LocalCluster, entries: int) -> None:
    volumes = {}
    for agent in cluster.agents:
        agent.data.mkdir()
        volumes[MemberId(agent.name)] = SqliteVolume(agent.data, MemberId(agent.name))
    members = tuple(Member(name, volume.open().incarnation) for name, volume in volumes.items())
    record = BootstrapRecord(ClusterId("benchmarks"), members, _TERM)
    first = Entry(Index(1), _TERM, EntryKind.CONFIGURATION, encode_membership(Membership(voters=members)))
    try:
        for volume in volumes.values():
            volume.write(Write(bootstrap_record=record, hard_state=HardState(_TERM), entries=(first,))).result()
        for begin in range(2, entries + 1, _ENTRIES_PER_WRITE):
            write = Write(entries=tuple(map(_entry, range(begin, min(begin + _ENTRIES_PER_WRITE, entries + 1)))))
            for done in [volume.write(write) for volume in volumes.values()]:
                done.result()
    except Exception as error:
        raise ClusterFailed(f"cannot write the Raft logs for the benchmark restart: {error}") from error
    finally:
        for volume in volumes.values():
            volume.close()


def _entry(index: int) -> Entry:
    return Entry(Index(index), _TERM, EntryKind.COMMAND, encode(PutKey(f"raftq-bench-{index % KEYS:04d}", _BODY)))
