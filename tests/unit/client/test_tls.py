"""The client verifies certificates, also at the addresses that it learns, and never falls back to plain HTTP."""

import codecs
import ssl
from types import SimpleNamespace

import pytest

from raftq_k8s.client import Client, RequestRejected, Unauthorized, Unreachable
from raftq_k8s.client.http import Endpoints, HttpRequest, HttpTransport
from raftq_k8s.client.tls import ServerTrust
from tests.support.agents.http_tls import HttpCertificate
from tests.support.api.scripted_server import ScriptedServer, json_reply, problem

STATUS = HttpRequest("GET", "/v1/status")
NO_ELECTIONS = json_reply(200, {"elections": []})


@pytest.fixture
def certificate(tmp_path):
    return HttpCertificate(tmp_path / "tls")


def serving(certificate, *script):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate, certificate.key)
    return ScriptedServer(*script, tls=context)


def by_name(server):
    return f"https://localhost:{server.port}"


async def test_redirect_to_an_address_is_verified_with_the_given_name(certificate):
    async with serving(certificate, NO_ELECTIONS) as leader:
        redirect = json_reply(307, {}, Location=f"{leader.url}/v1/elections")
        async with (
            serving(certificate, redirect) as follower,
            Client(by_name(follower), ca_file=certificate.ca) as client,
        ):
            assert (await client.elections(service_account_token="a.b.c\n")).elections == ()
    assert follower.requests == ["GET /v1/elections"]  # a service account token may not read the status
    assert leader.received[0].headers["raftq-service-account-token"] == "a.b.c"


async def test_address_with_a_certificate_for_another_name_gets_no_request(certificate):
    given = serving(certificate, NO_ELECTIONS)
    certificate.renew(["other-release"])
    other = serving(certificate, NO_ELECTIONS)
    async with given, other, Client(by_name(given), ca_file=certificate.ca) as client:
        with pytest.raises(Unreachable, match="name localhost") as raised:
            await client.send_once(STATUS, f"127.0.0.1:{other.port}")
    assert raised.value.tls_failed
    assert other.received == []


async def test_learned_address_without_tls_does_not_get_the_token(certificate):
    async with (
        ScriptedServer(NO_ELECTIONS) as plain,
        Client(plain.url.replace("http", "https"), token="secret", ca_file=certificate.ca, timeout_s=0.2) as client,
    ):
        with pytest.raises(Unreachable):
            await client.status(f"127.0.0.1:{plain.port}")
    assert plain.received == []


@pytest.mark.parametrize(
    ("names", "days", "is_trusted", "named"),
    [
        (["localhost"], 1, False, "--ca-file"),
        (["raftq"], 1, True, "name localhost"),
        (["localhost"], -0.001, True, "expired"),
    ],
    ids=["unknown CA", "wrong name", "expired"],
)
async def test_rejected_certificate_is_explained(certificate, tmp_path, names, days, is_trusted, named):
    certificate.renew(names, days)
    ca = certificate.ca if is_trusted else HttpCertificate(tmp_path / "other").ca
    async with serving(certificate, NO_ELECTIONS) as server, Client(by_name(server), ca_file=ca) as client:
        with pytest.raises(Unreachable, match=named) as raised:
            await client.send_once(STATUS, by_name(server))
    assert (raised.value.tls_failed, raised.value.is_temporary) == (True, False)
    assert server.received == []


async def test_demand_for_tls_is_not_reported_as_a_problem_with_the_token():
    async with ScriptedServer(problem(403, "tls-required")) as server, Client(server.url) as client:
        with pytest.raises(RequestRejected) as raised:
            await client.get("colour")
    assert not isinstance(raised.value, Unauthorized)


def test_each_given_server_is_verified_with_its_own_name():
    trust = ServerTrust(["https://a:7480", "https://b:7480"])
    assert [trust.name_of(f"https://{host}:7480") for host in ("a", "b", "10.0.0.1")] == ["a", "b", "a"]


@pytest.mark.parametrize(
    "encode",
    [lambda text: codecs.BOM_UTF8 + text.encode(), lambda text: text.encode("utf-16")],
    ids=["UTF-8", "UTF-16"],
)
def test_ca_file_may_come_from_any_editor(certificate, encode):
    text = "# Zertifikat für raftq\n" + certificate.ca.read_text()
    certificate.ca.write_bytes(encode(text.replace("\n", " \r\n")))
    assert len(ServerTrust(ca_file=certificate.ca).context().get_ca_certs()) == 1


@pytest.mark.parametrize("content", ["", "\n", "no certificate"])
def test_unusable_ca_file_is_not_replaced_by_the_cas_of_the_system(tmp_path, content):
    (tmp_path / "ca.crt").write_text(content)
    with pytest.raises(ValueError, match=str(tmp_path)):
        Client("https://localhost", ca_file=tmp_path / "ca.crt")


def test_missing_ca_file_is_not_replaced_by_the_cas_of_the_system(tmp_path):
    trust = ServerTrust(ca_file=tmp_path / "ca.crt")
    with pytest.raises(Unreachable, match=str(tmp_path)) as raised:
        trust.context()
    assert (raised.value.tls_failed, raised.value.is_temporary) == (True, True)


def test_changed_ca_file_is_reloaded(certificate, tmp_path, monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.tls._CHECK_INTERVAL_S", 0.0)
    trust = ServerTrust(ca_file=certificate.ca)
    certificate.ca.write_text(certificate.ca.read_text() + HttpCertificate(tmp_path / "next").ca.read_text())
    assert len(trust.context().get_ca_certs()) == 2


@pytest.fixture
def dialled(monkeypatch):
    """Return the list of servers to which clients have tried to send a request."""
    servers, respond = [], HttpTransport._response

    def record(self, server, *rest):
        servers.append(server)
        return respond(self, server, *rest)

    monkeypatch.setattr(HttpTransport, "_response", record)
    return servers


@pytest.mark.parametrize("call", [Client.elections, lambda client: anext(client.watch())], ids=["request", "watch"])
async def test_call_is_not_retried_once_every_certificate_was_rejected(certificate, tmp_path, dialled, call):
    async with serving(certificate, NO_ELECTIONS) as first, serving(certificate, NO_ELECTIONS) as second:
        servers = [by_name(first), by_name(second)]
        async with Client(servers, ca_file=HttpCertificate(tmp_path / "other").ca, timeout_s=5) as client:
            with pytest.raises(Unreachable) as raised:
                await call(client)
    assert (raised.value.tls_failed, dialled) == (True, servers)


async def test_call_is_retried_while_one_server_is_trusted(certificate):
    trusted = serving(certificate, problem(503, "no-leader"), NO_ELECTIONS)
    certificate.renew(["other-release"])
    other = serving(certificate, NO_ELECTIONS)
    async with trusted, other, Client([by_name(other), by_name(trusted)], ca_file=certificate.ca) as client:
        assert (await client.elections()).elections == ()


async def test_leader_behind_a_proxy_is_dialled_only_once(certificate, dialled, monkeypatch):
    async def status(self):
        return SimpleNamespace(leader_http=f"127.0.0.1:{leader.port}")

    monkeypatch.setattr(Client, "status", status)
    async with (
        ScriptedServer(NO_ELECTIONS) as leader,
        serving(certificate, json_reply(200, {"members": []})) as proxy,
        Client(by_name(proxy), ca_file=certificate.ca, timeout_s=2) as client,
    ):
        assert [await client.members(), await client.members()] == [(), ()]
        assert dialled == [f"https://127.0.0.1:{leader.port}", by_name(proxy), by_name(proxy)]


@pytest.mark.parametrize(("leader", "now", "chosen"), [("a", 59, "proxy"), ("a", 60, "a"), ("b", 1, "b")])
def test_only_the_unreachable_leader_is_avoided_and_only_for_a_minute(leader, now, chosen):
    endpoints = Endpoints("https://proxy")
    endpoints.suggest_leader("https://a", 0)
    endpoints.report_unreachable("https://a", 0)
    endpoints.report_failure("https://a")
    endpoints.suggest_leader(f"https://{leader}", now)
    assert endpoints.next(only_leader=True) == f"https://{chosen}"
