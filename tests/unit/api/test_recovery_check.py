"""The agent compares the members' logs before it accepts `POST /v1/recover`."""

import contextlib
from types import SimpleNamespace

import pytest
from aiohttp import ClientSession

from raftq_k8s.api import member_client, recovery_check
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.node.status import MemberStatus, RaftRole
from tests.support.agents.http_tls import HttpCertificate
from tests.support.api.fake_raftq import ME, OTHER, FakeOperations, FakeRaftq, problem
from tests.support.api.scripted_server import ScriptedServer, json_reply


@pytest.fixture
async def pair(tmp_path, monkeypatch):
    """Two members with equal logs and no leader. Both need a token for their status."""
    monkeypatch.setattr(member_client, "ANSWER_TIMEOUT_S", 30.0)
    monkeypatch.setattr(recovery_check, "PEER_TIMEOUT_S", 30.0)
    own, peer = FakeRaftq(), FakeRaftq()
    for name, node in (ME, own), (OTHER, peer):
        node.set_status(member=name, role=RaftRole.FOLLOWER, leader=None, last_term=7)

    async def serve(node, tls=None, token="secret", operations=None):
        file = tmp_path / token
        file.write_text(token)
        auth = Authorizer("127.0.0.1", file, protect_reads=True)
        api = HttpApi(node, "127.0.0.1", 0, auth=auth, parts=AgentParts(http_tls=tls), operations=operations)
        await api.start()
        stack.push_async_callback(api.close)
        return api

    async def recover(address, *, is_connected=False, tls=None):
        """Ask over plain HTTP on loopback. Return the reason for the refusal, or `None` if the recovery has begun."""
        own.members.statuses = lambda: (
            MemberStatus(OTHER, "5eed", "voter", is_connected, None, None, None, None, address),
        )
        operations = FakeOperations()
        api = await serve(own, tls, operations=operations)
        async with (
            ClientSession(headers={"Authorization": "Bearer secret"}) as http,
            http.post(f"http://127.0.0.1:{api.port}/v1/recover", json={"cluster": own.status().cluster}) as response,
        ):
            assert bool(operations.calls) == (response.status == 202)
            return None if operations.calls else (await problem(response, 409))["detail"]

    async with contextlib.AsyncExitStack() as stack:
        yield SimpleNamespace(peer=peer, serve=serve, recover=recover)


def address_of(api):
    return f"127.0.0.1:{api.port}"


@pytest.mark.parametrize(
    ("status", "is_refused"),
    [
        ({}, False),
        ({"last_index": 12}, False),
        ({"last_index": 14}, True),
        ({"last_index": 12, "last_term": 8}, True),
        ({"leader": "raftq-2"}, True),
        ({"last_index": 14, "cluster": "another"}, False),
    ],
)
async def test_recovery_is_refused_beside_a_member_with_a_newer_log_or_a_leader(pair, status, is_refused):
    pair.peer.set_status(**status)
    refusal = await pair.recover(address_of(await pair.serve(pair.peer)))
    assert (OTHER in (refusal or "")) == is_refused


@pytest.mark.parametrize(("last_index", "is_refused"), [(13, False), (14, True)])
async def test_members_are_asked_over_tls_although_the_client_uses_none(pair, tmp_path, last_index, is_refused):
    certificate = HttpCertificate(tmp_path / "tls")
    pair.peer.set_status(last_index=last_index)
    peer = await pair.serve(pair.peer, certificate.load(only=True))
    assert bool(await pair.recover(address_of(peer), tls=certificate.load())) == is_refused


async def test_member_that_refuses_the_token_prevents_the_recovery(pair):
    assert "403" in await pair.recover(address_of(await pair.serve(pair.peer, token="another")))


async def test_member_with_an_untrusted_certificate_prevents_the_recovery(pair, tmp_path):
    peer = await pair.serve(pair.peer, HttpCertificate(tmp_path / "other").load())
    assert "certificate" in await pair.recover(address_of(peer), tls=HttpCertificate(tmp_path / "own").load())


async def test_member_without_tls_prevents_the_recovery_if_it_cannot_be_asked(pair, tmp_path):
    peer = await pair.serve(pair.peer)
    assert "TLS" in await pair.recover(address_of(peer), tls=HttpCertificate(tmp_path / "own").load())


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("fault", ["closed port", "unknown address", "proxy error", "another member"])
async def test_member_without_a_status_counts_as_down_unless_it_is_connected(pair, fault, is_connected):
    pair.peer.set_status(member=ME)
    api = await pair.serve(pair.peer)
    address = address_of(api)
    if fault == "closed port":
        await api.close()
    async with ScriptedServer(json_reply(503, {})) as proxy:
        address = {"unknown address": None, "proxy error": address_of(proxy)}.get(fault, address)
        assert bool(await pair.recover(address, is_connected=is_connected)) == is_connected
