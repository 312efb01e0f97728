"""Nothing that a listener does silently ends it, and the mistakes of a listener get a warning."""

import asyncio
import contextlib
import time
from contextvars import ContextVar

import pytest

from raftq_k8s import Applied, PutKey, RaftRole
from tests.support.fake_time import clock, in_fake_time
from tests.support.raft.library_network import LibraryNetwork
from tests.support.waiting import until


async def await_cancelled_job():
    job = asyncio.create_task(asyncio.sleep(99))
    job.cancel()
    await job


async def cancel_own_task():
    asyncio.current_task().cancel()
    await asyncio.sleep(99)


async def fail():
    raise ValueError


async def fail_in_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


@pytest.mark.parametrize("mishap", [await_cancelled_job, cancel_own_task, fail, fail_in_task_group])
@in_fake_time
async def test_listener_gets_the_role_that_waited_during_its_mishap(mishap, caplog):
    roles = {}

    async def on_role(node, role):
        roles[node] = role
        await asyncio.sleep(1)
        await mishap()

    async with LibraryNetwork(on_role=on_role) as network:
        for _ in range(4):
            await (await network.leader()).transfer_leadership(None, 5)
            await asyncio.sleep(3)
            assert roles == {node: node.get_role() for node in roles}
    assert any(record.exc_info for record in caplog.records) == (mishap is not cancel_own_task)


@in_fake_time
async def test_listener_that_unsubscribes_itself_finishes_its_call():
    async def once(role):
        unsubscribe()
        roles.append(await asyncio.sleep(0.1, role))

    roles = []
    async with LibraryNetwork() as network:
        node = await network.leader()
        unsubscribe = node.subscribe("roleChanged", once)
        await node.transfer_leadership(None, 5)
        await asyncio.sleep(1)
    assert roles == [RaftRole.FOLLOWER]


@in_fake_time
async def test_cancelling_all_tasks_leaves_none_although_a_listener_handles_it():
    async def on_role(node, role):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(99 * (role is RaftRole.LEADER))

    async with LibraryNetwork(on_role=on_role, awaits=True, round_trip_s=0.06) as network:
        await network.leader()
        await asyncio.sleep(0.3)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:  # as `asyncio.run` does at its end
            task.cancel()
        for _ in range(100):
            await asyncio.sleep(0.01)
            assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize(("demotion_s", "waited_ms"), [(0, 0), (4, 4000), (99, 5000)])
@in_fake_time
async def test_destroy_cancels_the_leaders_call_and_waits_for_the_demotion(demotion_s, waited_ms, caplog):
    ended = {}

    async def on_role(node, role):
        try:
            await asyncio.sleep({RaftRole.LEADER: 99, RaftRole.FOLLOWER: demotion_s}.get(role, 0))
        finally:
            ended[role] = clock()

    async with LibraryNetwork("a", on_role=on_role):
        await asyncio.sleep(2)
        began = clock()
    assert ended[RaftRole.LEADER] == began
    assert ended[RaftRole.FOLLOWER] == clock() == pytest.approx(began + waited_ms)
    assert len(caplog.records) == (demotion_s > 5)


@pytest.mark.parametrize(("work_s", "handled"), [(1, [RaftRole.LEADER, RaftRole.FOLLOWER]), (10, [])])
@in_fake_time
async def test_listener_that_destroys_its_node_gets_time_to_finish(work_s, handled, caplog):
    roles = []

    async def shut_down(node):
        await node.destroy()
        await asyncio.sleep(work_s)

    async def on_role(node, role):
        if role is RaftRole.LEADER:
            await shut_down(node)
        if role is not RaftRole.CANDIDATE:
            roles.append(role)

    async with LibraryNetwork("a", on_role=on_role):
        await asyncio.sleep(20)
    assert roles == handled
    assert len(caplog.records) == (not handled)


@in_fake_time
async def test_leaders_call_is_cancelled_at_once_if_a_task_that_it_started_destroys_the_node():
    worked_ms = []

    async def on_role(node, role):
        if role is RaftRole.LEADER:
            began = clock()
            watchdog = asyncio.create_task(node.destroy())
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(99)
            worked_ms.append(clock() - began)
            await watchdog

    async with LibraryNetwork("a", on_role=on_role):
        await asyncio.sleep(20)
    assert worked_ms == [0]


@in_fake_time
async def test_leaders_call_is_cancelled_at_once_after_it_has_survived_a_failed_task_group():
    async def on_role(node, role):
        if role is RaftRole.LEADER:
            with contextlib.suppress(ExceptionGroup):
                await fail_in_task_group()
            await asyncio.sleep(99)

    async with LibraryNetwork("a", on_role=on_role):
        await asyncio.sleep(2)
        began = clock()
    assert clock() == began


@in_fake_time
async def test_leaders_call_that_waits_for_the_demotion_sees_it_at_destroy():
    demoted = []

    async def on_role(node, role):
        if role is RaftRole.LEADER:
            await node.next_leadership(node.leadership())
            demoted.append(node.get_role())

    async with LibraryNetwork("a", on_role=on_role):
        await asyncio.sleep(2)
        assert not demoted
    assert demoted == [RaftRole.FOLLOWER]


@in_fake_time
async def test_listener_keeps_its_context_and_gets_the_demotion_before_a_crash_returns():
    last_role = ContextVar("last role", default=None)
    changes = []

    def on_role(node, role):
        changes.append((last_role.get(), role))
        last_role.set(role)

    async with LibraryNetwork("a", on_role=on_role) as network:
        await asyncio.sleep(2)
        await network.nodes["a"].dispatch("serviceCrashed", {"reason": "test"})
        assert changes[-1] == (RaftRole.LEADER, RaftRole.FOLLOWER)


@in_fake_time
async def test_cancelled_and_repeated_destroy_interrupts_no_cleanup():
    cleaned = []

    async def on_role(node, role):
        if role is RaftRole.LEADER:
            try:
                await asyncio.sleep(99)
            finally:
                cleaned.append(await asyncio.sleep(1, node))

    async with LibraryNetwork("a", on_role=on_role) as network:
        await asyncio.sleep(2)
        node = await network.leader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.destroy(), 0.1)
    assert cleaned == [node]


async def test_listener_that_blocks_gets_a_warning(caplog):
    async with LibraryNetwork("ab") as network:
        network.nodes["a"].subscribe("voteRequest", lambda _: time.sleep(0.11))
        network.cut.add("b")
        await until(lambda: "blocked" in caplog.text)


@pytest.mark.parametrize(
    ("awaits", "round_trip_s", "warns"), [(True, 0.06, True), (True, 0.01, False), (False, 0.06, False)]
)
@in_fake_time
async def test_only_a_listener_that_falls_behind_gets_a_warning(awaits, round_trip_s, warns, caplog):
    async with LibraryNetwork(awaits=awaits, round_trip_s=round_trip_s):
        await asyncio.sleep(15)
    assert bool(caplog.messages) == ("create_task" in caplog.text) == warns
    assert len(caplog.messages) <= 3


@pytest.mark.parametrize(("writes", "is_too_many"), [(60, False), (200, True)])
@in_fake_time
async def test_burst_on_a_follower_succeeds_or_gets_one_warning(writes, is_too_many, caplog):
    async with LibraryNetwork() as network:
        node = await network.follower()
        calls = [node.submit(PutKey(str(number), b"1"), 2) for number in range(writes)]
        results = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(result, Applied) for result in results) != is_too_many
    assert len(caplog.messages) == caplog.text.count("follower") == is_too_many


@pytest.mark.parametrize(("mistake", "cure"), [("late binding", "functools.partial"), ("text", "JSON")])
@in_fake_time
async def test_each_node_warns_of_miswired_events_once_a_minute(mistake, cure, caplog):
    network = LibraryNetwork("ab")
    if mistake == "text":
        network.decode = str
    else:
        network.wires = dict.fromkeys(network.wires, "dataResponseReceived")
    async with network:
        await asyncio.sleep(70)
    assert [cure in message for message in caplog.messages] == [True] * 4
