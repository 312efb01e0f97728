"""After a stall, and only then, the proxy holds its traffic back until it has asked for the leader."""

import asyncio
from types import SimpleNamespace

import pytest

from raftq_k8s.proxy import stalls
from raftq_k8s.proxy.running_time import MAX_STEP_S, TICK_S
from raftq_k8s.proxy.stalls import MAX_WAIT_S, STALL_S, StallWatch
from tests.support.proxy_scene import SYSTEMS, A, B, play, rest, scenario
from tests.support.waiting import until


@pytest.fixture
async def world(monkeypatch):
    """A running `StallWatch`, whose clock the test advances, and whose questions it answers."""

    async def ask():
        world.questions.append(answer := asyncio.Event())
        await answer.wait()

    monkeypatch.setattr(stalls, "TICK_S", 0.001)
    world = SimpleNamespace(now=0.0, questions=[], resumed=[])
    world.watch = StallWatch(lambda: world.now)
    running = asyncio.create_task(world.watch.run(ask, world.resumed.append))
    yield world
    assert running.cancel()
    await asyncio.wait([running])


@pytest.mark.parametrize("gap_s", [TICK_S, TICK_S + 0.1, STALL_S], ids=["idle", "throttled", "starved"])
async def test_slow_proxy_has_not_stalled(world, gap_s):
    for _ in range(100):
        world.now += gap_s
        assert not world.watch.is_behind()


async def test_stalled_proxy_is_behind_until_the_agents_have_answered(world):
    world.now += 5
    assert world.watch.is_behind()
    await until(lambda: world.questions)
    assert world.watch.is_behind()
    world.questions[0].set()
    await until(lambda: world.resumed == [5])
    assert not world.watch.is_behind()


async def test_answer_from_before_another_stall_does_not_count(world):
    world.now += 5
    await until(lambda: world.questions)
    world.now += 5
    world.questions[0].set()
    await until(lambda: len(world.questions) == 2)
    assert world.watch.is_behind()
    world.questions[1].set()
    await until(lambda: world.resumed == [10])


@pytest.mark.parametrize("step_s", [MAX_STEP_S, 5], ids=["running", "stalling again"])
async def test_silent_agents_do_not_stop_the_traffic(world, step_s):
    world.now += 5
    await until(lambda: world.questions)
    for _ in range(round(MAX_WAIT_S / MAX_STEP_S)):
        assert not world.resumed
        world.now += step_s
        for _ in range(3):  # each is at least one tick
            await asyncio.sleep(stalls.TICK_S)
    await until(lambda: world.resumed)
    assert not world.watch.is_behind()


async def pause(scene, *writers):
    """Pause the poller, and let it meet a message on each connection."""
    refusals = []
    scene.poller.must_pause = lambda: not refusals.append(None)
    for writer in writers:
        writer.write(b"backlog")
    await until(lambda: refusals)


def resume(scene, destination, stalled_s):
    scene.poller.must_pause = lambda: False
    scene.lead(destination)
    scene.forwarder.close_overdue(stalled_s)
    scene.poller.resume()


@scenario(close_after_s=60)
async def test_backlog_does_not_reach_a_leader_that_was_replaced_during_the_stall(scene):
    _, client, application, _ = await scene.connect_to(A)
    await pause(scene, client)
    _, late = await asyncio.open_connection(*scene.entry)
    scene.callback(late.close)
    resume(scene, B, 60)
    assert await rest(application) == b""
    await scene.arrivals[B].get()
    assert scene.arrivals[A].empty()


@pytest.mark.parametrize(("destination", "stalled_s"), [(A, 60), (None, 60), (B, 59)], ids=str)
@pytest.mark.parametrize("system", SYSTEMS)
def test_backlog_is_forwarded_unless_the_connection_is_overdue(system, destination, stalled_s):
    async def steps(scene):
        _, client, application, _ = await scene.connect_to(A)
        await pause(scene, client)
        resume(scene, destination, stalled_s)
        assert await application.readexactly(7) == b"backlog"

    play(steps, system, close_after_s=60)


@scenario()
async def test_waiting_client_is_not_connected_during_the_pause(scene):
    await scene.connect()
    scene.poller.must_pause = lambda: True
    scene.lead(A)
    resume(scene, B, 60)
    await scene.arrivals[B].get()
    assert scene.arrivals[A].empty()
