"""Tests of what `Client.lead` accepts, and of what it sends to an agent."""

import asyncio
import base64
import copy
import json
import logging
import os
import pickle
import socket
import ssl
import sys
import threading
from contextlib import closing
from functools import partial, wraps

import pytest

from raftq_k8s.client import Client, FencingToken, TokenUnreadable
from raftq_k8s.client.http import BearerToken
from raftq_k8s.client.lead import election_link
from raftq_k8s.client.lead.election_link import ElectionLink
from raftq_k8s.client.tls import ServerTrust
from raftq_k8s.state.json_text import encode_value
from raftq_k8s.wrapper import agent_tls, pod_identity
from raftq_k8s.wrapper.agents import AgentsClient, AgentUnavailable
from raftq_k8s.wrapper.election_client import ElectionRequest
from tests.support import processes
from tests.support.agents.http_tls import SERVER_NAME, HttpCertificate
from tests.support.programs.fake_agent import FakeAgent
from tests.support.waiting import eventually, until

POD_UID = "0f8f3c1e-6d0b-4c52-9d0e-3a1f5b7c9e21"
GRANT = {"members": [], "token": 7, "previous": None, "namespace": "shop", "lease_ms": 9000, "stop": False}


@pytest.fixture(autouse=True)
def secrets(tmp_path, monkeypatch):
    """The folder that a pod mounts at /var/run/secrets/raftq."""
    monkeypatch.setattr(pod_identity, "PROJECTED_TOKEN", tmp_path / "token")
    monkeypatch.setattr(agent_tls, "MOUNTED_CA", tmp_path / "ca.crt")
    return tmp_path


@pytest.fixture
def agent():
    made = FakeAgent()
    made.body = GRANT
    yield made
    made.close()


@pytest.fixture
def tls_agent(tmp_path):
    certificate, context = HttpCertificate(tmp_path / "agent"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate, certificate.key)
    made = FakeAgent(context)
    made.body, made.ca = GRANT, certificate.ca
    yield made
    made.close()


async def work(token):
    return token


def blocking_work(token):
    return token


def joins(agent):
    return [(body, headers) for action, body, headers in agent.requests if action == "join"]


def pod_token():
    claims = json.dumps({"kubernetes.io": {"pod": {"name": "web-a", "uid": POD_UID}}})
    return f"header.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.signature"


async def first_warning(client, caplog):
    task = asyncio.create_task(client.lead("jobs", work))
    try:
        return await until(
            lambda: next((each.message for each in caplog.records if each.levelno == logging.WARNING), 0)
        )
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_candidates_in_a_pod_send_its_token_and_a_container_of_their_own(agent, secrets):
    (secrets / "token").write_text(f"\ufeff{pod_token()}\r\n")
    client = Client(agent.address, token="for-the-data")
    assert await asyncio.gather(client.lead(" jobs\n", work), client.lead("jobs", work)) == [7, 7]
    (first, headers), (second, _) = joins(agent)
    assert headers["Authorization"] == f"Bearer {pod_token()}"
    assert [each["container"].partition("/")[0] for each in (first, second)] == [POD_UID, POD_UID]
    assert first["container"] != second["container"]
    assert first["key"] != second["key"]


@pytest.mark.parametrize("token", ["secret", "three.dotted.words", "a.W10.b"])
async def test_candidate_outside_a_pod_sends_the_token_of_the_client(agent, token):
    await Client(agent.address, token=token).lead("jobs", work, lease_s=7.5)
    ((body, headers),) = joins(agent)
    assert (headers["Authorization"], body["container"], body["stops_within_ms"]) == (f"Bearer {token}", "", 7500)


@pytest.mark.parametrize(
    ("election", "function", "lease_s", "error"),
    [
        ("", work, 10, ValueError),
        ("a/b", work, 10, ValueError),
        ("jobs HTTP/1.1\r\nX: y", work, 10, ValueError),
        (work, "jobs", 10, TypeError),
        ("jobs", None, 10, TypeError),
        ("jobs", blocking_work, 10, TypeError),
        ("jobs", partial(blocking_work), 10, TypeError),
        *(("jobs", work, lease_s, ValueError) for lease_s in (4.9, 61, float("nan"), "10", None)),
    ],
)
async def test_invalid_argument_is_refused_before_any_request(agent, election, function, lease_s, error):
    with pytest.raises(error):
        await Client(agent.address).lead(election, function, lease_s=lease_s)
    assert agent.requests == []


@pytest.mark.parametrize("function", [lambda token: work(token), partial(work), wraps(work)(lambda token: work(token))])
async def test_function_that_returns_a_coroutine_is_accepted(agent, function):
    assert await Client(agent.address).lead("jobs", function) == 7


async def test_overrun_is_logged_while_the_event_loop_is_still_blocked(agent, caplog):
    def errors():
        return [each for each in caplog.records if each.levelno == logging.ERROR]

    async def blocks(token):
        eventually(errors, "the overrun to be logged")

    agent.body = {**GRANT, "lease_ms": 2000}
    await Client(agent.address).lead("jobs", blocks, lease_s=5)
    assert len(errors()) == 1


async def test_coroutine_instead_of_its_function_is_refused(agent):
    with pytest.raises(TypeError, match="pass `work` instead"):
        await Client(agent.address).lead("jobs", work(1))


async def test_missing_token_file_is_refused(agent, tmp_path):
    with pytest.raises(TokenUnreadable):
        await Client(agent.address, token=tmp_path / "missing").lead("jobs", work)


async def test_refusal_names_the_argument_of_the_client_and_no_flag(agent, caplog):
    agent.status, agent.body = 401, {"type": "urn:raftq:problem:token-missing", "detail": "no token"}
    message = await first_warning(Client(agent.address), caplog)
    assert "`token`" in message
    assert "--" not in message


@pytest.mark.parametrize("source", ["ca_file", "ca_pem", "mounted"])
async def test_election_uses_the_tls_settings_of_the_client(tls_agent, secrets, source):
    options = {"ca_file": {"ca_file": tls_agent.ca}, "ca_pem": {"ca_pem": tls_agent.ca.read_text()}, "mounted": {}}
    (secrets / "ca.crt").write_text(tls_agent.ca.read_text() if source == "mounted" else "not used")
    client = Client(f"https://{tls_agent.address}", server_name=SERVER_NAME, **options[source])
    assert await client.lead("jobs", work) == 7


async def test_agent_with_another_name_gets_no_request(tls_agent, caplog):
    message = await first_warning(Client(f"https://{tls_agent.address}", ca_file=tls_agent.ca), caplog)
    assert ("not valid for the name 127.0.0.1" in message, tls_agent.requests) == (True, [])


async def test_cancelled_standby_closes_its_connection_and_leaves_no_thread(agent):
    released = threading.Event()
    agent.answer = lambda action, body: (released.wait(60), (200, GRANT))[1]
    task = asyncio.create_task(Client(agent.address).lead("idle", work))
    await until(lambda: agent.requests)
    task.cancel()
    await asyncio.wait([task])
    try:
        assert await asyncio.to_thread(agent.connections[0].recv, 1) == b""
        await until(lambda: all(each.name != "raftq election idle" for each in threading.enumerate()))
    finally:
        released.set()


async def test_silent_agent_is_given_up_and_an_abandoned_request_ends_its_connection(agent):
    released = threading.Event()
    agent.answer = lambda action, body: (released.wait(60), (200, GRANT))[1]
    with closing(ElectionLink([f"http://{agent.address}"], "jobs", dict, ServerTrust(), 1000.0)) as link:
        try:
            result = await link.send(ElectionRequest("join", {}, timeout_ms=10.0), urgent=False)
            assert (type(result.answer), result.ends_round) == (AgentUnavailable, True)
            exchange = link.send(ElectionRequest("renew", {}, timeout_ms=1e6), urgent=True)
            await until(lambda: len(agent.requests) == 2)
            link.abandon()
            assert await asyncio.wait_for(exchange, 30) is None
            assert await asyncio.to_thread(agent.connections[1].recv, 1) == b""
        finally:
            released.set()


async def test_urgent_request_does_not_wait_for_dns(agent):
    with closing(ElectionLink([f"http://localhost:{agent.port}"], "jobs", dict, ServerTrust(), 1000.0)) as link:
        assert "DNS" in str((await link.send(ElectionRequest("join", {}, 30_000.0), urgent=True)).answer)
        assert (await link.send(ElectionRequest("join", {}, 30_000.0), urgent=False)).answer == GRANT


async def test_unexpected_error_in_the_thread_reaches_the_caller(agent):
    link = ElectionLink([f"http://{agent.address}"], "jobs", lambda: {}[0], ServerTrust(), 1000.0)
    with closing(link), pytest.raises(KeyError):
        await link.send(ElectionRequest("join", {}, 30_000.0), urgent=False)


def test_token_stays_in_use_after_its_file_has_disappeared(tmp_path):
    (file := tmp_path / "api-token").write_text("secret")
    credentials = election_link.Credentials(BearerToken(file))
    assert credentials.headers() == {"Authorization": "Bearer secret"}
    file.unlink()
    assert credentials.headers() == {"Authorization": "Bearer secret"}


async def test_missing_ca_file_is_retried(agent, tmp_path, caplog):
    client = Client(f"https://{agent.address}", ca_file=tmp_path / "late.crt")
    assert "late.crt" in await first_warning(client, caplog)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems allow fewer open files")
async def test_election_works_in_a_process_with_many_open_files(agent):
    follower = FakeAgent()
    follower.status = 503
    follower.body = {"type": "urn:raftq:problem:not-leader", "members": [agent.address, follower.address]}
    declines = iter([follower.body] * 3)  # the connections to the members are kept, and checked before their reuse
    agent.answer = lambda action, body: (503, refusal) if (refusal := next(declines, None)) else (200, GRANT)
    resource = pytest.importorskip("resource")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1024)]
    try:
        assert await Client(follower.address).lead("jobs", work) == 7
    finally:
        follower.close()
        for each in files:
            os.close(each)


def test_token_can_be_stored_like_an_integer():
    token = FencingToken(2**60, lambda: False)
    assert (f"{token} {token!r}", json.dumps(token)) == (f"{2**60} {2**60}", f"{2**60}")
    assert json.loads(encode_value({"token": token, "other": None})) == {"token": 2**60, "other": None}
    assert [(type(each), each) for each in (copy.deepcopy(token), pickle.loads(pickle.dumps(token)))] == [
        (int, token)
    ] * 2
    assert (token.is_valid, FencingToken(1).is_valid) == (False, True)
    with pytest.raises(TypeError, match="object"):
        encode_value(object())


def test_client_imports_nothing_that_only_agents_need():
    heavy = {"kopf", "uvloop", "kubernetes", "jwt", "cryptography", "prometheus_client", "sqlite3", "typer", "rich"}
    code = "import sys; from raftq_k8s.client import Client, FencingToken; print(*sys.modules)"
    assert (
        heavy
        & set(processes.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split())
        == set()
    )


async def test_cancelled_standby_has_disconnected_when_lead_ends(agent, monkeypatch):
    monkeypatch.setattr(election_link, "_DISCONNECT_S", None)
    loop, finished, dropped, drop = asyncio.get_running_loop(), threading.Event(), [], AgentsClient.drop

    def drop_late(self):
        if agent.requests and not dropped:
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01), loop).result()
            dropped.append(standby.done())
        drop(self)

    def hold_request(action, body):
        finished.wait()
        return 503, {}

    monkeypatch.setattr(AgentsClient, "drop", drop_late)
    agent.answer = hold_request
    standby = asyncio.create_task(Client(agent.address).lead("jobs", work))
    await until(lambda: agent.requests)

    standby.cancel()
    await asyncio.wait([standby])

    finished.set()
    assert dropped == [False]


@pytest.mark.parametrize(
    ("server", "port"), [("http://127.0.0.1", 80), ("https://127.0.0.1", 443), ("127.0.0.1", 7480)]
)
async def test_lead_dials_the_same_port_as_other_calls(monkeypatch, server, port):
    dialled = []

    def refuse(_, address):
        dialled.append(address[1])
        raise ConnectionRefusedError

    monkeypatch.setattr(socket.socket, "connect", refuse)
    async with Client(server) as client:
        for call in client.get("key"), client.lead("jobs", asyncio.sleep):
            dialled.clear()
            task = asyncio.ensure_future(call)
            await until(lambda: dialled, "a connection attempt")
            task.cancel()
            await asyncio.wait([task])
            assert set(dialled) == {port}
