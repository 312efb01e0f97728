"""Starts a local cluster of agents in a temporary directory."""

import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import ClusterFailed, LocalAgent, LocalCluster


@asynccontextmanager
async def running_agents(
    profile: str = "fast", members: int = 3, arguments: Sequence[str] = ()
) -> AsyncIterator[LocalCluster]:
    """Start a cluster, and yield it when it has a leader and all agents are ready."""
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        arguments = ("--profile", profile, "--log-level", "warning", *arguments)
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
