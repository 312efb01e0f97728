"""`State` with three real agents: the listings of four worker processes under faults, and an agent that has died."""

import asyncio
import signal
from contextlib import suppress
from pathlib import Path

import pytest
import pytest_asyncio

from raftq_k8s.client import Client, ClientError, RequestOutcomeUnknown, State, Unavailable
from raftq_k8s.client.errors import Unreachable
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import repaired
from tests.support.listing_workers import check_jobs_and_seats, four_workers
from tests.support.programs import listing_worker
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("state-workers"), pytest.mark.slow]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("workers"), 3, ("--profile", "steady")) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(agents, request):
    async with repaired(agents, request):
        await client_of(agents).replace({})
        yield agents


def client_of(cluster):
    return Client([agent.url for agent in cluster.agents], timeout_s=timeouts.CONDITION_S)


async def transfer(cluster):
    with suppress(ClientError):  # an election can intervene
        await client_of(cluster).transfer_leadership()


async def kill_leader(cluster):
    leader = await cluster.leader()
    await leader.kill()
    leader.start()


@pytest.mark.parametrize("rounds", [1, pytest.param(15, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
async def test_no_job_is_claimed_twice_and_no_show_is_oversold(cluster, rounds):
    await check_jobs_and_seats(cluster, rounds * [transfer, kill_leader])


async def test_show_is_oversold_without_the_condition_on_the_document(cluster):
    async with four_workers(cluster, "document") as (_, sold):
        await until(lambda: max(sold.values(), default=0) > listing_worker.SEATS, "a sixth seat")


async def test_job_is_claimed_twice_without_the_conditions_on_listed_keys(cluster):
    async with four_workers(cluster, "keys") as (claimed, _):
        await until(lambda: max(claimed.values(), default=0) > 1, "a second claim")


async def count(data):
    data.put("n", await data.get("n", 0) + 1)
    return await data.get("n")


def patient_state(agent):
    """Return a `State` whose calls cannot time out during a test."""
    return State(Client(agent.url, timeout_s=3600), timeout_s=3600)


@pytest.mark.parametrize("moment", ["before the call", "before the transaction"])
async def test_call_fails_at_once_and_changes_nothing_if_its_agent_has_died(cluster, moment):
    leader = await cluster.leader()
    state = patient_state(leader)

    async def function(data):
        await count(data)
        await leader.kill()

    await state.run(count)
    if moment == "before the call":
        await leader.kill()
    with pytest.raises(Unavailable) as raised:
        await asyncio.wait_for(state.run(function), timeouts.CONDITION_S)
    assert isinstance(raised.value.__cause__.__cause__, Unreachable)
    assert (await client_of(cluster).get("n")).value == 1


async def test_outcome_is_unknown_if_the_agent_dies_with_the_transaction(cluster):
    leader = await cluster.leader()
    state = patient_state(leader)
    killing = []

    async def function(data):
        data.put("n", 1)
        leader.process.send_signal(signal.SIGSTOP)
        killing.append(asyncio.create_task(kill_once_it_has_a_request(leader)))

    with pytest.raises(RequestOutcomeUnknown):
        await asyncio.wait_for(state.run(function), timeouts.CONDITION_S)
    await killing[0]


async def kill_once_it_has_a_request(agent):
    def has_unread_bytes():
        sockets = map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
        return any(
            row[1].endswith(f":{agent.http_port:04X}") and row[3] == "01" and int(row[4][9:], 16) for row in sockets
        )

    await until(has_unread_bytes, "the request")
    await agent.kill()


async def test_call_waits_for_the_first_contact_and_for_the_only_member(tmp_path):
    async with PatientCluster(tmp_path, 1) as cluster:
        agent = await cluster.leader()
        state = patient_state(agent)
        for expected in 1, 2:
            await agent.kill()
            call = asyncio.create_task(state.run(count))
            await asyncio.sleep(0.1)
            agent.start()
            assert await asyncio.wait_for(call, timeouts.CONDITION_S) == expected
