"""A node is told that it leads, and may replace the document, only when it has every acknowledged write."""

import asyncio
import contextlib
import contextvars
import inspect
import json
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from functools import partial
from types import NoneType
from unittest import mock

import pytest

from raftq_k8s import BadMessage, DocumentChanged, NotLeader, PutKey, Raftq, RaftRole, TooLarge
from tests.support.fake_time import clock, in_fake_time
from tests.support.paths import REPOSITORY
from tests.support.raft.library_network import JsonStore, LibraryNetwork
from tests.support.waiting import until


def just_elected(node):
    return node.leadership().role == "leader" and not node.leadership().established


async def elected_after_restart(network):
    await (await network.leader()).dispatch("replicateData", {"orders": 1})
    await network.restart(network.names)
    return await network.find(just_elected)


@in_fake_time
async def test_leader_is_announced_only_with_all_acknowledged_writes():
    seen = []
    async with LibraryNetwork(
        round_trip_s=0.06, on_role=lambda node, role: seen.append((role, node.get_data()))
    ) as net:
        node = await elected_after_restart(net)
        assert (node.get_role(), node.get_data()) == (RaftRole.CANDIDATE, {})
        assert (node.status().role, node.get_leader()) == (RaftRole.LEADER, node.get_node().id)
        await asyncio.sleep(1)
        assert [data for role, data in seen if role is RaftRole.LEADER] == [{}, {"orders": 1}]


@pytest.mark.parametrize("is_awaited_late", [False, True])
@in_fake_time
async def test_write_on_top_of_missing_data_is_refused(is_awaited_late):
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await elected_after_restart(network)
        call = node.dispatch("replicateData", node.get_data() | {"owner": "me"})
        if is_awaited_late:  # as `wait_for` and `create_task` do, for a moment
            await network.leader()
        with pytest.raises(NotLeader):
            await call
        await node.read(5)
        assert node.get_data() == {"orders": 1}


@in_fake_time
async def test_write_during_a_handover_is_not_forwarded():
    async with LibraryNetwork() as network:
        node = await network.leader()
        await node.dispatch("ackNode", {"id": node.get_node().id, "time": 0})
        with pytest.raises(NotLeader):
            await node.dispatch("replicateData", {"late": True})
        await node.read(5)
        assert node.get_data() == {}


@pytest.mark.parametrize("names", ["a", "abc"])
@in_fake_time
async def test_early_and_later_writes_of_a_leader_that_lacks_nothing_take_effect_in_order(names):
    async with LibraryNetwork(names, store=JsonStore(persist_s=0.03)) as network:
        node = await network.find(just_elected)
        network.store.persist_s = 0  # so that the first write is applied while others still wait
        calls = [asyncio.create_task(node.dispatch("replicateData", {"n": n})) for n in range(50)]
        await node.next_leadership(node.leadership())
        await node.dispatch("replicateData", {"n": 50})
        await asyncio.gather(*calls)
        assert [json.loads(change.value)["n"] for change in node.state.changes.since(0)] == list(range(51))


@in_fake_time
async def test_early_write_is_refused_if_the_leader_is_cut_off():
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await network.find(just_elected)
        network.cut.add(node.get_node().id)
        with pytest.raises(NotLeader):
            await node.dispatch("replicateData", {})


@in_fake_time
async def test_successor_can_write_as_soon_as_the_transfer_returns():
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await network.leader()
        for key in "12345":
            await node.dispatch("replicateData", node.get_data() | {key: True})
            node = network.nodes[await node.transfer_leadership(None, 5)]
            assert node.get_role() is RaftRole.LEADER
        assert list(node.get_data()) == list("12345")


@pytest.mark.parametrize(("timeout_s", "limit_ms"), [(2, 2005), (None, 9000)])
@in_fake_time
async def test_transfer_names_the_successor_in_time_without_a_confirmation(timeout_s, limit_ms):
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await network.leader()
        began = clock()
        transfer = asyncio.create_task(node.transfer_leadership(None, timeout_s))
        await until(lambda: node.get_leader() not in (None, node.get_node().id))
        successor = node.get_leader()
        network.cut.add(node.get_node().id)
        assert await transfer == successor
        assert clock() - began < limit_ms


@in_fake_time
async def test_document_that_exceeds_a_message_names_the_option():
    async with LibraryNetwork("a") as network:
        with pytest.raises(TooLarge, match="max_message_bytes"):
            await (await network.leader()).dispatch("replicateData", "x" * 50_000)


@in_fake_time
async def test_update_of_the_manual_keeps_concurrent_changes():
    page = (REPOSITORY / "docs/optional/library.md").read_text()
    [code] = re.findall(r"## Writes\n.*?```python\n(.*?)```", page, re.DOTALL)
    async with LibraryNetwork() as network:
        node = await network.leader()
        program = {"asyncio": asyncio, "node": node}
        exec(code, program)
        await asyncio.gather(*(program["update"]({str(n): n}) for n in range(10)))
        assert node.get_data() == {str(n): n for n in range(10)}


async def read_and_write(node, change):
    await node.dispatch("replicateData", node.get_data() | change)


def write_in_a_new_task(node, change):
    async def write(document):
        await node.dispatch("replicateData", document)

    return asyncio.create_task(write({**node.get_data(), **change}))


@pytest.mark.parametrize("update", [read_and_write, write_in_a_new_task])
@in_fake_time
async def test_updates_without_a_lock_lose_no_acknowledged_key(update):
    async with LibraryNetwork() as network:
        node = await network.leader()
        outcomes = await asyncio.gather(*(update(node, {str(n): n}) for n in range(10)), return_exceptions=True)
        assert [type(outcome) for outcome in outcomes[1:]] == [DocumentChanged] * 9
        assert (outcomes[0], node.get_data()) == (None, {"0": 0})


@in_fake_time
async def test_updates_that_retry_after_not_leader_all_take_effect_beside_other_writes():
    async def update(key):
        while True:
            with contextlib.suppress(NotLeader):
                return await read_and_write(node, {key: 1})

    async with LibraryNetwork() as network:
        node = await network.leader()
        await asyncio.gather(*map(update, "abcde"), *(node.submit(PutKey(key, b"1"), 5) for key in "fghij"))
        assert node.get_data() == dict.fromkeys("abcdefghij", 1)


@in_fake_time
async def test_copy_from_the_start_never_erases_what_a_restart_has_restored():
    async with LibraryNetwork() as network:
        node, early = await leader_after_restart_with_a_copy_from_the_start(network)
        for _ in range(2):  # a retry with the same copy is no better
            with pytest.raises(DocumentChanged):
                await node.dispatch("replicateData", early | {"started": True})
        await read_and_write(node, {"started": True})
        assert node.get_data() == {"orders": 1, "started": True}


@in_fake_time
async def test_read_in_a_thread_protects_that_threads_write():
    async with LibraryNetwork() as network:
        node = await network.leader()
        with ThreadPoolExecutor(1) as thread:
            document = thread.submit(node.get_data).result()
            await node.submit(PutKey("later", b"1"), 5)
            call = thread.submit(node.dispatch, "replicateData", document).result()
        with pytest.raises(DocumentChanged):
            await call


@in_fake_time
async def test_only_writer_can_keep_its_copy():
    async with LibraryNetwork() as network:
        node = await network.leader()
        document = node.get_data()
        for key in "abc":
            document = document | {key: 1}
            await asyncio.create_task(node.dispatch("replicateData", document))
        assert node.get_data() == dict.fromkeys("abc", 1)


async def leader_after_restart_with_a_copy_from_the_start(network):
    node = await elected_after_restart(network)
    state = node.get_data()
    assert (state, await network.leader()) == ({}, node)
    return node, state


async def reload_in_another_task(node, state):
    async def reload():
        state.update(node.get_data())

    await asyncio.create_task(reload())


async def handle_requests(node, state, keys):
    """Change a copy in memory and replicate it, each time in a new task and without a lock."""

    async def handle(key):
        state[key] = 1
        await node.dispatch("replicateData", state)

    return {type(each) for each in await asyncio.gather(*map(handle, keys), return_exceptions=True)}


@in_fake_time
async def test_handlers_cannot_write_a_copy_from_the_start_until_another_task_reloads_it():
    async with LibraryNetwork() as network:
        node, state = await leader_after_restart_with_a_copy_from_the_start(network)
        for _ in range(2):
            assert await handle_requests(node, state, "ab") == {DocumentChanged}
        await reload_in_another_task(node, state)
        assert await handle_requests(node, state, "cde") == {NoneType}
        assert node.get_data() == dict.fromkeys(["orders", *"abcde"], 1)


@in_fake_time
async def test_read_of_another_task_does_not_excuse_a_tasks_own_old_copy():
    async with LibraryNetwork() as network:
        node, state = await leader_after_restart_with_a_copy_from_the_start(network)
        await asyncio.create_task(read_and_write(node, {"other": 1}))
        with pytest.raises(DocumentChanged):
            await node.dispatch("replicateData", state)


@in_fake_time
async def test_writer_whose_copy_a_listener_reloads_is_not_refused_for_ever():
    async with LibraryNetwork() as network:
        node, state = await leader_after_restart_with_a_copy_from_the_start(network)
        await reload_in_another_task(node, state)
        with contextlib.suppress(DocumentChanged):
            await node.dispatch("replicateData", state)
        await node.dispatch("replicateData", state | {"a": 1})
        assert node.get_data() == {"orders": 1, "a": 1}


@in_fake_time
async def test_retry_with_the_leaders_outdated_copy_is_refused_too():
    async with LibraryNetwork() as network:
        node = await network.leader()
        document = node.get_data()
        await asyncio.create_task(read_and_write(node, {"other": 1}))
        for _ in range(2):
            assert await handle_requests(node, document, "a") == {DocumentChanged}
            with pytest.raises(DocumentChanged):
                await node.dispatch("replicateData", document)


@in_fake_time
async def test_copy_from_the_start_that_was_reloaded_at_once_is_never_refused():
    async with LibraryNetwork() as network:
        node, state = await leader_after_restart_with_a_copy_from_the_start(network)
        await reload_in_another_task(node, state)
        assert await handle_requests(node, state, "a") == {NoneType}


@in_fake_time
async def test_copy_from_before_the_election_that_lacks_nothing_can_be_shared_after_its_first_write():
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await network.find(just_elected)
        state = node.get_data()
        await network.leader()
        for keys in "a", "bcd":
            assert await handle_requests(node, state, keys) == {NoneType}


@in_fake_time
async def test_concurrent_handlers_can_share_the_leaders_copy():
    async with LibraryNetwork() as network:
        node = await network.leader()
        assert await handle_requests(node, node.get_data(), "abcde") == {NoneType}
        assert node.get_data() == dict.fromkeys("abcde", 1)


@pytest.mark.parametrize("is_first_in_a_task", [False, True])
@in_fake_time
async def test_second_write_of_a_copy_does_not_erase_a_write_in_between(is_first_in_a_task):
    async with LibraryNetwork() as network:
        node = await network.leader()
        document = node.get_data() | {"job": "running"}
        first = handle_requests(node, document, "a") if is_first_in_a_task else node.dispatch("replicateData", document)
        await first
        await asyncio.create_task(read_and_write(node, {"other": 1}))
        document["job"] = "done"
        with pytest.raises(DocumentChanged):
            await node.dispatch("replicateData", document)


@in_fake_time
async def test_counter_that_is_the_whole_document_loses_no_count():
    async with LibraryNetwork() as network:
        node = await network.leader()
        await node.dispatch("replicateData", 5)
        count = node.get_data()
        await contextvars.Context().run(node.dispatch, "replicateData", count + 1)  # another writer
        with pytest.raises(DocumentChanged):
            await node.dispatch("replicateData", count + 1)


@in_fake_time
async def test_reader_can_take_turns_with_handlers_that_share_its_copy():
    async with LibraryNetwork() as network:
        node = await network.leader()
        state = node.get_data()
        for key in "abc":
            await asyncio.create_task(handle_requests(node, state, key), context=contextvars.Context())
            await node.dispatch("replicateData", state)
        assert node.get_data() == dict.fromkeys("abc", 1)


@in_fake_time
async def test_tasks_can_share_a_copy_that_is_a_dataclass():
    async with LibraryNetwork() as network:
        node = await network.leader()
        state = make_dataclass("Counter", ["n"])(node.get_data().get("n", 0))
        for context in contextvars.Context(), contextvars.copy_context(), contextvars.Context():
            state.n += 1
            await context.run(node.dispatch, "replicateData", state)
        assert node.get_data() == {"n": 3}


@in_fake_time
async def test_cancelled_write_does_not_block_the_next():
    async with LibraryNetwork(round_trip_s=0.06) as network:
        node = await network.leader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.dispatch("replicateData", node.get_data() | {"a": 1}), 0.01)
        await node.dispatch("replicateData", {"a": 2})
        assert node.get_data() == {"a": 2}


@in_fake_time
async def test_result_of_dict_update_does_not_erase_the_document():
    async with LibraryNetwork("a") as network:
        node = await network.leader()
        with pytest.raises(BadMessage, match="None"):
            await node.dispatch("replicateData", node.get_data().update(a=1))
        assert node.get_data() == {}


@in_fake_time
async def test_read_of_another_task_or_node_does_not_restrict_a_write():
    async def show(node):
        return node.get_data()

    async with LibraryNetwork() as network:
        node = await network.leader()
        for other in set(network.nodes.values()) - {node}:
            other.get_data()
        await asyncio.create_task(show(node))
        await node.submit(PutKey("old", b"1"), 5)
        await node.dispatch("replicateData", {"new": 1})
        assert node.get_data() == {"new": 1}


@in_fake_time
async def test_count_under_a_number_is_refused_instead_of_lost():
    async with LibraryNetwork("a") as network:
        node = await network.leader()
        await read_and_write(node, {7: 1})
        with pytest.raises(BadMessage, match="both '7'"):
            await read_and_write(node, {7: 1})


@in_fake_time
async def test_dispatch_works_as_a_handler_that_is_awaited_only_if_it_is_a_coroutine_function():
    async with LibraryNetwork("a") as network:
        node = await network.leader()
        handler = partial(node.dispatch, "replicateData")
        assert inspect.iscoroutinefunction(handler)  # as python-socketio asks
        await handler({"orders": 1})
        assert node.get_data() == {"orders": 1}


async def test_mock_of_a_node_has_asynchronous_methods():
    node = mock.create_autospec(Raftq, instance=True)
    await node.dispatch("replicateData", {})
    await node.destroy()
    assert node.dispatch.await_count == node.destroy.await_count == 1


@in_fake_time
async def test_ineligible_node_passes_on_a_write_without_being_announced_as_leader():
    seen = []
    async with LibraryNetwork(on_role=lambda node, role: seen.append((node, role))) as network:
        await asyncio.sleep(5)
        leader = await network.leader()
        ineligible, standby = (node for node in network.nodes.values() if node is not leader)
        ineligible.set_eligible(False)
        network.cut = {standby.get_node().id}
        await leader.dispatch("replicateData", {"orders": 1})
        network.cut = {leader.get_node().id}
        await until(lambda: standby.get_role() is RaftRole.LEADER)
        assert standby.get_data() == {"orders": 1}
        assert ineligible.status().elections["won"] == 1
        assert (ineligible, RaftRole.LEADER) not in seen
