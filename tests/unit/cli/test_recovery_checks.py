"""What `raftq recover` checks before it asks an agent to recover."""

import contextlib
from types import SimpleNamespace

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftq_k8s.cli.app import run
from raftq_k8s.cli.common import client_options
from raftq_k8s.cli.common.client_options import make_client
from raftq_k8s.cli.recovery_checks import find_warnings, has_newer_log
from raftq_k8s.client import AgentStatus


class FakeAgent:
    """An agent without a leader, which completes any recovery at once."""

    def __init__(self, name):
        self.status = {"member": name, "cluster": "old", "last_term": 3, "last_index": 10}
        self.settings = {}
        self.members = []
        self.requests = []
        application = web.Application()
        application.router.add_route("*", "/v1/{route}", self._respond)
        self.server = TestServer(application)

    @property
    def address(self):
        return f"127.0.0.1:{self.server.port}"

    async def _respond(self, request):
        route = request.match_info["route"]
        if route == "recover":
            self.requests.append(await request.json())
            self.status |= {"cluster": "new", "established": True}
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
            patch.setattr(client_options, "run_work", lambda client, work, _: works.append((client, work)))
            run(["recover", *arguments, "--server", f"http://{agents[0].address}"])
        [(client, work)] = works
        async with client:
            return await work(), capsys.readouterr().err

    return run_command


async def test_member_with_the_newest_log_gets_no_warning(recover):
    assert await recover("old", "--yes") == (0, "")


@pytest.mark.parametrize(("options", "expected"), [(["--yes"], 0), ([], 2)])
async def test_exclusion_and_newer_log_are_shown_before_the_confirmation(agents, recover, snapshot, options, expected):
    agents[0].status |= {"fenced": "rolled-back", "waiting_for": "REASON"}
    agents[1].status |= {"last_index": 50}
    code, error = await recover("old", *options)
    assert code == expected
    assert all(each in error for each in ("rolled-back", "REASON", "a-1", "50"))
    snapshot(error)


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
        [warning] = await find_warnings(client, msgspec.convert(chosen.status, AgentStatus))
    assert warning.startswith("a-1")


@pytest.mark.parametrize(
    ("term", "index", "is_newer"), [(3, 10, False), (3, 11, True), (4, 9, True), (2, 11, False), (None, 0, False)]
)
def test_last_term_counts_before_the_length(term, index, is_newer):
    chosen = AgentStatus("a-0", last_term=3, last_index=10)
    assert has_newer_log(AgentStatus("a-1", last_term=term, last_index=index), chosen) is is_newer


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
