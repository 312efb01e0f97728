"""An agent that serves TLS refuses a token in plain text from another pod, and remembers the client."""

from types import SimpleNamespace

import pytest
from aiohttp import ClientSession

from raftq_k8s.api import plain_http
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.problems import Problem
from raftq_k8s.client.http import SERVICE_ACCOUNT_HEADER
from raftq_k8s.node.status import RaftRole
from raftq_k8s.status.plain_clients import REPORTED_FOR_S
from raftq_k8s.util.agent_address import PLACEHOLDER, TLS_REQUIRED
from tests.support.api.remote_agent import ACCOUNT_TOKEN, OTHER_POD, TOKEN, remote_agent

URL_OF_DATA = SimpleNamespace(raw_path="/v1/data")
DEFAULT_TLS = SimpleNamespace(only=None, accepts_plain_tokens=False)


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


async def is_refused(agent, path, headers, method="GET", scheme="http"):
    options = {"headers": headers, "ssl": agent.certificate.client_context(), "allow_redirects": False}
    async with ClientSession() as http, http.request(method, f"{scheme}://{agent.address}{path}", **options) as got:
        return got.status == 403 and (await got.json())["type"] == TLS_REQUIRED


async def refused_clients(agent):
    url = f"https://{agent.address}/v1/cluster"
    async with ClientSession() as http, http.get(url, ssl=agent.certificate.client_context()) as got:
        clients = [each for member in (await got.json())["members"] for each in member["plain_clients"]]
    return [(each["address"], each["has_sent_token"]) for each in clients]


async def test_every_route_refuses_a_plain_token_from_another_pod(tmp_path):
    async with remote_agent(tmp_path) as agent:
        for route in agent.api.routes:
            assert await is_refused(agent, route.path, bearer(TOKEN), route.method), route.path


async def test_only_a_plain_request_with_an_api_token_is_refused(tmp_path):
    async with remote_agent(tmp_path) as agent:
        assert await is_refused(agent, "/v1/status", {"authorization": "bearer wrong"})
        assert not await is_refused(agent, "/v1/data", bearer(TOKEN), scheme="https")
        for headers in {}, bearer(ACCOUNT_TOKEN), {SERVICE_ACCOUNT_HEADER: ACCOUNT_TOKEN}, {"Authorization": "Basic a"}:
            assert not await is_refused(agent, "/v1/status", headers), headers


@pytest.mark.parametrize("token", ["reader", ACCOUNT_TOKEN], ids=["usual", "like a service account token"])
async def test_plain_read_token_is_refused_and_reported_as_exposed(tmp_path, token):
    (tmp_path / "read-token").write_text(token)
    async with remote_agent(tmp_path) as agent:
        assert await is_refused(agent, "/v1/data", bearer(token))
        assert await refused_clients(agent) == [(OTHER_POD, True)]


async def test_api_token_that_looks_like_a_service_account_token_is_refused(tmp_path):
    async with remote_agent(tmp_path, tokens=ACCOUNT_TOKEN) as agent:
        assert await is_refused(agent, "/v1/data", bearer(ACCOUNT_TOKEN))


@pytest.mark.parametrize("options", [{"only": False}, {"has_tls": False}], ids=str)
async def test_plain_token_is_accepted_without_tls_or_by_choice(tmp_path, options):
    async with remote_agent(tmp_path, **options) as agent:
        assert not await is_refused(agent, "/v1/data", bearer(TOKEN))


def plain_request(client, server="10.0.0.1"):
    ends = {"peername": (client, 40000), "sockname": (server, 7480)}
    return SimpleNamespace(secure=False, headers=bearer(TOKEN), get_extra_info=ends.get, rel_url=URL_OF_DATA)


@pytest.mark.parametrize("client", ["10.0.0.1", "127.0.0.1", "127.0.0.6", "::6", "::1", "::ffff:127.0.0.1"])
async def test_own_pod_may_send_a_plain_token(client):
    requests = plain_http.PlainRequests(DEFAULT_TLS, Authorizer("0.0.0.0"))
    requests.check(plain_request(client))
    with pytest.raises(Problem):
        requests.check(plain_request(OTHER_POD))


@pytest.mark.parametrize(("leader", "expected"), [("raftq-1.raftq-headless:7480", True), ("127.0.0.1:7481", False)])
async def test_plain_token_is_not_redirected_out_of_the_pod(tmp_path, leader, expected):
    async with remote_agent(tmp_path) as agent:
        agent.client_address = None
        agent.api.node.set_status(role=RaftRole.FOLLOWER, leader_http=leader)
        assert await is_refused(agent, "/v1/transfer", bearer(TOKEN), "POST") == expected
        assert not await is_refused(agent, "/v1/transfer", bearer(TOKEN), "POST", "https")


async def test_refused_clients_are_reported_and_an_exposed_token_is_remembered(tmp_path):
    async with remote_agent(tmp_path) as agent:
        assert await refused_clients(agent) == []
        await is_refused(agent, "/v1/tls", PLACEHOLDER)
        assert await refused_clients(agent) == [(OTHER_POD, False)]
        await is_refused(agent, "/v1/data", bearer(TOKEN))
        await is_refused(agent, "/v1/tls", PLACEHOLDER)
        assert await refused_clients(agent) == [(OTHER_POD, True)]


async def test_tls_only_reports_clients_without_a_token_and_in_the_own_pod(tmp_path):
    async with remote_agent(tmp_path, only=True) as agent:
        assert await is_refused(agent, "/v1/status", {})
        agent.client_address = None
        assert await is_refused(agent, "/v1/data", bearer(TOKEN))
        assert await refused_clients(agent) == [(OTHER_POD, False), (None, False)]


def test_only_the_most_recent_clients_are_reported(monkeypatch):
    requests = plain_http.PlainRequests(DEFAULT_TLS, Authorizer("0.0.0.0"))
    addresses = [f"10.0.1.{number}" for number in range(100)]
    monkeypatch.setattr(plain_http, "loop_time", lambda: 0.0)
    for address in addresses:
        with pytest.raises(Problem):
            requests.check(plain_request(address))
    assert [each.address for each in requests.refused_clients()] == addresses[-plain_http.MAX_CLIENTS :]
    monkeypatch.setattr(plain_http, "loop_time", lambda: REPORTED_FOR_S)
    assert requests.refused_clients() == ()
