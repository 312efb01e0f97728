"""The client, the commands, the proxy and the wrapper keep the token to themselves if the agent would refuse it."""

import asyncio
import json
from contextlib import closing

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.client import Client, RequestRejected
from raftq_k8s.client.http import BearerToken, HttpTransport
from raftq_k8s.proxy.leader_watch import LeaderWatch
from raftq_k8s.util.agent_address import PLACEHOLDER, TLS_PATH
from raftq_k8s.wrapper import command
from raftq_k8s.wrapper.agents import AgentsClient, ElectionRequestRefused
from raftq_k8s.wrapper.election_client import ElectionRequest
from raftq_k8s.wrapper.sidecar_client import ApplicationClient, LocalAgentUnavailable
from tests.support.api.remote_agent import ACCOUNT_TOKEN, TOKEN, remote_agent
from tests.support.api.scripted_server import Reply, ScriptedServer, json_reply, problem

QUESTION = TLS_PATH, PLACEHOLDER["Authorization"]


async def first_change(client):
    await anext(client.watch())


async def download(client):
    async with client.snapshot(consistency="local"):
        pass


CALLS = [lambda client: client.get("key"), lambda client: client.put("key", 1), first_change, download]


@pytest.mark.parametrize("call", CALLS, ids=["get", "put", "watch", "snapshot"])
@pytest.mark.parametrize("only", [None, True])
async def test_client_fails_without_sending_the_token(tmp_path, only, call):
    async with remote_agent(tmp_path, only=only) as agent:
        with pytest.raises(RequestRejected) as raised:
            await call(Client(agent.url, token=TOKEN))
        assert raised.value.problem.kind == "tls-required"
        assert agent.plain_headers == [QUESTION]


@pytest.mark.parametrize("options", [{"only": False}, {"has_tls": False}], ids=str)
async def test_client_asks_once_and_then_uses_an_agent_that_accepts_plain_tokens(tmp_path, options):
    async with remote_agent(tmp_path, **options) as agent:
        client = Client(agent.url, token=tmp_path / "token")
        await client.put("key", 1)
        assert (await client.get("key")).value == 1
        assert agent.plain_headers.count(QUESTION) == 1


async def test_client_asks_again_after_the_agent_has_begun_to_refuse(tmp_path):
    async with remote_agent(tmp_path) as agent:
        agent.client_address = None
        client = Client(agent.url, token=TOKEN)
        await client.get("key")
        agent.client_address = "10.0.0.7"
        for _ in range(2):
            agent.plain_headers.clear()
            with pytest.raises(RequestRejected):
                await client.get("key")
        assert not agent.has_seen_plain_token


@pytest.mark.parametrize("status", [301, 308, 400, 502])
async def test_redirect_or_error_of_a_gateway_is_no_permission_to_send_the_token(status):
    reply = Reply(status, headers=(("Location", f"https://raftq.example.org{TLS_PATH}"),))
    async with ScriptedServer(reply, problem(403, "tls-required")) as server:
        with pytest.raises(RequestRejected):
            await Client(server.url, token=TOKEN).get("key")
        assert {each.target for each in server.received} == {TLS_PATH}


async def test_service_account_token_is_sent_without_asking(tmp_path):
    async with remote_agent(tmp_path) as agent:
        await Client(agent.url, token=ACCOUNT_TOKEN).status()
        assert QUESTION not in agent.plain_headers


@pytest.mark.parametrize("argument", ["ca_file", "ca_pem"])
async def test_address_without_a_scheme_uses_tls_if_a_ca_is_given(tmp_path, argument):
    async with remote_agent(tmp_path) as agent:
        ca = agent.certificate.ca if argument == "ca_file" else agent.certificate.ca.read_text()
        await Client(agent.address, token=TOKEN, **{argument: ca}).put("key", 1)
        assert agent.plain_headers == []


@pytest.mark.parametrize("needs_token", [False, True])
async def test_members_asks_the_leader_without_a_token_that_it_would_refuse(tmp_path, needs_token):
    reply = problem(401, "token-missing") if needs_token else json_reply(200, {"members": []})
    async with remote_agent(tmp_path) as agent, ScriptedServer(reply) as leader:
        agent.client_address = None
        agent.api.node.set_status(leader_http=leader.url.removeprefix("http://"))
        is_from_local_agent = bool(await Client(agent.url, token=TOKEN).members())
        assert is_from_local_agent == needs_token
        assert [each.headers["authorization"] for each in leader.received] == [""]


@pytest.mark.parametrize("words", ["data get", "status", "doctor", "bench puts"])
async def test_command_fails_without_sending_the_token(tmp_path, capsys, monkeypatch, words):
    monkeypatch.setattr("signal.signal", lambda *_: None)  # the command runs outside of the main thread
    async with remote_agent(tmp_path) as agent:
        arguments = [*words.split(), "--server", agent.url, "--token-file", str(tmp_path / "token")]
        assert await asyncio.to_thread(run, arguments) != 0
        assert "https://" in "".join(capsys.readouterr())
        assert set(agent.plain_headers) == {QUESTION}


async def test_doctor_in_the_agents_pod_uses_tls_because_the_other_members_would_refuse_its_token(tmp_path, capsys):
    async with remote_agent(tmp_path) as agent:
        agent.client_address = None
        await asyncio.to_thread(run, ["doctor", "--server", agent.url, "--token-file", str(tmp_path / "token")])
        assert ("/v1/cluster", "GET", 200) in agent.api.requests.counts
        assert {path for path, _ in agent.plain_headers} == {TLS_PATH}


async def test_proxy_fails_without_sending_the_token(tmp_path):
    async with remote_agent(tmp_path) as agent, HttpTransport(BearerToken(TOKEN)) as transport:
        reported = asyncio.Queue()
        watch = LeaderWatch(transport, [agent.url], reported.put_nowait, needs_confirmation=True)
        running = asyncio.create_task(watch.run(lambda _: None))
        assert "https://" in str(await reported.get())
        running.cancel()
        await asyncio.wait([running])
        assert set(agent.plain_headers) == {QUESTION}


def join(agent, token):
    headers = {"Authorization": f"Bearer {token}"}
    with closing(AgentsClient([("127.0.0.1", agent.api.port)], "jobs", lambda: headers)) as agents:
        agents.send(ElectionRequest("join", {}, 1000.0), urgent=False)
        agents.receive()


async def test_wrapper_fails_without_sending_the_token(tmp_path):
    async with remote_agent(tmp_path) as agent:
        with pytest.raises(ElectionRequestRefused, match="--ca-file"):
            await asyncio.to_thread(join, agent, TOKEN)
        with pytest.raises(LocalAgentUnavailable, match="--ca-file"):
            await asyncio.to_thread(ApplicationClient(agent.url, str(tmp_path / "token")).state, "key")
        assert agent.plain_headers == [QUESTION, QUESTION]


@pytest.mark.parametrize(("token", "only"), [(ACCOUNT_TOKEN, None), (TOKEN, False)], ids=["exempt", "accepted"])
async def test_wrapper_joins_with_a_token_that_the_agent_takes_even_while_it_drains(tmp_path, token, only):
    async with remote_agent(tmp_path, only=only) as agent:
        agent.api.begin_shutdown()  # it then closes the connection after each response
        with pytest.raises(ElectionRequestRefused) as raised:
            await asyncio.to_thread(join, agent, token)
        assert raised.value.status == 404  # this agent has no routes for singletons
        assert agent.plain_headers[-1] == ("/v1/elections/jobs/join", f"Bearer {token}")


@pytest.mark.parametrize(("options", "scheme"), [([], "http"), (["--ca-file", "ca.crt"], "https")])
def test_address_of_the_wrapper_without_a_scheme_uses_tls_if_a_ca_is_given(options, scheme):
    candidate = command._candidate_command(["--election", "jobs", "--server", "raftq.raftq", *options])
    assert json.loads(candidate[-1])["servers"] == [f"{scheme}://raftq.raftq:7480"]
    assert f"{scheme}://localhost:7480" in command._sidecar_client_command(["--server", "localhost", *options])
