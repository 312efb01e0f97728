"""Tests of overlapping webhook calls, with a web server that responds in the order that the test chooses."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.features.application.options import create_application_controller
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


async def test_failed_repeat_of_a_fenced_stop_is_logged(caplog):
    async with stopped_member(**FENCED) as member:
        finish_promotion = await stops_during_promotion(member)
        finish_promotion(204)
        await member.responds("follower", 4, 507)
        await until(lambda: "status 507" in caplog.text, "the warning")


async def test_fenced_promotion_is_repeated_after_that_of_an_earlier_term():
    async with stopped_member(**FENCED) as member:
        finish_earlier_promotion = await stops_during_promotion(member)
        member.node.lead(5)
        await member.responds("leader", 5)
        await member.reaches("promoted")
        finish_earlier_promotion(204)
        await member.responds("leader", 5)
        await member.stays("promoted")
