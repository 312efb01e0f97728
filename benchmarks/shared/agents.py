"""Starts a local cluster of agents in a temporary directory, and reads their CPU and memory usage from `/proc`."""

import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import ClusterFailed, LocalAgent, LocalCluster


@asynccontextmanager
async def running_agents(profile: str = "fast", members: int = 3) -> AsyncIterator[LocalCluster]:
    """Start a cluster, and yield it when it has a leader and all agents are ready."""
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        arguments = ("--profile", profile, "--log-level", "warning")
        async with LocalCluster(Path(folder), members, arguments) as cluster:
            await cluster.leader()
            await cluster.all_ready()
            yield cluster


async def current_term(agent: LocalAgent) -> int:
    """Return the agent's Raft term. Raise `ClusterFailed` if the agent does not respond."""
    status = await agent.status()
    if status is None:
        raise ClusterFailed(f"{agent.name} does not respond\n{agent.log_tail()}")
    return status.term


def cpu_s(agent: LocalAgent) -> float:
    """CPU time since the start of the process, in seconds."""
    fields = _proc(agent, "stat").rpartition(")")[2].split()
    user, system = int(fields[11]), int(fields[12])
    return (user + system) / os.sysconf("SC_CLK_TCK")


def rss_mib(agent: LocalAgent) -> float:
    return _mib(agent, "smaps_rollup", "Rss")


def pss_mib(agent: LocalAgent) -> float:
    """Resident memory, with shared pages divided among the processes that share them."""
    return _mib(agent, "smaps_rollup", "Pss")


def peak_rss_mib(agent: LocalAgent) -> float:
    return _mib(agent, "status", "VmHWM")


def _mib(agent: LocalAgent, file: str, field: str) -> float:
    for line in _proc(agent, file).splitlines():
        if line.startswith(f"{field}:"):
            return round(int(line.split()[1]) / 1024, 1)
    raise LookupError(field)


def _proc(agent: LocalAgent, file: str) -> str:
    assert agent.process is not None
    return Path(f"/proc/{agent.process.pid}/{file}").read_text()
