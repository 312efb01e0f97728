"""Real agents elect a leader although only members with `nofailover` have the longest log."""

import json
from contextlib import asynccontextmanager

import pytest

from raftq_k8s.client import Client
from raftq_k8s.node.snapshots import SnapshotBounds
from tests.support import timeouts
from tests.support.agents.agent_process import status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.stalled_disks import StalledDisks
from tests.support.prerequisites import C_COMPILER

pytestmark = pytest.mark.slow


def cluster_of(folder, members=3):
    """Return agents of which the last ones, fewer than half, have `nofailover`. A hook records their roles."""
    cluster = PatientCluster(folder, members, ("--profile", "steady"))
    for agent in cluster.agents[members // 2 + 1 :]:
        hook = f"sh -c 'echo $RAFTQ_ROLE >> {folder}/roles'"
        agent.arguments += ["--nofailover", "on", "--application-exec", hook]
    return cluster


async def write(agent, value):
    async with Client(agent.url, timeout_s=timeouts.CONDITION_S) as client:
        await client.put("key", value)


@asynccontextmanager
async def blocked(cluster, *, needs_snapshot=False):
    """Let the first agent miss a write, kill the others that may lead, and yield the first agent."""
    candidate, *lost = (agent for agent in cluster.agents if "--nofailover" not in agent.arguments)
    excluded = cluster.agents[-1]

    async def has_compacted():
        await write(excluded, "x" * (SnapshotBounds().after_bytes // 20))
        return (await status_of(excluded)).base_index > 10

    async with cluster:
        await cluster.all_ready()
        await candidate.kill()
        if needs_snapshot:
            await cluster.until(has_compacted, "a compacted log")
        await write(excluded, "missed")
        for agent in lost:
            await agent.kill()
        candidate.start()
        yield candidate
        assert set((excluded.data.parent / "roles").read_text().split()) == {"follower"}


@pytest.mark.parametrize(
    ("members", "needs_snapshot"),
    [pytest.param(5, False, marks=pytest.mark.long), pytest.param(3, True, marks=pytest.mark.long), (3, False)],
)
async def test_candidate_gets_the_missed_write_and_leads(tmp_path, members, needs_snapshot):
    cluster = cluster_of(tmp_path, members)
    async with blocked(cluster, needs_snapshot=needs_snapshot) as candidate:
        assert await cluster.leader() is candidate
        assert json.loads((await candidate.get("/v1/data/key")).body) == "missed"
        await write(candidate, "after")


@pytest.mark.long
@C_COMPILER.mark
async def test_write_succeeds_if_the_disk_of_the_candidate_stalls_and_the_lost_member_returns(tmp_path):
    cluster = cluster_of(tmp_path)
    _, lost, excluded = cluster.agents
    disks = StalledDisks(tmp_path, cluster.agents[:1])
    async with blocked(cluster, needs_snapshot=True) as candidate:
        disks.slow_down(0.3, candidate)

        async def receives_log():
            return (await status_of(candidate)).leader == excluded.name

        await cluster.until(receives_log, "the member with nofailover to win a term")
        disks.hang(candidate)
        assert json.loads((await excluded.get("/v1/members")).body)["leader"] is None
        lost.start()
        await write(excluded, "after")
        assert await cluster.leader() is lost
