"""Listings stay right while the leadership moves between a current agent and agents that ignore their prefixes."""

import pytest

from raftq_k8s.client import Client, State
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.listing_workers import check_jobs_and_seats
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import run_by

LAST_WITHOUT_PREFIXES = "c26f0544"

pytestmark = [HISTORY.mark, pytest.mark.slow]


def client_of(agent):
    return Client(agent.url, timeout_s=timeouts.CONDITION_S)


def transfer_to(agent):
    async def transfer(cluster):
        if (leader := await cluster.leader()) is not agent:
            await client_of(leader).transfer_leadership(agent.name)
        assert await cluster.leader() is agent

    return transfer


async def runs_of_a_listing(leader, rival_key):
    runs = 0

    async def function(data):
        nonlocal runs
        runs += 1
        data.put(f"result/{leader.name}/{rival_key}/{runs}", await data.keys("listed/"))
        if runs == 1:
            await client_of(leader).put(rival_key, 1)
        await data.keys("later/")

    await State(client_of(leader), timeout_s=timeouts.CONDITION_S).run(function)
    return runs


async def test_listings_are_right_under_either_leader_and_all_members_agree(tmp_path):
    cluster = PatientCluster(tmp_path, 3, LONG_TIMEOUTS)
    current, *released = cluster.agents
    for agent in released:
        run_by(agent, LAST_WITHOUT_PREFIXES)
    async with cluster:
        await cluster.all_ready()
        for leader, expected in (current, [1, 2]), (released[0], [2, 2]):
            await transfer_to(leader)(cluster)
            assert [await runs_of_a_listing(leader, key) for key in ("other", "listed/1")] == expected
        await check_jobs_and_seats(cluster, [transfer_to(current)])
        await transfer_to(released[1])(cluster)  # in a new term, no late transaction of a worker can succeed
        documents = [list((await client_of(agent).keys()).keys.items()) for agent in cluster.agents]
    assert documents[0] == documents[1] == documents[2]
