"""Three agents in `fenced` mode, whose leadership moves during a slow webhook promotion."""

import asyncio

import pytest
from aiohttp import web

from tests.support import timeouts
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.waiting import until

SETTINGS = {
    "application_mode": "fenced",
    "application_start_timeout_ms": 600_000.0,
    "application_stop_timeout_ms": 600_000.0,
}


class Applications:
    """The applications of all pods. They handle calls concurrently, so the last call to finish decides the role."""

    def __init__(self):
        self.roles = {}
        self.slow_pod = None
        self.promotion_began = asyncio.Event()
        self.promotion_may_end = asyncio.Event()

    async def handle(self, request):
        call = await request.json()
        if (call["member"], call["role"]) == (self.slow_pod, "leader"):
            self.promotion_began.set()
            await self.promotion_may_end.wait()
        self.roles[call["member"]] = call["role"]
        return web.Response(status=204)

    def active(self):
        return {pod for pod, role in self.roles.items() if role == "leader"}


@pytest.fixture
async def promoting(monkeypatch, tmp_path):
    """The cluster and its applications, during the promotion of `slow_pod`."""
    applications = Applications()
    runner = web.ServerRunner(web.Server(applications.handle), shutdown_timeout=0.01)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    settings = SETTINGS | {"application_webhook": f"http://127.0.0.1:{runner.addresses[0][1]}/"}
    try:
        async with three_agents(monkeypatch, tmp_path, dict.fromkeys(PODS, settings)) as cluster:
            first = await cluster.wait_routed()
            applications.slow_pod = next(pod for pod in PODS if pod != first)
            await cluster.transfer(first, to=applications.slow_pod)
            await asyncio.wait_for(applications.promotion_began.wait(), timeouts.CONDITION_S)
            yield cluster, applications
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("is_transferred_first", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_successor_starts_during_the_promotion_which_the_agent_undoes_before_it_exits(
    promoting, is_transferred_first
):
    cluster, applications = promoting
    agent = cluster.agents[applications.slow_pod]
    if is_transferred_first:
        await cluster.transfer(applications.slow_pod)
        await until(applications.active, "the successor's application to start")
    cluster.api.condemn(applications.slow_pod)
    exiting = asyncio.create_task(agent.drain_and_close_http("signal received"))
    successors = await until(applications.active, "the successor's application to start")
    await asyncio.wait_for(agent._shutdown.run("signal received"), timeouts.CONDITION_S)
    await asyncio.wait([exiting], timeout=0.2)
    assert not exiting.done()
    applications.promotion_may_end.set()
    await asyncio.wait_for(exiting, timeouts.CONDITION_S)
    assert applications.active() == successors
