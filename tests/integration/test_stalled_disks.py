"""Three real agents whose disks hang, fail or are slow."""

import asyncio
import errno
import json
from contextlib import asynccontextmanager, suppress

import aiohttp
import pytest

from raftq_k8s.client.http import NoResponse
from raftq_k8s.controllers.handover.disk_stall import STEADY_S
from raftq_k8s.status.node import DISK_STALLED_S
from tests.support.agents.agent_process import has, put, status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.stalled_disks import StalledDisks
from tests.support.prerequisites import C_COMPILER
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, C_COMPILER.mark]

PAST_THE_RULE_S = DISK_STALLED_S + STEADY_S
"""A member that steps aside has done so when it has waited for this long."""


@asynccontextmanager
async def agents(folder, *, stale_address=False, wrong_port=False):
    """Yield the disks and three agents, of which the first one leads.

    With `stale_address`, the second one is not at its advertised address, like a new pod behind a DNS cache. With
    `wrong_port`, the others cannot reach its HTTP API at all.
    """
    cluster = PatientCluster(folder, arguments=("--profile", "steady"))
    if stale_address:
        cluster.agents[1].arguments += ["--advertise-http", f"127.0.0.2:{cluster.agents[1].http_port}"]
    if wrong_port:
        cluster.agents[1].arguments += ["--advertise-http", f"127.0.0.1:{cluster.agents[1].raft_port}"]
    disks = StalledDisks(folder, cluster.agents)

    async def first_leads():
        return (await transfer(await cluster.leader(), to=cluster.agents[0].name)).status == 200

    async with cluster:
        try:
            await cluster.all_ready()
            await cluster.until(first_leads, "the first agent to lead")
            await write_everywhere("before", *cluster.agents)
            yield disks, *cluster.agents
            cluster.check()
        finally:
            print(cluster.logs(30))


async def transfer(leader, **body):
    return await leader.request("POST", "/v1/transfer", json.dumps(body).encode(), timeout_s=20.0)


async def write_everywhere(key, *members):
    async def is_written():
        with suppress(NoResponse):
            return (await put(members[0], key, 1)).status in (200, 201)

    await until(is_written, "a write", every_s=0.2)
    for member in members:
        await until(lambda member=member: has(member, key, 1), f"the write on {member.name}", every_s=0.1)


async def is_unready(agent):
    return (await agent.get("/readyz")).status == 503


async def wait_unready(agent):
    await until(lambda: is_unready(agent), f"{agent.name} to be unready", every_s=0.3)


async def wait_stalled(*members, for_s=PAST_THE_RULE_S):
    async def have_waited():
        return all([(await status_of(member)).disk_wait_ms >= 1000 * for_s for member in members])

    await until(have_waited, "the stall", every_s=0.5)


def change_stream(agent):
    return aiohttp.request("GET", f"{agent.url}/v1/events?require_leader=1")


async def causes(agent):
    return [each["cause"] for each in json.loads((await agent.get("/v1/history")).body)["failovers"]]


async def leadership(*members):
    return {(status.leader, status.term) for status in await asyncio.gather(*map(status_of, members))}


async def test_idle_leader_hands_over_and_is_unready_until_its_disk_returns(tmp_path):
    async with agents(tmp_path) as (disks, leader, first, second):
        disks.hang(leader)
        await wait_unready(leader)
        await write_everywhere("during", first, second)
        assert "disk-stalled" in await causes(leader)
        disks.repair(leader)
        await until(leader.ready, "the former leader to be ready", every_s=0.2)
        await write_everywhere("after", leader, first, second)


async def test_writes_resume_beside_a_follower_that_the_hung_leader_cannot_accept(tmp_path):
    async with agents(tmp_path, stale_address=True) as (disks, leader, restarted, other):
        disks.hang(leader)
        await write_everywhere("during", other)
        await restarted.stop()
        restarted.start()
        await wait_unready(leader)
        await write_everywhere("after", other, restarted)
        assert await has(restarted, "during", 1)
        assert "disk-stalled" in await causes(leader)


async def test_idle_follower_is_no_successor_and_stays_unready_through_a_second_failure(tmp_path):
    async with agents(tmp_path) as (disks, leader, hung, healthy):
        disks.hang(hung)
        await wait_unready(hung)
        assert (await transfer(leader, to=hung.name)).status == 409
        assert json.loads((await transfer(leader)).body)["leader"] == healthy.name
        await leader.kill()
        await wait_stalled(hung, for_s=(await status_of(hung)).disk_wait_ms / 1000 + 3)
        assert await is_unready(hung)


@pytest.mark.parametrize("hung", [2, pytest.param(3, marks=pytest.mark.long)])
async def test_stall_of_a_majority_keeps_the_leader_and_every_member_ready(tmp_path, hung):
    async with agents(tmp_path) as (disks, *members):
        before = await leadership(*members)
        disks.hang(*members[:hung])
        async with change_stream(members[1]) as stream:
            await wait_stalled(*members[:hung])
            assert not stream.content.is_eof()
        assert (await transfer(members[0])).status == 409
        assert not any([await is_unready(member) for member in members])
        disks.repair(*members[:hung])
        await write_everywhere("after", *members)
        assert await leadership(*members) == before


@pytest.mark.long
async def test_hung_leader_stays_beside_idle_followers_that_are_too_slow_for_an_election(tmp_path):
    async with agents(tmp_path) as (disks, leader, *followers):
        before = await leadership(leader, *followers)
        disks.slow_down(8.0, *followers)
        disks.hang(leader)
        await wait_stalled(leader, for_s=2 * PAST_THE_RULE_S)
        assert await leadership(leader, *followers) == before


@pytest.mark.long
async def test_hung_leader_that_cannot_query_a_follower_stays_but_transfers_on_request(tmp_path):
    async with agents(tmp_path, wrong_port=True) as (disks, leader, silent, other):
        disks.hang(leader)
        async with change_stream(leader) as stream:
            await wait_stalled(leader)
            await write_everywhere("during", other, leader)
            assert (await stream.content.readuntil(b"during")).endswith(b"during")
        assert (await status_of(other)).leader == leader.name
        assert (await transfer(leader, to=silent.name)).status == 200
        await write_everywhere("after", silent, other)


@pytest.mark.long
async def test_idle_follower_whose_syncs_fail_keeps_running_unready(tmp_path):
    async with agents(tmp_path) as (disks, leader, failing, _):
        disks.fail(errno.EIO, failing)
        await wait_unready(failing)
        disks.repair(failing)
        await until(failing.ready, "the follower to be ready", every_s=0.2)
        await write_everywhere("after", leader, failing)


@pytest.mark.long
async def test_hung_leader_stays_beside_a_follower_that_has_lost_its_volume(tmp_path):
    async with agents(tmp_path) as (disks, leader, emptied, other):
        before = await leadership(leader, other)
        disks.hang(leader)
        await emptied.kill()
        for file in emptied.data.iterdir():
            file.unlink()
        emptied.start()
        await wait_stalled(leader, for_s=2 * PAST_THE_RULE_S)
        assert await leadership(leader, other) == before


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_leader_with_syncs_of_3_seconds_stays_through_checkpoints_and_a_snapshot(tmp_path):
    async with agents(tmp_path) as (disks, leader, *_):
        before = await leadership(leader)
        disks.slow_down(3.0, leader)
        for number in range(100):
            assert (await put(leader, f"k{number % 10}", "x" * 400_000)).status in (200, 201)

        async def has_snapshot():
            status = await status_of(leader)
            assert not status.is_disk_stalled
            return status.snapshot_age_ms is not None

        await until(has_snapshot, "a snapshot", within_s=270, every_s=0.5)
        assert await leadership(leader) == before
