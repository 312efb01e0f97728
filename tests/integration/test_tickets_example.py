"""Writes that name a term, and the seller of examples/tickets, with real agents."""

import asyncio
import random
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import pytest_asyncio
from aiohttp.test_utils import TestClient, TestServer

from raftq_k8s.client import Change, Client, NotLeaderInTerm, PreconditionFailed, RequestOutcomeUnknown, State
from raftq_k8s.client.http import HttpRequest
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS, repaired
from tests.support.ticket_sales import Audit, audit, buying, server_source
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("tickets"), pytest.mark.slow]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("tickets"), 3, LONG_TIMEOUTS) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(agents, request):
    async with repaired(agents, request):
        await Client((await agents.leader()).url).replace({})
        yield agents


class SlowClient(Client):
    """A client whose first transaction times out. The test delivers it later with `deliver`."""

    delayed = None

    async def transact_json(self, text):
        if self.delayed is None:
            self.delayed = text
            raise RequestOutcomeUnknown("timed out")
        return await super().transact_json(text)

    async def deliver(self):
        await super().transact_json(self.delayed)


def example(**guards):
    module = {"__name__": "tickets"}
    exec(server_source(**guards), module)
    return module


@asynccontextmanager
async def seller(client, **guards):
    async with TestClient(TestServer(example(**guards)["create_app"](client))) as http:
        yield http


async def order(http, name):
    """Return the ticket, or `None` if the seller asks for a retry."""
    async with http.put(f"/orders/{name}") as response:
        return None if response.status == 503 else (await response.json())["ticket"]


async def document(cluster):
    return (await Client([agent.url for agent in cluster.agents]).document()).value


async def transfer(cluster, successor=None):
    leader = await cluster.leader()
    successor = successor or next(agent for agent in cluster.agents if agent is not leader)
    await Client(leader.url).transfer_leadership(successor.name)
    assert await cluster.leader() is successor
    return successor


async def test_only_the_leader_accepts_a_term_and_only_its_current_one(cluster):
    leader = await cluster.leader()
    client = Client(leader.url)
    first = (await client.leader()).term
    await transfer(cluster)
    await transfer(cluster, leader)
    term = (await client.leader()).term
    await client.put("a", "accepted", term=term)
    for wrong in first, term + 1:
        with pytest.raises(NotLeaderInTerm):
            await client.put("a", "wrong term", term=wrong)
    follower = next(agent for agent in cluster.agents if agent is not leader)
    body = b'{"term": %d, "do": [{"delete": "a"}]}' % term
    for query in {}, {"redirect": "1"}:
        with pytest.raises(NotLeaderInTerm):
            await Client(follower.url).send(HttpRequest("POST", "/v1/transactions", query, body=body))
    async with Client(follower.url).session() as session:
        with pytest.raises(NotLeaderInTerm):
            await session.delete("a", term=term)
    assert await document(cluster) == {"a": "accepted"}


async def test_repeated_order_gets_the_same_ticket_from_every_leader(cluster):
    first = await cluster.leader()
    async with seller(Client(first.url)) as old:
        assert await asyncio.gather(order(old, "ann"), order(old, "ann")) == [1, 1]
        async with seller(Client((await transfer(cluster)).url)) as new:
            assert [await order(old, "bob"), await order(new, "bob"), await order(new, "ann")] == [None, 2, 1]
        await transfer(cluster, first)
        assert [await order(old, "cem"), await order(old, "bob")] == [3, 2]
        assert (await old.put(f"/orders/{'x' * 600}")).status == 400


@pytest.mark.parametrize(("term", "sold_twice"), [(True, 0), (False, 1)])
async def test_term_alone_stops_the_late_write_of_a_former_leader(cluster, term, sold_twice):
    client = SlowClient((await cluster.leader()).url)
    async with seller(client, term=term, conditions=False) as old:
        assert await order(old, "ann") is None
    async with seller(Client((await transfer(cluster)).url), term=term, conditions=False) as new:
        assert await order(new, "bob") == 1
    with suppress(NotLeaderInTerm):
        await client.deliver()
    assert audit([], await document(cluster)).sold_twice == sold_twice


@pytest.mark.parametrize(("conditions", "sold_twice"), [(True, 0), (False, 1)])
async def test_only_the_conditions_stop_a_write_that_is_delayed_past_the_next_sale(cluster, conditions, sold_twice):
    client = SlowClient((await cluster.leader()).url)
    async with seller(client, conditions=conditions) as http:
        assert [await order(http, "ann"), await order(http, "bob")] == [None, 1]
    with suppress(PreconditionFailed):
        await client.deliver()
    assert audit([], await document(cluster)).sold_twice == sold_twice


async def test_seller_sees_a_write_whose_outcome_was_unknown(cluster):
    client = SlowClient((await cluster.leader()).url)
    async with seller(client) as http:
        assert await order(http, "ann") is None
        await client.deliver()
        assert [await order(http, "bob"), await order(http, "ann")] == [2, 1]


async def test_seller_refuses_the_document_of_the_earlier_seller_until_the_counter_is_set(cluster):
    client = Client((await cluster.leader()).url)
    await client.replace({"order/old": 1, "ticket/1": "old"})
    async with seller(client) as http:
        assert [await order(http, "ann"), await order(http, "old")] == [None, 1]
        await client.put("last-ticket", 1)
        assert await order(http, "ann") == 2


async def test_expiry_deletes_only_old_orders_and_frees_no_ticket(cluster):
    client = Client((await cluster.leader()).url)
    await client.replace({"last-ticket": 100} | {f"order/{number}": number for number in range(1, 101)})
    module = example()
    async with seller(client) as http:
        module["asyncio"] = SimpleNamespace(sleep=lambda _: order(http, "ann"))  # an order arrives during the wait
        await module["expire_orders"](client, State(client))
        assert await document(cluster) == {"last-ticket": 101, "order/ann": 101}
        await module["expire_orders"](client, State(client))
        assert await document(cluster) == {"last-ticket": 101}
        assert await order(http, "bob") == 102


async def test_running_seller_expires_orders(cluster):
    client = Client((await cluster.leader()).url)
    revision = await client.replace({"last-ticket": 2, "order/ann": 2})
    module = example()
    module["KEEP_ORDERS_S"] = 0.01
    async with TestServer(module["create_app"](client)), aclosing(client.watch(revision)) as writes:
        assert (await anext(writes)).changes == (Change("order/ann", None),)


async def kill_leader(cluster):
    leader = await cluster.leader()
    await leader.kill()
    leader.start()


async def kill_all(cluster):
    await asyncio.gather(*(agent.kill() for agent in cluster.agents))
    for agent in cluster.agents:
        agent.start()


@pytest.mark.parametrize(
    ("conditions", "faults"),
    [(True, [transfer, kill_leader, transfer, kill_all, transfer]), (False, 8 * [transfer])],
    ids=["both guards", "the term alone"],
)
async def test_no_ticket_is_lost_or_sold_twice_while_the_leader_changes(cluster, conditions, faults):
    async with AsyncExitStack() as stack:
        sellers = [seller(Client(agent.url), conditions=conditions) for agent in cluster.agents]
        addresses = [str((await stack.enter_async_context(each)).make_url("")) for each in sellers]
        async with buying(lambda: random.choice(addresses)) as sales:
            for fault in faults:
                await fault(cluster)
                await cluster.all_ready()
                wanted = len(sales) + 40
                await until(lambda wanted=wanted: len(sales) >= wanted, "more sales")
    assert audit(sales, await document(cluster)) == Audit(lost=0, sold_twice=0)
