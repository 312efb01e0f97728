"""The headers that each caller of a user's application accepts."""

import asyncio

import pytest

from raftq_k8s.features.application.health_watch import ApplicationHealthCheck
from raftq_k8s.features.application.hooks import HookFailed, RoleNotice
from raftq_k8s.features.application.webhook import Webhook
from raftq_k8s.features.leader_services import followed_pod
from raftq_k8s.features.leader_services.definition import FollowHttp
from raftq_k8s.wrapper.network_probe import attempt
from raftq_k8s.wrapper.probes import HttpGet
from tests.support.api.scripted_server import Reply, ScriptedServer
from tests.support.kube.workload import pod
from tests.support.timeouts import CONDITION_S


async def health_check(server):
    return await ApplicationHealthCheck(server.url, CONDITION_S).find_problem() is None


async def webhook(server):
    try:
        await Webhook(server.url, {"follower": CONDITION_S}).stop(RoleNotice("follower", 1, "a", None, None))
    except HookFailed:
        return False
    return True


async def followed(server):
    here = pod("a")
    here.addresses["IPv4"] = "127.0.0.1"
    return bool(await followed_pod.answering(FollowHttp(server.port, "/"), {"uid-a": here}))


async def probe_of_a_singleton(server):
    return await asyncio.to_thread(attempt, HttpGet("127.0.0.1", server.port), CONDITION_S) is None


@pytest.fixture(autouse=True)
def patient_check(monkeypatch):
    monkeypatch.setattr(followed_pod, "CHECK_S", CONDITION_S)


@pytest.mark.parametrize("passes", [health_check, webhook, followed, probe_of_a_singleton])
@pytest.mark.parametrize(
    "headers",
    [[("Content-Security-Policy", "a" * 65_000)], [("Set-Cookie", "a=b")] * 199, [("Content-Encoding", "br")]],
    ids=["long", "many", "unknown encoding"],
)
async def test_headers_that_the_kubelet_accepts_pass(passes, headers):
    async with ScriptedServer(Reply(200, b"healthy", tuple(headers))) as server:
        assert await passes(server)


@pytest.mark.parametrize("passes", [health_check, webhook, followed])
@pytest.mark.parametrize("headers", [[("A", "a" * 66_000)], [("A", "a")] * 200], ids=["long", "many"])
async def test_agent_does_not_keep_headers_beyond_the_limits(passes, headers):
    async with ScriptedServer(Reply(200, b"", tuple(headers))) as server:
        assert not await passes(server)
