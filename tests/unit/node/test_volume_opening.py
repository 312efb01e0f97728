"""A start that was given up stores nothing afterwards, and a persist agent needs none of the node's threads."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftq_k8s import OutcomeUnknown, Raftq, RaftqOptions
from tests.support.fake_time import clock, in_fake_time
from tests.support.raft.library_network import JsonStore, LibraryNetwork, start_node


def node_on(store):
    return Raftq(RaftqOptions(bootstrap=True, persist_agent=store), clock=clock)


class RemoteStore(JsonStore):
    """Completes a write even if the call is cancelled, as a thread or a database does."""

    async def persist(self, node, data):
        await asyncio.shield(super().persist(node, data))


@pytest.mark.parametrize(
    ("kind", "restore_s", "persist_s"),
    [(JsonStore, 3, 0), (JsonStore, 0, 60), (RemoteStore, 0, 3)],
    ids=["slow restore", "hung persist", "persist that cannot be cancelled"],
)
@in_fake_time
async def test_start_that_timed_out_does_not_overwrite_the_next(kind, restore_s, persist_s):
    store = kind(persist_s)
    store.restore_s = restore_s
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(start_node(node_on(store), "a"), 0.5)
    store.restore_s = store.persist_s = 0
    async with LibraryNetwork("a", store=store) as network:
        await (await network.leader()).dispatch("replicateData", {"n": 2})
        await asyncio.sleep(70)
        await network.restart("a")
        assert (await network.leader()).get_data() == {"n": 2}


@in_fake_time
async def test_node_that_is_destroyed_while_it_restores_persists_nothing():
    store = JsonStore()
    store.restore_s = 3
    node = node_on(store)
    starting = asyncio.create_task(start_node(node, "a"))
    await asyncio.sleep(1)
    await node.destroy()
    await starting
    await asyncio.sleep(10)
    assert store.texts == {}


def test_persist_agent_can_use_the_only_thread():
    class ThreadedStore(JsonStore):
        async def persist(self, node, data):
            await super().persist(node, data)
            await asyncio.wait_for(asyncio.to_thread(time.sleep, 0), 20)

    async def program():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        async with LibraryNetwork("a", store=ThreadedStore()) as network:
            node = await network.leader()
            await node.dispatch("replicateData", {"n": 1})
        return node.get_data()

    assert asyncio.run(program()) == {"n": 1}


@in_fake_time
async def test_failure_reports_a_fatal_error_after_a_callers_timeout():
    async with LibraryNetwork("a", store=JsonStore()) as network:
        node = await network.leader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.failure, 0.1)
        network.store.texts = None
        with pytest.raises(OutcomeUnknown):
            await node.dispatch("replicateData", {})
        assert isinstance(node.failure.exception().__cause__, TypeError)
