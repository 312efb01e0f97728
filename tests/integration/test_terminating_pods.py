"""Three agents, several of whose pods terminate at the same time."""

import asyncio

import pytest

from tests.support import timeouts
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.waiting import until

ENDLESS_WAIT = {"quorum_wait_ms": int(2 * timeouts.CONDITION_S * 1000)}


@pytest.fixture
async def cluster(monkeypatch, tmp_path):
    async with three_agents(monkeypatch, tmp_path, dict.fromkeys(PODS, ENDLESS_WAIT)) as cluster:
        await cluster.wait_routed()
        await cluster.make_leader("raftq-0")
        yield cluster


async def delete_pods(cluster, *pods):
    """Mark the pods as terminating, and wait until their agents have seen that."""
    for pod in pods:
        cluster.api.condemn(pod)
    watches = [cluster.agents[pod]._operator.readiness for pod in pods]
    await until(lambda: all(each.health(pod).terminating for each in watches for pod in pods), "the deletions")


async def terminate(agent):
    """Do what the agent's process does after SIGTERM."""
    async with asyncio.timeout(timeouts.CONDITION_S):
        await agent.drain_and_close_http("signal received")
    await agent.close()


async def test_one_of_two_terminating_voters_keeps_the_quorum_until_all_pods_are_terminating(cluster):
    await delete_pods(cluster, "raftq-1", "raftq-2")
    staying = asyncio.create_task(terminate(cluster.agents["raftq-2"]))
    await terminate(cluster.agents["raftq-1"])
    assert "revision" in await cluster.request("raftq-0", "/v1/data/key", "PUT", json=1)
    assert not staying.done()
    await delete_pods(cluster, "raftq-0")
    await staying


@pytest.mark.slow
async def test_voters_that_a_scale_down_removes_do_not_wait_for_each_other(cluster):
    cluster.api.scale(1)
    await delete_pods(cluster, "raftq-1", "raftq-2")
    await asyncio.gather(terminate(cluster.agents["raftq-1"]), terminate(cluster.agents["raftq-2"]))
    assert (await cluster.request("raftq-0", "/v1/status"))["voters"] == ["raftq-0"]
