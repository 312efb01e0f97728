"""When clients of a former leader are told to connect again."""

import asyncio
from collections import deque

import pytest

from raftq_k8s.controllers.routing.services import ROUTE_CHANGE_S
from raftq_k8s.controllers.routing.stale_routes import LAST_DELAY_S, PROXY_DELAY_S, REJECTED_DELAY_S, StaleRoutes
from raftq_k8s.kube.errors import KubeForbidden, KubeUnreachable
from tests.support.kube.fake_leadership import FakeNode

AWAY, REJECTED = KubeUnreachable("no response"), KubeForbidden("403")


class Scene:
    """Looks at the Services find `answers`, one after the other. The time between them passes at once."""

    def __init__(self, *answers):
        self.node = FakeNode()
        self.answers = deque(answers)
        self.reconnected = []
        self.slept = []
        self.looked_at_all = asyncio.Event()

    async def _look(self):
        answer = self.answers.popleft()
        if not self.answers:
            self.looked_at_all.set()
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def _sleep(self, seconds):
        self.slept.append(seconds)
        await asyncio.sleep(0)

    async def run(self, during=None):
        """Until all answers are used up. Returns for how many seconds clients are told to connect again."""
        routes = StaleRoutes(self.node, self._look, self.reconnected.append, self._sleep)
        task = asyncio.create_task(routes.run())
        async with asyncio.timeout(10):
            if during is not None:
                await during
            await self.looked_at_all.wait()
        for _ in range(5):
            await asyncio.sleep(0)
        assert not task.done()
        task.cancel()
        return self.reconnected


@pytest.mark.parametrize(
    ("answers", "reconnected"),
    [
        ([False], []),
        ([True, True, False], [ROUTE_CHANGE_S]),
        ([AWAY, AWAY, False], [PROXY_DELAY_S]),
        ([AWAY, True, False], [PROXY_DELAY_S]),
        ([REJECTED, False], [PROXY_DELAY_S]),
    ],
    ids=["routed elsewhere", "late route", "outage", "late route after an outage", "no right to look"],
)
async def test_clients_connect_again_when_services_lead_elsewhere(answers, reconnected):
    assert await Scene(*answers).run() == reconnected


async def test_former_leader_looks_at_the_services():
    scene = Scene(AWAY, False)
    await scene.node.lead(7)

    async def depose():
        await asyncio.sleep(0)
        assert len(scene.answers) == 2, "a leader need not look"
        await scene.node.follow(8, "raftq-1")

    assert await scene.run(depose()) == [PROXY_DELAY_S]
    assert scene.slept[0] == ROUTE_CHANGE_S


async def test_next_leader_keeps_its_clients():
    scene = Scene(AWAY)

    async def lead():
        await scene.looked_at_all.wait()
        await scene.node.lead(9)

    assert await scene.run(lead()) == []


@pytest.mark.parametrize(("answer", "longest_s"), [(AWAY, LAST_DELAY_S), (REJECTED, REJECTED_DELAY_S)])
async def test_looks_become_rarer(answer, longest_s):
    scene = Scene(*[answer] * 12, False)
    await scene.run()
    assert longest_s / 2 < max(scene.slept) <= longest_s
