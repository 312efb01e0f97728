"""The leader's job can destroy its node and then clean up, whatever the listener does on `FOLLOWER`."""

import asyncio

import pytest

from raftq_k8s import RaftRole
from tests.support.fake_time import in_fake_time
from tests.support.raft.library_network import LibraryNetwork


class Application:
    """Runs a job on the first leader, and records the order of the steps that follow its `destroy()`."""

    def __init__(self, starter, on_demotion):
        """The `starter` is the "program", the "listener", or a "busy listener" whose watchdog the job is."""
        self.steps = []
        self.node = None
        self.job = None
        self.job_ended = asyncio.Event()
        self._starter = starter
        self._on_demotion = on_demotion

    async def run(self, *, destroys_again=False):
        async with LibraryNetwork(on_role=self._on_role) as network:
            await network.leader()
            if self._starter == "program":
                self.job = asyncio.create_task(self._work())
            await self.job_ended.wait()
            await (self.node.destroy() if destroys_again else asyncio.sleep(10))
            return list(self.steps)

    async def _work(self):
        try:
            await asyncio.sleep(2)
            await self.node.destroy()
            await asyncio.sleep(0.01)
            self.steps.append("cleaned up")
        finally:
            self.job_ended.set()

    async def _on_role(self, node, role):
        if role is RaftRole.LEADER and self.node is None:
            self.node = node
            if self._starter != "program":
                self.job = asyncio.create_task(self._work())
            if self._starter == "busy listener":
                await asyncio.sleep(99)
        elif role is RaftRole.LEADER:
            self.steps.append("successor")
        elif node is self.node:
            await self._on_demotion(self)
            self.steps.append("demoted")


async def await_job(application):
    await application.job


async def gather_job(application):
    await asyncio.gather(application.job, return_exceptions=True)


async def await_job_later(application):
    await asyncio.sleep(0.07)
    await asyncio.wait_for(application.job, 30)


@pytest.mark.parametrize("on_demotion", [await_job, gather_job, await_job_later])
@pytest.mark.parametrize("starter", ["listener", "busy listener", "program"])
@in_fake_time
async def test_job_that_the_listener_awaits_cleans_up_before_a_successor_leads(starter, on_demotion):
    assert await Application(starter, on_demotion).run() == ["cleaned up", "demoted", "successor"]


@in_fake_time
async def test_listener_can_wait_for_its_own_job_through_an_event():
    steps = await Application("listener", lambda application: application.job_ended.wait()).run()
    assert steps == ["cleaned up", "demoted", "successor"]


@pytest.mark.parametrize(("starter", "demotion_s"), [("listener", 0.04), ("busy listener", 0.04), ("program", 4)])
@in_fake_time
async def test_destroy_waits_for_a_listener_that_does_not_await_the_job(starter, demotion_s):
    steps = await Application(starter, lambda _: asyncio.sleep(demotion_s)).run()
    assert steps.index("demoted") < steps.index("cleaned up")


@pytest.mark.parametrize(("demotion_s", "last_steps"), [(4, ["demoted"]), (6, [])])
@in_fake_time
async def test_slow_listener_that_started_the_job_gets_its_time_in_the_background(demotion_s, last_steps):
    steps = await Application("listener", lambda _: asyncio.sleep(demotion_s)).run()
    assert steps == ["cleaned up", "successor", *last_steps]


@in_fake_time
async def test_destroy_works_in_a_task_whose_done_callback_has_no_context():
    async with LibraryNetwork(on_role=lambda node, role: asyncio.sleep(0.2)) as network:
        leader = await network.leader()
        destroying = asyncio.create_task(leader.destroy())
        destroying.add_done_callback(lambda _: None, context=None)
        await asyncio.wait([destroying])
        assert destroying.exception() is None


@in_fake_time
async def test_programs_own_destroy_waits_for_the_listener_in_the_background():
    assert "demoted" in await Application("listener", lambda _: asyncio.sleep(4)).run(destroys_again=True)


@in_fake_time
async def test_programs_own_destroy_waits_for_a_listener_that_has_called_destroy():
    destroyed = asyncio.Queue()
    demoted = []

    async def on_role(node, role):
        if role is RaftRole.LEADER:
            await node.destroy()
            destroyed.put_nowait(node)
        elif role is RaftRole.FOLLOWER:
            await asyncio.sleep(1)
            demoted.append(node)

    async with LibraryNetwork(on_role=on_role):
        node = await destroyed.get()
        demoted.clear()
        await node.destroy()
        assert node in demoted


@in_fake_time
async def test_destroy_waits_for_the_listeners_cleanup_after_the_program_has_cancelled_the_tasks_of_a_first_call():
    leader = None
    cleaned_up = []

    async def on_role(node, role):
        if node is leader and role is RaftRole.FOLLOWER:
            try:
                await asyncio.sleep(3)
            finally:
                await asyncio.sleep(1)
                cleaned_up.append(node)

    async with LibraryNetwork(on_role=on_role) as network:
        leader = await network.leader()
        earlier_tasks = asyncio.all_tasks()
        await asyncio.wait([asyncio.create_task(leader.destroy())], timeout=2)
        for task in asyncio.all_tasks() - earlier_tasks:
            task.cancel()
        await leader.destroy()
        assert cleaned_up == [leader]
