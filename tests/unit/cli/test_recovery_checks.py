"""What `raftq recover` checks before it asks an agent to recover."""

import contextlib
import sys
from types import SimpleNamespace

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftq_k8s.cli import cluster
from raftq_k8s.cli.app import run
from raftq_k8s.cli.common import client_options
from raftq_k8s.cli.common.client_options import make_client
from raftq_k8s.cli.recovery_checks import find_refusal
from raftq_k8s.client import AgentStatus
from raftq_k8s.status.recovery import compare_with_peers


class FakeAgent:
    """An agent without a leader, which completes any recovery at once."""

    def __init__(self, name):
        self.status = {"member": name, "cluster": "old", "last_term": 3, "last_index": 10}
        self.settings = {}
        self.members = []
        self.requests = []
        self.refusal = None
        self.after_recovery = {"cluster": "new", "established": True}
        application = web.Application()
        application.router.add_route("*", "/v1/{route}", self._respond)
        self.server = TestServer(application)

    @property
    def address(self):
        return f"127.0.0.1:{self.server.port}"

    async def _respond(self, request):
        route = request.match_info["route"]
        if self.refusal is not None:
            status, kind = self.refusal
            return web.json_response({"type": f"urn:raftq:problem:{kind}", "detail": "CAUSE"}, status=status)
        if route == "recover":
            self.requests.append(await request.json())
            self.status |= self.after_recovery
            return web.json_response({"cluster": "new"}, status=202)
        if route == "diagnostics" and self.settings is None:
            raise web.HTTPNotFound
        bodies = {"status": self.status, "members": {"members": self.members}}
        return web.json_response(bodies.get(route, {"settings": self.settings}))


@pytest.fixture
async def agents():
    chosen, peer = both = FakeAgent("a-0"), FakeAgent("a-1")
    async with contextlib.AsyncExitStack() as stack:
        for each in both:
            await stack.enter_async_context(each.server)
        chosen.members = [{"name": "a-1", "kind": "voter", "connected": False, "http_address": peer.address}]
        yield both


@pytest.fixture
def recover(agents, capsys, monkeypatch):
    """Return a function that runs the command's coroutine in the agents' event loop."""

    async def run_command(*arguments):
        works = []
        with monkeypatch.context() as patch:
            patch.setattr(client_options, "run_work", lambda client, work: works.append((client, work)))
            run(["recover", *arguments, "--server", f"http://{agents[0].address}"])
        [(client, work)] = works
        async with client:
            return await work(), capsys.readouterr().err

    return run_command


async def test_member_with_the_newest_log_gets_no_warning(recover):
    assert await recover("old", "--yes") == (0, "")


@pytest.mark.parametrize(("options", "expected"), [(["--yes"], 0), ([], 2)])
async def test_exclusion_is_shown_before_the_confirmation(agents, recover, snapshot, options, expected):
    agents[0].status |= {"fenced": "rolled-back", "waiting_for": "REASON"}
    code, error = await recover("old", *options)
    assert code == expected
    assert all(each in error for each in ("rolled-back", "REASON"))
    snapshot(error)


@pytest.mark.parametrize(
    "peer",
    [{"last_index": 50}, {"last_index": 50, "fenced": "rolled-back"}, {"leader": "a-2"}],
    ids=["newer", "newer and excluded", "with a leader"],
)
async def test_recovery_is_refused_until_the_better_member_stops(agents, recover, snapshot, peer):
    agents[1].status |= peer
    code, error = await recover("old", "--yes")
    assert (code, agents[0].requests) == (1, [])
    snapshot(error)
    await agents[1].server.close()
    assert await recover("old", "--yes") == (0, "")


@pytest.mark.parametrize(
    ("version", "refusal", "is_refused"),
    [
        ("0.16.0", (401, "token-missing"), True),
        ("0.16.0", (403, "invalid-token"), True),
        ("0.16.0", (503, "too-many-connections"), True),
        ("0.16.0", (503, "kubernetes"), False),
        ("0.16.0", (403, "tls-required"), False),
        ("0.15.0", (403, "tls-required"), True),
    ],
)
async def test_member_that_refuses_to_answer_prevents_the_recovery_unless_the_agent_asks_it_over_tls(
    agents, recover, version, refusal, is_refused
):
    agents[0].status["version"] = version
    agents[1].refusal = refusal
    code, error = await recover("old", "--yes")
    assert (code, "CAUSE" in error, not agents[0].requests) == (int(is_refused), is_refused, is_refused)


async def test_member_with_which_tls_fails_prevents_the_recovery(agents):
    chosen, peer = agents
    async with make_client([f"http://{chosen.address}"], None, remote=None) as client:
        client.remote = SimpleNamespace(servers=[f"https://{peer.address}"])
        assert peer.address in await find_refusal(client, msgspec.convert(chosen.status, AgentStatus))


async def test_member_may_join_beside_a_newer_one(agents, recover):
    agents[1].status |= {"last_index": 50}
    assert await recover("--join", "new", "--yes") == (0, "")


@pytest.mark.parametrize(("last_index", "code"), [(10, 0), (50, 1)])
async def test_members_are_compared_again_after_the_confirmation(agents, recover, monkeypatch, last_index, code):
    def answer():
        agents[1].status |= {"last_index": last_index}
        return "yes"

    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=answer))
    assert (await recover("old"))[0] == code
    assert bool(agents[0].requests) == (code == 0)


@pytest.mark.parametrize("arguments", [["old"], ["--join", "another"]], ids=["recover", "join"])
@pytest.mark.parametrize(("reason", "printed"), [("REASON", "REASON"), (None, "raftq status")])
async def test_failed_wait_gives_the_reason_of_the_agent(agents, recover, monkeypatch, arguments, reason, printed):
    monkeypatch.setattr(cluster, "_RESTART_TIMEOUT_S", 0)
    agents[0].after_recovery = {"cluster": "new", "waiting_for": reason}
    code, error = await recover(*arguments, "--yes")
    assert code == 4
    assert printed in error


async def test_log_of_another_cluster_is_not_compared(agents, recover):
    agents[1].status |= {"cluster": "another", "last_index": 50}
    assert await recover("old", "--yes") == (0, "")


async def test_failed_checks_do_not_prevent_a_recovery(agents, recover):
    agents[0].settings = None
    await agents[1].server.close()
    assert await recover("old", "--yes") == (0, "")


async def test_pods_are_compared_even_if_the_member_knows_no_address(agents):
    chosen, peer = agents
    chosen.members = []
    peer.status |= {"last_term": 4}
    async with make_client([f"http://{chosen.address}"], None, remote=None) as client:
        client.remote = SimpleNamespace(servers=[f"http://{each.address}" for each in agents])
        refusal = await find_refusal(client, msgspec.convert(chosen.status, AgentStatus))
    assert "Recover a-1" in refusal


@pytest.mark.parametrize(
    ("term", "index", "is_newer"), [(3, 10, False), (3, 11, True), (4, 9, True), (2, 11, False), (None, 0, False)]
)
def test_last_term_counts_before_the_length(term, index, is_newer):
    chosen = AgentStatus("a-0", last_term=3, last_index=10)
    assert bool(compare_with_peers(chosen, [AgentStatus("a-1", last_term=term, last_index=index)], {})) is is_newer


def test_refusal_names_the_newest_member():
    chosen, *peers = (AgentStatus(f"a-{at}", last_term=3, last_index=index) for at, index in enumerate([1, 2, 9, 3]))
    assert "Recover a-2" in compare_with_peers(chosen, peers, {})


async def test_agent_reports_its_last_term(node):
    async with make_client([node.url], None, remote=None) as client:
        status = await client.status()
    assert status.last_term == status.term


@pytest.mark.parametrize("namespace", [{}, {"namespace": "shop"}], ids=["local", "pod"])
async def test_member_with_nofailover_is_not_recovered_but_may_join(agents, recover, snapshot, namespace):
    agents[0].settings = {"nofailover": "on", **namespace}
    code, error = await recover("old", "--yes")
    assert (code, agents[0].requests) == (1, [])
    assert ("kubectl --namespace shop delete pod a-0" in error) == bool(namespace)
    snapshot(error)
    assert await recover("--join", "new", "--yes") == (0, "")
