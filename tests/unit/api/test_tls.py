"""The certificate files of the HTTP API, `GET /v1/tls`, and the setting `http_tls_only`."""

import codecs
import ssl
import time
from ipaddress import ip_address

import pytest
from aiohttp import ClientSession
from cryptography.x509 import DNSName, IPAddress

from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.api.tls import HttpTls
from raftq_k8s.node.status import RaftRole
from raftq_k8s.util.reloading_file import UnusableFile
from raftq_k8s.util.tls_files import handshake_in_memory
from tests.support.agents.http_tls import SERVER_NAME, HttpCertificate
from tests.support.certificate_shapes import ROOT, Issued, write_secret

DAY_S = 86_400


@pytest.fixture
def certificate(tmp_path):
    return HttpCertificate(tmp_path / "tls")


@pytest.fixture
def only():
    return None


@pytest.fixture
async def api(raftq, certificate, only):
    api = HttpApi(raftq, "127.0.0.1", 0, parts=AgentParts(http_tls=certificate.load(only=only)))
    await api.start()
    yield api
    await api.close()


def served(tls, context):
    """Return the serial number of the certificate that a new connection gets."""
    return handshake_in_memory(tls.server_context(), context, SERVER_NAME)[1].getpeercert()["serialNumber"]


def errors(caplog):
    return [record for record in caplog.records if record.levelname == "ERROR"]


def truncate(path):
    path.write_bytes(path.read_bytes()[:300])


def other(certificate):
    return HttpCertificate(certificate.folder / "other")


FAULTS = {
    "half-written": lambda files: truncate(files.certificate),
    "key of another certificate": lambda files: files.key.write_bytes(other(files).key.read_bytes()),
    "missing key": lambda files: files.key.unlink(),
    "other name": lambda files: files.renew(["elsewhere"]),
    "other authority": lambda files: files.ca.write_bytes(other(files).ca.read_bytes()),
    "empty authority": lambda files: files.ca.write_bytes(b""),
    "half-written bundle": lambda files: files.ca.write_bytes(files.ca.read_bytes() + files.ca.read_bytes()[:300]),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_unusable_files_are_rejected_at_startup_with_their_path(certificate, fault):
    FAULTS[fault](certificate)
    with pytest.raises(UnusableFile, match=str(certificate.folder)):
        certificate.load()


@pytest.mark.parametrize("fault", FAULTS)
def test_unusable_files_leave_the_previous_certificate_in_use_until_they_are_repaired(certificate, caplog, fault):
    tls, context = certificate.load(), certificate.client_context()
    first = served(tls, context)
    FAULTS[fault](certificate)
    assert served(tls, context) == served(tls, context) == first
    assert len(errors(caplog)) == 1
    certificate.renew()
    assert served(tls, context) != first


def test_expired_certificate_does_not_replace_a_valid_one(certificate):
    tls = certificate.load(clock=lambda: time.time() + 2 * DAY_S)
    first = tls.expiry.expires_at
    certificate.renew(days=1)
    assert tls.expiry.expires_at == first


def test_certificate_that_is_not_valid_yet_is_used_once_it_is_valid(certificate):
    now = time.time()
    tls = certificate.load(clock=lambda: now)
    first = tls.expiry.expires_at
    certificate.renew(days=60)
    now -= 2 * DAY_S
    assert tls.expiry.expires_at == first
    now += 2 * DAY_S + 60
    assert tls.expiry.expires_at > first


def test_certificate_that_is_not_valid_yet_lets_the_agent_start_with_an_error(certificate, caplog):
    certificate.load(clock=lambda: time.time() - 2 * DAY_S)
    assert len(errors(caplog)) == 1


def test_expired_certificate_lets_the_agent_start_but_fails_verification(certificate):
    certificate.renew(days=-1 / DAY_S)
    tls = certificate.load()
    assert tls.expiry.state(time.time()) == "expired"
    with pytest.raises(ssl.SSLCertVerificationError):
        served(tls, tls.client_context())


@pytest.mark.parametrize(
    ("names", "own_host", "is_reported"),
    [
        ([], SERVER_NAME, True),
        ([IPAddress(ip_address("127.0.0.1"))], SERVER_NAME, True),
        ([IPAddress(ip_address("127.0.0.1"))], "127.0.0.1", False),
        ([DNSName(SERVER_NAME)], SERVER_NAME, False),
    ],
    ids=["no subjectAltName", "only an address", "reached by its address", "DNS name"],
)
def test_certificate_with_its_name_only_in_the_subject_is_used_and_reported_once_for_each_load(
    tmp_path, caplog, names, own_host, is_reported
):
    def issue():
        return write_secret(tmp_path, [Issued(SERVER_NAME, ROOT, names=names, may_sign=False, is_ca=False)], [ROOT])

    tls = HttpTls(*issue(), own_host=own_host)
    assert [tls.report().common_name_only for _ in range(2)] == [is_reported] * 2
    assert [each.levelname for each in caplog.records] == ["WARNING"] * is_reported
    issue()
    tls.server_context()
    assert [each.levelname for each in caplog.records].count("WARNING") == 2 * is_reported


def test_files_may_have_a_byte_order_mark_and_windows_line_ends(certificate):
    pem = certificate.ca.read_text()
    for path in certificate.certificate, certificate.key, certificate.ca:
        path.write_bytes(codecs.BOM_UTF8 + path.read_bytes().replace(b"\n", b"\r\n"))
    assert certificate.load().report().ca == pem


def test_private_key_in_the_ca_file_is_not_published(certificate):
    pem = certificate.ca.read_text()
    certificate.ca.write_text(certificate.key.read_text() + pem)
    assert certificate.load().report().ca == pem


def test_without_a_ca_file_the_authorities_of_the_system_are_used(certificate, monkeypatch):
    with pytest.raises(UnusableFile, match="http_tls_ca"):
        HttpTls(certificate.certificate, certificate.key, None, own_host=SERVER_NAME)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate.ca))
    report = HttpTls(certificate.certificate, certificate.key, None, own_host=SERVER_NAME).report()
    assert (report.server_name, report.ca) == (SERVER_NAME, None)


async def test_server_uses_a_new_authority_and_certificate_without_a_restart(api, certificate):
    new = other(certificate)
    for name in "tls.crt", "tls.key", "ca.crt":
        (certificate.folder / name).write_bytes((new.folder / name).read_bytes())
    async with (
        ClientSession() as http,
        http.get(f"https://localhost:{api.port}/v1/tls", ssl=new.client_context()) as got,
    ):
        assert (await got.json())["ca"] == new.ca.read_text()


@pytest.mark.parametrize("only", [True])
async def test_tls_only_serves_nothing_but_probes_and_its_description_in_plain_http(api, http, certificate):
    served_plain = set()
    for route in api.routes:
        async with http.request(route.method, route.path, allow_redirects=False) as response:
            if response.status != 403 or (await response.json())["type"] != "urn:raftq:problem:tls-required":
                served_plain.add(route.path)
    assert served_plain == {
        *("/livez", "/startupz", "/readyz", "/is-leader", "/is-follower", "/is-application-healthy", "/v1/tls")
    }
    async with http.get("/v1/tls") as response:
        expected = {"enabled": True, "only": True, "server_name": SERVER_NAME, "ca": certificate.ca.read_text()}
        expected |= {"self_signed": False, "common_name_only": False, "accepts_plain_tokens": False}
        assert await response.json() == expected
    async with http.get(f"https://localhost:{api.port}/v1/status", ssl=certificate.client_context()) as response:
        assert response.status == 200


async def test_agent_without_a_certificate_says_so(raftq):
    api = HttpApi(raftq, "127.0.0.1", 0)
    await api.start()
    async with ClientSession() as http, http.get(f"http://127.0.0.1:{api.port}/v1/tls") as response:
        expected = {"enabled": False, "only": False, "server_name": None, "ca": None, "self_signed": False}
        assert await response.json() == expected | {"common_name_only": False, "accepts_plain_tokens": True}
    await api.close()


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_redirect_keeps_the_scheme(api, raftq, certificate, scheme):
    raftq.set_status(role=RaftRole.FOLLOWER, leader_http="raftq-1:7480")
    url = f"{scheme}://localhost:{api.port}/v1/transfer"
    async with ClientSession() as http, http.post(url, ssl=certificate.client_context(), allow_redirects=False) as got:
        assert got.headers["Location"] == f"{scheme}://raftq-1:7480/v1/transfer"
