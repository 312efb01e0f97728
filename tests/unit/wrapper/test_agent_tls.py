"""Tests of `raftq run` with an `https` server."""

import select
import socket
import ssl
import sys
import threading

import pytest

from raftq_k8s.wrapper import agent_tls
from raftq_k8s.wrapper.agent_connection import load_tls
from raftq_k8s.wrapper.agents import AgentsClient, AgentUnavailable, ElectionRequestRefused
from raftq_k8s.wrapper.election_client import ElectionRequest
from raftq_k8s.wrapper.sidecar_client import ApplicationClient, LocalAgentUnavailable
from tests.support import processes
from tests.support.kube.closed_port import closed_port
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.programs.fake_agent import FakeAgent

JOIN = ElectionRequest("join", {}, 1000.0)
SERVICE = "127.0.0.1"
"""The name in the certificates."""


@pytest.fixture
def ca_file(tmp_path):
    return tmp_path / "ca.crt"


@pytest.fixture
def serve(tmp_path, ca_file):
    """Provide a function that starts an agent. Its certificate is from the CA in `ca_file`, unless another is given."""
    started, trusted = [], ClusterAuthority()
    trusted.replace(ca_file)

    def start(authority=trusted, **certificate):
        context = None
        if authority is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            authority.issue(context, tmp_path, **certificate)
        started.append(agent := FakeAgent(context))
        agent.body = {"members": [], "port": agent.port}
        return agent

    yield start
    for each in started:
        each.close()


def client(port, ca_file, connect_ms=30_000.0):
    return AgentsClient([(SERVICE, port)], "jobs", dict, connect_ms=connect_ms, tls=load_tls(ca_file and str(ca_file)))


def ask(agents):
    try:
        agents.send(JOIN, urgent=False)
        return agents.receive()["port"]
    finally:
        agents.drop()


def failure(agents):
    with pytest.raises(AgentUnavailable) as raised:
        ask(agents)
    return str(raised.value)


def test_advice_about_another_server_keeps_https(serve, ca_file):
    other = serve()
    other.body = {}
    assert "https://raftq.raftq" in failure(client(other.port, ca_file))


def test_advice_about_an_unknown_name_keeps_https(ca_file, monkeypatch):
    def look_up(*arguments, **options):
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    agents = AgentsClient([("raftq.invalid", 7480)], "jobs", dict, tls=load_tls(str(ca_file)))
    assert "https://SERVICE.NAMESPACE" in failure(agents)
    agents._names._searches["raftq.invalid"].join()


def test_name_of_server_is_verified_at_a_members_address(serve, ca_file):
    """The certificates are valid for the IP address in `--server`, but not for `localhost`."""
    service, member = serve(), serve()
    service.body["members"] = [f"localhost:{member.port}"]
    agents = client(service.port, ca_file)
    ask(agents)
    agents._names._known["localhost"] = ["127.0.0.1"]
    agents.timed_out()
    assert ask(agents) == member.port


@pytest.mark.parametrize("is_trusted", [True, False])
def test_round_ends_with_its_tls_failure_although_the_last_address_is_dead(serve, ca_file, is_trusted):
    service = serve() if is_trusted else serve(ClusterAuthority())
    service.status = 503
    with closed_port() as dead:
        given = [(SERVICE, service.port), (SERVICE, dead)]
        agents = AgentsClient(given, "jobs", dict, connect_ms=30_000.0, tls=load_tls(str(ca_file)))
        failure(agents)
        assert not agents.begins_round
        last = failure(agents)
    assert agents.begins_round
    assert (str(ca_file) in last, f":{dead} " in last) == (not is_trusted, is_trusted)


def test_member_without_tls_gets_no_request(serve, ca_file):
    service, member = serve(), serve(None)
    agents = client(service.port, ca_file, connect_ms=250.0)
    agents._choice.members = (("127.0.0.1", member.port),)
    agents.timed_out()
    assert member.address in failure(agents)
    assert member.requests == []


def test_session_tickets_are_not_taken_for_a_response(serve, ca_file):
    agent, may_respond = serve(), threading.Event()
    agent.answer = lambda *_: (may_respond.wait(30) and 200, {"members": [], "padding": "x" * 200_000})
    agents = client(agent.port, ca_file)
    connection = agents.send(JOIN, urgent=True)
    assert select.select([connection], [], [], 30)[0]
    assert not agents.has_response()
    may_respond.set()
    while not agents.has_response():
        assert select.select([connection], [], [], 30)[0]
    assert len(agents.receive()["padding"]) == 200_000
    agents.drop()


def test_replaced_ca_file_is_used_for_the_next_connection(serve, ca_file):
    agent = serve(authority := ClusterAuthority())
    agents = client(agent.port, ca_file)
    assert str(ca_file) in failure(agents)
    authority.replace(ca_file)
    assert ask(agents) == agent.port
    ClusterAuthority().replace(ca_file)
    assert "--ca-file" in failure(agents)


@pytest.mark.parametrize("content", [None, "", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"])
def test_unusable_ca_file_is_named_unless_an_earlier_version_is_loaded(serve, ca_file, content):
    agent = serve()
    ask(running := client(agent.port, ca_file))
    ca_file.unlink()
    if content is not None:
        ca_file.write_text(content)
    assert ask(running) == agent.port
    assert str(ca_file) in failure(client(agent.port, ca_file))


def test_ca_file_may_have_a_bom_crlf_indentation_and_comments(serve, ca_file):
    agent = serve()
    ca_file.write_bytes(("\ufeff# für raftq\n" + ca_file.read_text()).replace("\n", "\r\n  ").encode())
    assert ask(client(agent.port, f" {ca_file}\n")) == agent.port


def test_mounted_ca_is_the_default_once_it_exists(serve, ca_file, monkeypatch):
    agent = serve()
    monkeypatch.setattr(agent_tls, "MOUNTED_CA", mounted := ca_file.with_name("mounted.crt"))
    agents = client(agent.port, None)
    assert "--ca-file" in failure(agents)
    ca_file.rename(mounted)
    assert ask(agents) == agent.port


def test_wrong_name_and_expiry_have_remedies_of_their_own(serve, ca_file):
    assert "tls.extraDnsNames" in failure(client(serve(address="127.0.0.9").port, ca_file))
    assert "expired" in failure(client(serve(expired=True).port, ca_file))


def test_agent_without_tls_is_named_with_what_to_change(ca_file, serve):
    with socket.create_server(("127.0.0.1", 0)) as server:

        def respond():
            with server.accept()[0] as connection:
                connection.recv(65536)
                connection.sendall(b"HTTP/1.0 400 Bad Request\r\n\r\n")

        (responding := threading.Thread(target=respond)).start()
        assert "tls.enabled" in failure(client(server.getsockname()[1], ca_file))
        responding.join()


def test_handshake_times_out(ca_file, serve):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        agents = client(silent.getsockname()[1], ca_file, connect_ms=10.0)
        failure(agents)
        assert silent.getsockname() in agents._choice._timed_out_at


def test_plain_request_to_a_tls_only_agent_is_told_to_use_https(serve):
    agent = serve(None)
    agent.status, agent.body = 403, {"type": "urn:raftq:problem:tls-required", "detail": "any text"}
    with pytest.raises(ElectionRequestRefused, match="https://"):
        ask(AgentsClient([(SERVICE, agent.port)], "jobs", dict))
    with pytest.raises(LocalAgentUnavailable, match="https://"):
        ApplicationClient(agent.address, "").state("key")


def test_sidecar_client_verifies_its_agent(serve, ca_file):
    trusted, other = serve(), serve(ClusterAuthority())
    trusted.body = {"wanted": "stopped", "state": "stopped"}
    assert ApplicationClient(f"https://{trusted.address}", "", ca_file=str(ca_file)).state("key") == trusted.body
    with pytest.raises(LocalAgentUnavailable, match="--ca-file"):
        ApplicationClient(f"https://{other.address}", "", ca_file=str(ca_file)).state("key")
    assert other.requests == []


def test_openssl_is_not_loaded_without_https():
    code = "import sys, raftq_k8s.wrapper.candidate, raftq_k8s.wrapper.sidecar_client; print('_ssl' in sys.modules)"
    assert processes.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"
