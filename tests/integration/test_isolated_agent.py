"""A client with the addresses of three real agents, the first of which is cut off from the other two."""

import asyncio
from contextlib import aclosing

import pytest

from raftq_k8s.client import Client
from tests.support import timeouts
from tests.support.agents.one_way_network import Direction, OneWayNetwork
from tests.support.agents.patient_cluster import PatientCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_agents")]


async def test_watches_leave_an_isolated_agent(tmp_path):
    cluster, network = PatientCluster(tmp_path, 3, ("--profile", "steady")), OneWayNetwork()
    network.connect(cluster.agents)
    async with network, cluster, asyncio.timeout(timeouts.RECOVERY_S):
        await cluster.all_ready()
        leader = await cluster.leader()
        isolated, *others = sorted(cluster.agents, key=lambda agent: agent is leader)
        client = Client([agent.url for agent in (isolated, *others)])
        majority = Client([agent.url for agent in others], timeout_s=timeouts.CONDITION_S)
        async with (
            majority.session() as writer,
            aclosing(client.watch((await writer.put("price", 1)).revision - 1)) as changes,
            aclosing(Client([agent.url for agent in (isolated, *others)]).watch_leader()) as leaders,
            aclosing(Client(isolated.url).watch_leader()) as own_view,
        ):
            await asyncio.gather(anext(changes), anext(leaders), anext(own_view))
            for other in others:
                network.cut(Direction(isolated.name, other.name))
                network.cut(Direction(other.name, isolated.name))
            while await anext(own_view) is not None:
                pass
            for price in 2, 3:
                await writer.put("price", price)

            assert [(await anext(changes)).changes[0].value for _ in range(2)] == [2, 3]
            while await anext(leaders) is not None:
                pass
            while (found := await anext(leaders)) is None:
                pass
            assert found.id != isolated.name
            assert (await isolated.status()).leader is None
