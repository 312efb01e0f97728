"""The examples of the latest release work unchanged with today's package and agents."""

import json
import sys

import pytest

from raftq_k8s.client import Client
from tests.support import processes
from tests.support.agents.agent_process import run_python
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, run_by, source_of, variables_of

pytestmark = HISTORY.mark

ORDERS = 100
"""More than the 64 keys that one call can use, so that the seller expires the orders in two calls."""

SELL = """
import asyncio, json, sys
from pathlib import Path
from aiohttp.test_utils import TestClient, TestServer
from raftq_k8s.client import Client, State

file, agent, first, end = sys.argv[1:]
seller = {"__name__": "tickets"}
exec(Path(file).read_text(), seller)

def worker():
    return TestClient(TestServer(seller["create_app"](Client(agent))))

async def buy(worker, order):
    for _ in range(100):
        async with worker.put(f"/orders/o{order}") as response:
            answer = await response.text()
            if response.status != 503:
                return json.loads(answer)["ticket"]
        await asyncio.sleep(0.1)
    raise AssertionError(answer)

async def main():
    orders = range(int(first), int(end))
    async with worker() as one, worker() as other:
        tickets = await asyncio.gather(*(buy((one, other)[order % 2], order) for order in orders))
        repeated = await asyncio.gather(*(buy((other, one)[order % 2], order) for order in orders))
    assert repeated == tickets
    seller["KEEP_ORDERS_S"] = 0
    async with Client(agent) as client:
        await seller["expire_orders"](client, State(client))
    print(json.dumps(tickets))

asyncio.run(main())
"""


def test_released_example_with_three_nodes_replicates_its_write():
    example = source_of(RELEASE) / "examples" / "three_nodes.py"
    ran = processes.run([sys.executable, example], capture_output=True, text=True, timeout=60)
    assert (ran.returncode, ran.stderr) == (0, "")
    assert [line.partition(" has ")[2] for line in ran.stdout.splitlines()] == ["{'colour': 'blue'}"] * 2


@pytest.mark.parametrize(
    ("package", "agents"), [(None, None), (None, RELEASE), (RELEASE, None)], ids=lambda release: release or "current"
)
async def test_released_seller_sells_each_ticket_once_and_expires_its_orders(package, agents, tmp_path):
    seller = source_of(RELEASE) / "examples" / "tickets" / "server.py"
    cluster = PatientCluster(tmp_path, 3, LONG_TIMEOUTS)
    for agent in cluster.agents:
        run_by(agent, agents)

    async def sell(leader, first):
        ended = await run_python("-c", SELL, seller, leader.url, first, first + ORDERS, **variables_of(package))
        assert ended.code == 0, ended.errors
        return json.loads(ended.output.splitlines()[-1])  # the seller also prints the orders that must be repeated

    async with cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        tickets = await sell(leader, 0)
        successor = next(agent for agent in cluster.agents if agent is not leader)
        await Client(leader.url).transfer_leadership(successor.name)
        assert await cluster.leader() is successor
        tickets += await sell(successor, ORDERS)
        assert sorted(tickets) == list(range(1, 2 * ORDERS + 1))
        assert (await Client(successor.url).document()).value == {"last-ticket": 2 * ORDERS}
