"""Delivery of events to listeners, which must not delay the node."""

import asyncio
import logging

import pytest

from raftq_k8s import RaftEvent, RaftRole
from raftq_k8s.node.events.bus import EventBus
from raftq_k8s.raft.types import MemberId
from tests.support.fake_time import clock, run
from tests.support.raft.event_bus_cluster import EventBusCluster
from tests.support.waiting import until

A, B = MemberId("a"), MemberId("b")


def test_event_names_are_the_contracts() -> None:
    assert {event.value for event in RaftEvent} == {
        "serviceStarted", "serviceCrashed", "replicateData", "ackNode", "log", "roleChanged",
        "voteRequest", "voteRequestReceived", "voteResponse", "voteResponseReceived",
        "syncData", "dataReceived", "dataResponse", "dataResponseReceived",
    }  # fmt: skip
    assert [(role.name, role.value) for role in RaftRole] == [("CANDIDATE", 1), ("FOLLOWER", 2), ("LEADER", 3)]


def test_52_slow_listener_gets_the_latest_role() -> None:
    async def scenario() -> None:
        bus, received, proceed = EventBus(), [], asyncio.Event()

        async def slow(role: RaftRole) -> None:
            received.append(role)
            await proceed.wait()

        bus.subscribe(RaftEvent.ROLE_CHANGED, slow)
        bus.emit(RaftEvent.ROLE_CHANGED, RaftRole.CANDIDATE)
        await until(lambda: len(received) == 1)
        for role in (RaftRole.LEADER, RaftRole.FOLLOWER, RaftRole.CANDIDATE, RaftRole.LEADER):
            bus.emit(RaftEvent.ROLE_CHANGED, role)
        proceed.set()
        await until(lambda: len(received) == 2)
        assert received == [RaftRole.CANDIDATE, RaftRole.LEADER]
        await bus.close()

    run(scenario())


def test_52_failing_listeners_do_not_stall_consensus(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        cluster = EventBusCluster("a", "b", "c")

        async def hangs(message: object) -> None:
            await asyncio.Event().wait()

        def raises(message: object) -> None:
            raise RuntimeError("the application's own trouble")

        original = cluster.make

        def make(member: str, *, bootstrap: bool = False) -> object:
            raft = original(member, bootstrap=bootstrap)
            for event in RaftEvent:
                if not event.endswith("Received") and event not in ("serviceStarted", "ackNode", "replicateData"):
                    raft.subscribe(event, hangs)
                    raft.subscribe(event, raises)
            return raft

        cluster.make = make  # type: ignore[method-assign, assignment]
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        assert cluster.nodes[leader].get_data() == {"n": 1}
        await cluster.stop()

    with caplog.at_level(logging.WARNING):
        run(scenario())
    assert "the application's own trouble" in caplog.text


def test_hanging_destination_delays_no_other() -> None:
    async def scenario() -> None:
        bus, received = EventBus(), []

        async def carry(message: str) -> None:
            if message.startswith("a"):
                await asyncio.Event().wait()
            received.append(message)

        bus.subscribe(RaftEvent.SYNC_DATA, carry)
        before = clock()
        bus.emit(RaftEvent.SYNC_DATA, "a1", A, 200)
        bus.emit(RaftEvent.SYNC_DATA, "b1", B, 200)
        await until(lambda: received == ["b1"])
        assert clock() - before < 200
        await until(lambda: clock() - before > 5_000)
        bus.emit(RaftEvent.SYNC_DATA, "b2", B, 200)
        await until(lambda: received == ["b1", "b2"])
        await bus.close()

    run(scenario())


def test_52_queue_of_a_slow_listener_drops_the_oldest() -> None:
    async def scenario() -> None:
        bus, received, proceed = EventBus(), [], asyncio.Event()

        async def slow(number: int) -> None:
            await proceed.wait()
            received.append(number)

        bus.subscribe(RaftEvent.SYNC_DATA, slow)
        for number in range(1_000):
            bus.emit(RaftEvent.SYNC_DATA, number, A)
        proceed.set()
        await until(lambda: 999 in received)
        assert received == list(range(936, 1_000))
        await bus.close()

    run(scenario())


def test_unsubscribed_listener_gets_no_events() -> None:
    async def scenario() -> None:
        bus, received = EventBus(), []
        unsubscribe = bus.subscribe(RaftEvent.LOG, received.append)
        bus.emit(RaftEvent.LOG, 1)
        await until(lambda: received == [1])
        unsubscribe()
        unsubscribe()
        bus.emit(RaftEvent.LOG, 2)
        await bus.dispatch(RaftEvent.LOG, 3)
        assert received == [1]
        await bus.close()

    run(scenario())


def test_dispatch_awaits_listeners_and_raises_their_error() -> None:
    async def scenario() -> None:
        bus, received = EventBus(), []

        async def later(message: object) -> None:
            await asyncio.sleep(1)
            received.append(message)

        async def raises(message: object) -> None:
            raise RuntimeError("no")

        bus.subscribe(RaftEvent.LOG, raises)
        bus.subscribe(RaftEvent.LOG, later)
        with pytest.raises(RuntimeError):
            await bus.dispatch(RaftEvent.LOG, "hello")
        assert received == ["hello"]

    run(scenario())
