"""Tests of overlapping webhook calls, with a web server that responds in the order that the test chooses."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.features.application import application_controller
from raftq_k8s.features.application.options import create_application_controller
from raftq_k8s.util import control_loop
from tests.support import timeouts
from tests.support.programs.application_scene import FakeNode
from tests.support.waiting import until

FENCED = {"application_mode": "fenced", "application_start_timeout_ms": 600_000.0}


class Member:
    """A member's application controller and the calls that its application receives."""

    def __init__(self, url, calls, settings):
        self.calls = calls
        self.node = FakeNode()
        config = AgentConfig(application_webhook=url, **settings)
        self.controller = create_application_controller(config, self.node, "raftq-0", 100.0)

    async def receives(self, role, term):
        """Wait for the next call, and return a function that responds to it with a status."""
        call, status = await asyncio.wait_for(self.calls.get(), timeouts.CONDITION_S)
        assert (call["role"], call["term"]) == (role, term)
        return status.set_result

    async def responds(self, role, term, status=204):
        respond = await self.receives(role, term)
        respond(status)

    async def reaches(self, state):
        await until(lambda: self.controller.state().state == state, f"the state {state}")

    async def stays(self, state):
        await asyncio.sleep(0.1)
        assert self.controller.state().state == state
        assert self.calls.empty()

    async def is_deposed_during_promotion(self):
        """Return the function that responds to the promotion."""
        self.node.lead(3)
        finish_promotion = await self.receives("leader", 3)
        self.node.follow(None, 4)
        return finish_promotion

    async def is_elected_during_notice(self):
        """Return the function that responds to the notice of the previous leader."""
        self.node.follow("raftq-1", 2)
        finish_notice = await self.receives("follower", 2)
        self.node.lead(3)
        return finish_notice


@asynccontextmanager
async def stopped_member(**settings):
    calls = asyncio.Queue()

    async def handle(request):
        status = asyncio.get_running_loop().create_future()
        calls.put_nowait((await request.json(), status))
        return web.Response(status=await status)

    runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.01)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    member = Member(f"http://127.0.0.1:{runner.addresses[0][1]}/", calls, settings)
    running = asyncio.create_task(member.controller.run())
    try:
        await member.responds("follower", 0)
        await member.reaches("stopped")
        yield member
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await runner.cleanup()


@pytest.mark.parametrize("status", [204, 500])
async def test_stop_that_overtook_a_promotion_counts_only_when_it_was_repeated(status):
    async with stopped_member() as member:
        finish_promotion = await member.is_deposed_during_promotion()
        await member.responds("follower", 4)
        await member.stays("stopping")
        finish_promotion(status)
        finish_repeat = await member.receives("follower", 4)
        await member.stays("stopping")
        finish_repeat(204)
        await member.reaches("stopped")


async def test_stop_is_repeated_if_the_promotion_finishes_during_it():
    async with stopped_member() as member:
        finish_promotion = await member.is_deposed_during_promotion()
        finish_stop = await member.receives("follower", 4)
        finish_promotion(204)
        finish_repeat = await member.receives("follower", 4)
        finish_stop(204)
        await member.stays("stopping")
        finish_repeat(204)
        await member.reaches("stopped")


async def test_stop_whose_repeat_fails_does_not_count():
    async with stopped_member() as member:
        finish_promotion = await member.is_deposed_during_promotion()
        await member.responds("follower", 4)
        finish_promotion(204)
        await member.responds("follower", 4, 500)
        await until(lambda: member.controller.hook_calls["webhook", "failed"])
        assert member.controller.state().state == "stopping"


async def test_unanswered_promotion_delays_the_stop_only_until_the_start_timeout():
    async with stopped_member(application_start_timeout_ms=2000.0) as member:
        await member.is_deposed_during_promotion()
        await member.responds("follower", 4)
        await member.responds("follower", 4)
        await member.reaches("stopped")
        assert member.controller.hook_calls["webhook", "killed"] == 1, "the stop itself has not timed out"


async def test_promotion_does_not_wait_for_a_notice_and_is_repeated_after_it():
    async with stopped_member(application_stop_timeout_ms=600_000.0) as member:
        finish_notice = await member.is_elected_during_notice()
        await member.responds("leader", 3)
        await member.reaches("promoted")
        finish_notice(204)
        await member.responds("leader", 3)
        await member.stays("promoted")


async def test_application_that_responds_in_order_is_promoted_once():
    async with stopped_member() as member:
        finish_notice = await member.is_elected_during_notice()
        finish_promotion = await member.receives("leader", 3)
        finish_notice(204)
        await member.stays("starting")
        finish_promotion(204)
        await member.reaches("promoted")
        await member.stays("promoted")


async def test_application_that_refuses_a_repeated_promotion_stays_the_leader():
    async with stopped_member() as member:
        finish_notice = await member.is_elected_during_notice()
        await member.responds("leader", 3)
        await member.reaches("promoted")
        finish_notice(204)
        await member.responds("leader", 3, 409)
        await member.stays("promoted")
        assert not member.node.transfers


async def stops_during_promotion(member):
    """Return the function that responds to the promotion, which is still open."""
    finish_promotion = await member.is_deposed_during_promotion()
    await member.responds("follower", 4)
    await member.reaches("stopped")
    return finish_promotion


async def test_fenced_stop_does_not_wait_for_a_promotion_and_is_repeated_after_it():
    async with stopped_member(**FENCED) as member:
        finish_promotion = await stops_during_promotion(member)
        finish_promotion(204)
        await member.responds("follower", 4)
        await member.stays("stopped")


async def test_fenced_promotion_is_repeated_after_that_of_an_earlier_term():
    async with stopped_member(**FENCED) as member:
        finish_earlier_promotion = await stops_during_promotion(member)
        member.node.lead(5)
        await member.responds("leader", 5)
        await member.reaches("promoted")
        finish_earlier_promotion(204)
        await member.responds("leader", 5)
        await member.stays("promoted")


class BackOff:
    """Records the delays that the webhook asks for, and replaces them with `delay_s`."""

    def __init__(self):
        self.delay_s = 0.0
        self.asked_s = []
        self._backoff = control_loop.backoff

    def __call__(self, *arguments):
        self.asked_s.append(self._backoff(*arguments))
        return self.delay_s


@pytest.fixture
def back_off(monkeypatch):
    back_off = BackOff()
    monkeypatch.setattr(control_loop, "backoff", back_off)
    return back_off


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


async def refuses_repeat(member, back_off, delay_s):
    """Refuse the repeat of a stop, and return once the back-off has begun."""
    back_off.delay_s = delay_s
    finish_promotion = await stops_during_promotion(member)
    finish_promotion(204)
    await member.responds("follower", 4, 507)
    await until(lambda: back_off.asked_s, "the back-off")


async def test_refused_repeat_of_a_fenced_stop_is_retried_with_a_back_off_and_one_warning(back_off, caplog):
    async with stopped_member(**FENCED) as member:
        await refuses_repeat(member, back_off, 0.0)
        for status in (*range(500, 507), 204):
            await member.responds("follower", 4, status)
        await member.stays("stopped")
    assert back_off.asked_s == [1, 2, 4, 8, 16, 32, 60, 60]
    assert ["507" in warning for warning in warnings(caplog)] == [True]


async def test_promotion_ends_the_retries_of_a_fenced_stop(back_off):
    async with stopped_member(**FENCED) as member:
        await refuses_repeat(member, back_off, 0.0)
        finish_retry = await member.receives("follower", 4)
        member.node.lead(5)
        await member.responds("leader", 5)
        await member.reaches("promoted")
        finish_retry(507)
        await member.responds("leader", 5)
        await member.stays("promoted")


async def test_notice_and_promotion_do_not_wait_for_the_back_off(back_off):
    async with stopped_member(**FENCED) as member:
        await refuses_repeat(member, back_off, 600.0)
        member.node.follow("raftq-1", 5)
        await member.responds("follower", 5)
        member.node.lead(6)
        await member.responds("leader", 6)
        await member.reaches("promoted")


async def test_each_late_promotion_is_undone(back_off):
    async with stopped_member(**FENCED) as member:
        await refuses_repeat(member, back_off, 0.0)
        await member.responds("follower", 4)
        await member.stays("stopped")
        member.node.lead(5)
        finish_promotion = await member.receives("leader", 5)
        member.node.follow(None, 6)
        await member.responds("follower", 6)
        finish_promotion(204)
        await member.responds("follower", 6, 507)
        await member.responds("follower", 6)
    assert back_off.asked_s == [1, 1]


async def begins_exit(member):
    """Shut the controller down, and return the task of the wait before the agent's exit."""
    await member.controller.shut_down()
    return asyncio.create_task(member.controller.wait_promotion_undone())


async def test_exit_waits_until_an_open_promotion_has_been_undone(back_off):
    async with stopped_member(**FENCED, application_stop_timeout_ms=600_000.0) as member:
        finish_promotion = await stops_during_promotion(member)
        exiting = await begins_exit(member)
        await member.stays("stopped")
        finish_promotion(204)
        await member.responds("follower", 4, 507)
        finish_retry = await member.receives("follower", 4)
        assert not exiting.done()
        finish_retry(204)
        await asyncio.wait_for(exiting, timeouts.CONDITION_S)


async def test_exit_retries_a_refused_repeat_without_waiting_for_the_back_off(back_off):
    async with stopped_member(**FENCED, application_stop_timeout_ms=600_000.0) as member:
        await refuses_repeat(member, back_off, 600.0)
        await begins_exit(member)
        await member.responds("follower", 4, 507)
        await until(lambda: back_off.asked_s == [1, 1], "the back-off to start again")


async def test_exit_waits_only_for_the_rest_of_the_stop_timeout(monkeypatch, caplog):
    async with stopped_member(**FENCED, application_stop_timeout_ms=600_000.0) as member:
        await stops_during_promotion(member)
        await member.controller.shut_down()
        monkeypatch.setattr(application_controller, "loop_time", lambda: control_loop.loop_time() + 600)
        await asyncio.wait_for(member.controller.wait_promotion_undone(), timeouts.CONDITION_S)
    assert ["application_stop_timeout_ms" in warning for warning in warnings(caplog)] == [True]


async def test_interrupted_exit_ends_the_retries(back_off):
    async with stopped_member(**FENCED, application_stop_timeout_ms=600_000.0) as member:
        await refuses_repeat(member, back_off, 600.0)
        back_off.delay_s = 0.0
        exiting = await begins_exit(member)
        finish_retry = await member.receives("follower", 4)
        exiting.cancel()
        await asyncio.wait([exiting], timeout=timeouts.CONDITION_S)
        finish_retry(507)
        await member.stays("stopped")
        assert exiting.cancelled()


@pytest.mark.parametrize("mode", ["fenced", "exclusive"])
async def test_exit_does_not_wait_for_an_unanswered_notice(mode):
    async with stopped_member(application_mode=mode, application_stop_timeout_ms=600_000.0) as member:
        member.node.follow("raftq-1", 2)
        await member.receives("follower", 2)
        await asyncio.wait_for(await begins_exit(member), timeouts.CONDITION_S)
        await member.stays("stopped")
