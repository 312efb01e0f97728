"""Agents on small file systems that something else fills."""

import json

import pytest
import pytest_asyncio

from raftq_k8s.agent import main
from raftq_k8s.cli.demo.local_cluster import LocalCluster
from tests.support.agents.agent_process import JSON_LOG, logged
from tests.support.agents.small_volumes import fill, free_space, use_small_volume
from tests.support.prerequisites import USER_NAMESPACES

pytestmark = USER_NAMESPACES.mark

VALUE = json.dumps("x" * 30_000).encode()
LARGE_VALUE = json.dumps("x" * 1_000_000).encode()

CALM = ("--heartbeat-ms", "100", "--minimum-election-timeout-ms", "800", "--maximum-election-timeout-ms", "1200")
"""Long enough that no leader is replaced because the test machine is busy."""


@pytest_asyncio.fixture
async def cluster(tmp_path, request):
    failures = request.session.testsfailed
    small = LocalCluster(tmp_path, arguments=(*CALM, *JSON_LOG, "--reserve-bytes", str(4 << 20)))
    size = getattr(request, "param", "16m")
    for agent in small.agents:
        use_small_volume(agent, size)
    async with small as running:
        await running.all_ready()
        yield running
        if request.session.testsfailed > failures:
            print(running.logs(40))


async def put(agent, key, value=VALUE):
    return await agent.request("PUT", f"/v1/data/{key}", value, timeout_s=15.0)


async def delete(agent, key):
    return await agent.request("DELETE", f"/v1/data/{key}", timeout_s=15.0)


def is_waiting_for_space(agent):
    """Return whether the main loop has logged an error. An agent does that when it stops taking part."""
    return bool(logged(agent, "ERROR", main.logger))


async def until_full(cluster, agent, writing_to):
    async def full():
        assert (await put(writing_to, "filling")).status in (200, 201, 503, 504, 507)
        status = await agent.status()
        return status is not None and status.volume_full

    await cluster.until(full, f"the volume of {agent.name} to be full")


async def test_53_full_leader_transfers_leadership_and_full_quorum_rejects_writes(cluster):
    first = await cluster.leader()
    others = [agent for agent in cluster.agents if agent is not first]
    assert (await put(first, "colour", b'"blue"')).status == 201
    fill(first)
    await until_full(cluster, first, others[0])

    async def transferred():
        status = await others[0].status()
        return status is not None and status.leader not in (None, first.name)

    await cluster.until(transferred, "another member to lead")
    assert (await put(first, "colour", b'"green"')).status == 200  # it forwards
    assert json.loads((await first.get("/v1/cluster")).body)["tolerates"] == 1  # it still votes

    for other in others:
        fill(other)
        await until_full(cluster, other, others[0])

    async def refused():
        return (await put(others[0], "more")).status == 507

    await cluster.until(refused, "a write to be refused")
    assert json.loads((await put(first, "more")).body)["type"].endswith(":volume-full")
    assert json.loads((await first.get("/v1/data/colour")).body) == "green"
    assert (await delete(others[1], "filling")).status == 200

    for agent in cluster.agents:
        free_space(agent)

    async def accepted():
        return (await put(others[0], "more", b"1")).status in (200, 201)

    await cluster.until(accepted, "free space to be noticed")


async def test_53_agent_without_reserve_stops_taking_part_until_there_is_space(cluster):
    leader = await cluster.leader()
    follower = next(agent for agent in cluster.agents if agent is not leader)
    fill(follower)

    async def gone():
        assert (await put(leader, "filling")).status in (200, 201)
        return is_waiting_for_space(follower)

    await cluster.until(gone, "its reserve to be used up")
    assert not await follower.ready()
    assert (await follower.get("/livez")).status == 200
    assert (await put(leader, "colour", b'"blue"')).status == 201
    free_space(follower)
    await cluster.until(follower.ready, "the member to be ready again")
    assert json.loads((await follower.get("/v1/data/colour?consistency=local")).body) == "blue"


@pytest.mark.parametrize("cluster", ["64m"], indirect=True)
async def test_70_snapshot_without_space_ends_no_leader_and_deleting_makes_space(cluster):
    leader = await cluster.leader()
    keys = [f"large{number}" for number in range(12)]
    for key in keys:
        assert (await put(leader, key, LARGE_VALUE)).status == 201
    for agent in cluster.agents:
        fill(agent, left_bytes=6 << 20)

    async def refused():
        return any([(await put(leader, key, LARGE_VALUE)).status == 507 for key in keys])

    await cluster.until(refused, "a write to be refused")
    await cluster.all_ready()
    assert (await (await cluster.leader()).get(f"/v1/data/{keys[0]}")).body == LARGE_VALUE
    for key in keys:
        assert (await delete(leader, key)).status == 200

    async def accepted():
        return (await put(leader, "small", b"1")).status in (200, 201)

    await cluster.until(accepted, "the space of the deleted keys to be used")
    assert not any(map(is_waiting_for_space, cluster.agents))
