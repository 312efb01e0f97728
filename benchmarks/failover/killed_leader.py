"""Measures how long writes pause after the leader is killed, with agents on this machine."""

import asyncio
import math
import random
import sys
import time
from statistics import median

import msgspec

from benchmarks.shared.agents import running_agents
from raftq_k8s.cli.demo.local_cluster import ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.cli.demo.workload import Ledger, first_accepting_agent, write_continuously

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
