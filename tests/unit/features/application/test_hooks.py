"""Tests of the webhook, against a real web server, and of the hook that waits for HTTP reports."""

import asyncio

import pytest
from aiohttp import web

from raftq_k8s.features.application.hooks import HookFailed, HttpHook, RoleNotice
from raftq_k8s.features.application.webhook import Webhook
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.util.boottime import boottime
from tests.support.kube.closed_port import closed_port

NOTICE = RoleNotice("leader", 7, "raftq-0", "raftq-0", "raftq-0:7480")
AWAY = RoleNotice("follower", 8, "raftq-0", None, None)


def lease(for_ms):
    return LeaseDeadlines(7, boottime() + for_ms / 2, boottime() + for_ms)


# ---------------------------------------------------------------------------------------------------------- webhook


def webhook(url):
    return Webhook(url, {"leader": 60.0, "follower": 60.0})


@pytest.fixture
async def site():
    """A web server that records requests in `received` and responds with the status `answer`."""

    class Site:
        def __init__(self):
            self.received = []
            self.answer = 204

        async def hear(self, request):
            self.received.append((request.content_type, await request.json()))
            return web.Response(status=self.answer, headers={"Location": "/elsewhere"})

    made = Site()
    runner = web.ServerRunner(web.Server(made.hear))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    made.url = f"http://127.0.0.1:{runner.addresses[0][1]}/role"
    yield made
    await runner.cleanup()


async def test_webhook_posts_the_notice_as_json(site):
    await webhook(site.url).start(NOTICE, lease(1000))
    received = {"role": "leader", "term": 7, "member": "raftq-0", "leader": "raftq-0", "leader_address": "raftq-0:7480"}
    assert site.received == [("application/json", received)]


@pytest.mark.parametrize("answer", [500, 404, 302])
async def test_webhook_fails_for_other_statuses_than_2xx(site, answer):
    site.answer = answer
    with pytest.raises(HookFailed, match=rf"\b{answer}\b") as raised:
        await webhook(site.url).stop(AWAY)
    assert "follower" in str(raised.value)


async def test_unreachable_webhook_fails():
    with closed_port() as port, pytest.raises(HookFailed, match=f"http://127.0.0.1:{port}/") as raised:
        await webhook(f"http://127.0.0.1:{port}/").stop(AWAY)
    assert isinstance(raised.value.__cause__, OSError)


# ---------------------------------------------------------------------------------------------------------- reports


async def test_report_of_the_current_term_promotes():
    reports = HttpHook(lambda term: None)
    starting = asyncio.create_task(reports.start(NOTICE, lease(1000)))
    await asyncio.sleep(0)
    reports.promoted(6)
    await asyncio.sleep(0)
    assert not starting.done()
    reports.promoted(7)
    await starting


async def test_application_has_stopped_by_report_or_expired_lease():
    reports = HttpHook(lambda term: None)
    reports.stopped()
    await asyncio.wait_for(reports.wait_stopped(), 0.5)  # the application of a previous agent process
    starting = asyncio.create_task(reports.start(NOTICE, promised := lease(200)))
    await asyncio.sleep(0)
    starting.cancel()
    await reports.wait_stopped()
    assert boottime() >= promised.kill_at
