"""Requests between agents at each step of turning TLS on or off, and in a hardened installation."""

import contextlib
from itertools import pairwise
from types import SimpleNamespace

import pytest
from aiohttp import ClientConnectorCertificateError, ClientConnectorError, ClientSession

from raftq_k8s.agent.startup_tasks import has_leader
from raftq_k8s.api import cluster, member_client, ui
from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.member_client import Credentials, MemberClient, MemberWithoutTls, ask_peer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.node.status import MemberStatus, RaftRole
from tests.support.agents.http_tls import HttpCertificate
from tests.support.api.fake_raftq import ME, OTHER, FakeRaftq
from tests.support.api.features import api_with_features
from tests.support.api.scripted_server import ScriptedServer, json_reply
from tests.support.raft.transport_nodes import ChangingResolver

STEPS = ("off", "enabled", "default", "only")
ROLLOUT = [*((step, step) for step in STEPS), *pairwise(STEPS), *pairwise(reversed(STEPS))]


@pytest.fixture(autouse=True)
def _time_for_answers(monkeypatch):
    for module, name in ((cluster, "ROUND_S"), (ui, "ROUND_S"), (member_client, "ANSWER_TIMEOUT_S")):
        monkeypatch.setattr(module, name, 30.0)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return HttpCertificate(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def hardened(tmp_path):
    for name in "api", "admin", "metrics":
        (tmp_path / name).write_text(f"{name}-token\n")
    files = {"admin_token_file": tmp_path / "admin", "metrics_token_file": tmp_path / "metrics"}
    return Authorizer("127.0.0.1", tmp_path / "api", protect_reads=True, **files)


def tls_at(step, certificate):
    return None if step == "off" else certificate.load(only=None if step == "default" else step == "only")


@contextlib.asynccontextmanager
async def agent(tls, auth=None, node=None, version="9.9.8"):
    """Serve the API of a leader, unless `node` is given. Yield the API and its address."""
    node = node or FakeRaftq()
    parts = AgentParts(http_tls=tls)
    api = api_with_features(
        node, "127.0.0.1", 0, identity=AgentIdentity(version), parts=parts, auth=auth, elections=Elections(node, 200.0)
    )
    await api.start()
    try:
        yield api, f"127.0.0.1:{api.port}"
    finally:
        await api.close()


def follower_of(address):
    node = FakeRaftq()
    node.set_status(member=OTHER, role=RaftRole.FOLLOWER, leader_http=address)
    node.members.statuses = lambda: tuple(
        MemberStatus(name, "5eed", "voter", True, None, None, None, None, at)
        for name, at in ((ME, address), (OTHER, None))
    )
    return node


@pytest.mark.parametrize(("own", "peer"), ROLLOUT)
async def test_request_succeeds_during_a_rollout_and_uses_tls_if_both_agents_have_it(certificate, own, peer):
    async with (
        agent(tls_at(peer, certificate)) as (_, address),
        MemberClient(tls_at(own, certificate), None) as client,
        await client.get(address, "/v1/status") as response,
    ):
        assert (response.status, response.url.scheme) == (200, "http" if "off" in (own, peer) else "https")


@pytest.mark.parametrize("fault", ["authority", "name"])
async def test_failed_verification_is_not_followed_by_plain_http(certificate, tmp_path, fault):
    own = (
        HttpCertificate(tmp_path).load()
        if fault == "authority"
        else certificate.load(server_name=None, own_host="localhost")
    )
    async with agent(certificate.load()) as (api, address), MemberClient(own, None) as client:
        with pytest.raises(ClientConnectorCertificateError):
            await client.get_json(address, "/v1/status", dict)
        assert await ask_peer(address, 30.0, own, peers=None) is None
        assert not api.requests.counts


@pytest.mark.parametrize(("own", "needs_tls"), [("only", False), ("default", False), ("enabled", True)])
async def test_plain_http_is_not_used_with_tls_only_or_with_a_token_that_needs_tls(certificate, own, needs_tls):
    async with agent(None) as (api, address), MemberClient(tls_at(own, certificate), None) as client:
        with pytest.raises(MemberWithoutTls):
            await client.get_json(address, "/v1/status", dict, Credentials("Bearer secret", needs_tls))
        assert not api.requests.counts


@pytest.mark.parametrize("path", ["/v1/cluster", "/ui/events?once=1", "/ui/workloads"])
@pytest.mark.parametrize(
    ("own", "peer", "scheme", "token", "is_asked"),
    [
        ("only", "only", "https", "api-token", True),
        ("only", "only", "https", "admin-token", True),
        ("enabled", "off", "http", "api-token", True),
        ("enabled", "off", "https", "api-token", False),
    ],
)
async def test_token_of_a_client_is_passed_on_unless_it_would_lose_its_encryption(
    certificate, hardened, path, own, peer, scheme, token, is_asked
):
    async with (
        agent(tls_at(peer, certificate), hardened) as (leader, address),
        agent(tls_at(own, certificate), hardened, follower_of(address)) as (api, _),
        ClientSession(headers={"Authorization": f"Bearer {token}"}) as http,
        http.get(f"{scheme}://localhost:{api.port}{path}", ssl=certificate.client_context()) as response,
    ):
        await response.read()
        assert response.status == 200
        assert {status for _, _, status in leader.requests.counts} == ({200} if is_asked else set())


async def test_health_of_a_hardened_member_needs_no_token(certificate, hardened):
    tls = certificate.load(only=True)
    async with agent(tls, hardened) as (_, address):
        assert await ask_peer(address, 30.0, tls, peers=None) == PeerHealth()


@pytest.mark.parametrize(("own", "peer"), ROLLOUT)
async def test_rolled_back_member_finds_a_leader_whose_reads_need_a_token(certificate, hardened, tmp_path, own, peer):
    node = FakeRaftq()
    node.set_status(established=True, quorum_left_ms=200.0)
    (tmp_path / "own").write_bytes(b"\xef\xbb\xbfnext-token\r\n api-token \r\n")
    async with agent(tls_at(peer, certificate), hardened, node) as (_, address):
        cluster_id, tls = node.status().cluster, tls_at(own, certificate)
        assert not await has_leader(cluster_id, (address,), tls=tls, peers=None)
        assert await has_leader(cluster_id, (address,), tls=tls, token_file=tmp_path / "own", peers=None)


POD = "raftq-1.raftq-headless.team.svc"


def reached(pod=None):
    """Stand in for a transport that has reached the pod at the address `pod`."""
    return SimpleNamespace(reached_at={POD: pod}.get)


@pytest.fixture
def dns(monkeypatch):
    resolver = ChangingResolver()
    monkeypatch.setattr(member_client, "UncachedResolver", lambda: resolver)
    return resolver


async def test_member_is_asked_where_the_transport_reached_it_under_its_own_name(dns):
    async with ScriptedServer(json_reply(200, 7)) as member, MemberClient(None, reached(pod="127.0.0.1")) as client:
        assert await client.get_json(f"{POD}:{member.port}", "/v1/status", int) == 7
        assert member.received[0].headers["host"] == f"{POD}:{member.port}"
    assert dns.asked == 0


@pytest.mark.parametrize("peers", [None, reached(), reached(pod="127.0.0.2")], ids=["no transport", "new", "refused"])
async def test_name_is_otherwise_looked_up_for_each_connection(dns, peers):
    async with ScriptedServer(json_reply(200, 7)) as member, MemberClient(None, peers) as client:
        dns.addresses = ["127.0.0.3"]
        with pytest.raises(ClientConnectorError):
            await client.get_json(f"{POD}:{member.port}", "/v1/status", int)
        dns.addresses = ["127.0.0.1"]
        assert await client.get_json(f"{POD}:{member.port}", "/v1/status", int) == 7


@pytest.mark.parametrize(("name", "expected"), [(POD, PeerHealth()), ("another.example", None)])
async def test_certificate_at_a_reached_address_must_have_the_members_name(dns, tmp_path, name, expected):
    tls = HttpCertificate(tmp_path, [name]).load(own_host=name, server_name=None)
    async with agent(tls) as (api, _):
        assert await ask_peer(f"{POD}:{api.port}", 30.0, tls, peers=reached(pod="127.0.0.1")) == expected
