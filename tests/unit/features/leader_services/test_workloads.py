"""What the live page shows of other workloads, through an agent that does not lead."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aiohttp import ClientSession, web

from raftq_k8s.api.http import json_response
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.features.leader_services import workloads
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.node.status import RaftRole
from raftq_k8s.status.elections import ElectionList, ElectionStatus
from tests.support.api.fake_raftq import FakeLeaderServices, FakeRaftq, fake_operator
from tests.support.api.features import api_with_features
from tests.support.waiting import until

JOBS = ElectionStatus("shop", "jobs", "jobs-1-a", True, 7, None, (), 10_000, None)
MAIL = ElectionStatus("shop", "mail", None, False, None, None, (), None, "no program runs")


@pytest.fixture
async def leader():
    """Its address, and what it answers."""
    answer = SimpleNamespace(status=200, elections=(JOBS, MAIL), requests=0, is_due=asyncio.Event())
    answer.is_due.set()

    async def respond(request):
        answer.requests += 1
        await answer.is_due.wait()
        if answer.status != 200:
            return web.Response(status=answer.status)
        return json_response(ElectionList(answer.elections))

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    answer.address = f"127.0.0.1:{runner.addresses[0][1]}"
    yield answer
    await runner.cleanup()


async def read(leader_http, *, leads=False, has_holder=False):
    raftq = FakeRaftq()
    if has_holder:
        raftq.state.elections.holders["shop/jobs"] = Mock()
    raftq.set_status(role=RaftRole.LEADER if leads else RaftRole.FOLLOWER, leader_http=leader_http)
    services = FakeLeaderServices()
    services.problems = {"stock": "the agents may not list services"}
    parts = AgentParts(operator=fake_operator(services))
    api = api_with_features(raftq, "127.0.0.1", 0, parts=parts, elections=Elections(raftq, 200.0))
    await api.start()
    async with ClientSession() as http, http.get(f"http://127.0.0.1:{api.port}/ui/workloads") as response:
        found = await response.json()
    await api.close()
    return found


async def test_elections_are_those_that_the_leader_knows_and_problems_come_first(leader):
    found = await read(leader.address)
    assert [each["name"] for each in found["elections"]] == ["mail", "jobs"]
    assert len(found["services"]) == len(FakeLeaderServices().list().services)
    assert found["problem"] is None


async def test_concurrent_requests_share_one_request_to_the_leader(leader):
    raftq = FakeRaftq()
    raftq.set_status(role=RaftRole.FOLLOWER, leader_http=leader.address)
    api = api_with_features(raftq, "127.0.0.1", 0, elections=Elections(raftq, 200.0))
    await api.start()
    leader.is_due.clear()
    async with ClientSession() as http:
        reading = asyncio.gather(*(http.get(f"http://127.0.0.1:{api.port}/ui/workloads") for _ in range(20)))
        await until(lambda: sum(each._is_handling for each in api.connections._open) == 20 and leader.requests)
        leader.is_due.set()
        assert [len((await each.json())["elections"]) for each in await reading] == [2] * 20
    await api.close()
    assert leader.requests == 1


async def test_namespace_that_cannot_be_read_is_named(leader):
    assert (await read(leader.address))["namespaces"] == {"stock": "the agents may not list services"}


async def test_long_list_is_cut(leader, monkeypatch):
    monkeypatch.setattr(workloads, "MOST", 1)
    assert [each["name"] for each in (await read(leader.address))["elections"]] == ["mail"]


async def test_missing_elections_have_a_reason(leader, snapshot):
    leader.status = 500
    assert "500" in (await read(leader.address, has_holder=True))["problem"]
    snapshot((await read("", has_holder=True))["problem"])
    assert (await read("", leads=True))["problem"] is None


async def test_nothing_is_missing_if_no_singleton_runs():
    assert (await read(""))["problem"] is None
