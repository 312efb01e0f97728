"""All parts of raftq accept the same certificates. `deploy/test_hardening.py` gives the same table to `helm test`."""

import re
import socket
import ssl
from contextlib import nullcontext

import pytest

from raftq_k8s.api.tls import HttpTls
from raftq_k8s.cli.optional.adopt.registry.client import RegistryClient, RegistryError
from raftq_k8s.cli.optional.adopt.registry.reference import Repository
from raftq_k8s.client.tls import ServerTrust
from raftq_k8s.features.application.hooks import HookFailed, RoleNotice
from raftq_k8s.features.application.webhook import Webhook
from raftq_k8s.kube.api_certificate import create_context
from raftq_k8s.transport.authentication import PeerTls, ServiceZone
from raftq_k8s.util.tls_context import create_tls_context, system_tls_context
from raftq_k8s.util.tls_files import handshake_in_memory
from raftq_k8s.wrapper.agent_tls import AgentTls, TlsFailed
from tests.support.certificate_shapes import (
    ACCEPTED,
    NAME,
    ROOT,
    SHAPES,
    Issued,
    leaf,
    presenting,
    serving,
    write_secret,
)
from tests.support.paths import REPOSITORY


@pytest.fixture(params=[pytest.param(each, marks=pytest.mark.slow) for each in SHAPES])
def shape(request):
    return request.param


@pytest.fixture
def files(shape, tmp_path):
    return write_secret(tmp_path, *SHAPES[shape])


@pytest.fixture
def own_files(shape, tmp_path):
    """Return the files of an agent that trusts the CA of `shape`, and can start because its certificate has another."""
    authority = Issued("own")
    return write_secret(tmp_path / "own", [leaf(authority)], [authority, *SHAPES[shape][1]])


@pytest.fixture
def trust_in_system(monkeypatch):
    system_tls_context.cache_clear()
    yield lambda files: monkeypatch.setenv("SSL_CERT_FILE", str(files.ca))
    system_tls_context.cache_clear()


def verdict(shape, error=ssl.SSLCertVerificationError, match=None):
    return nullcontext() if shape in ACCEPTED else pytest.raises(error, match=match)


CLIENTS = {
    "client and CLI": lambda files: ServerTrust(ca_file=files.ca).context(),
    "Kubernetes API": lambda files: create_context(files.ca),
    "agent to agent": lambda files: HttpTls(*files, own_host=NAME).client_context(),
}


@pytest.mark.parametrize("client", CLIENTS)
def test_client_with_a_ca_file_follows_the_table(client, shape, files, own_files):
    context = CLIENTS[client](own_files)
    with verdict(shape):
        assert handshake_in_memory(presenting(files), context, NAME)[1].getpeercert()


def test_client_with_the_systems_cas_follows_the_table(shape, files, trust_in_system):
    trust_in_system(files)
    with verdict(shape):
        assert handshake_in_memory(presenting(files), ServerTrust().context(), NAME)[1].getpeercert()


@pytest.mark.parametrize("side", ["dialer", "listener"])
def test_member_follows_the_table(side, shape, files, own_files):
    member = PeerTls(own_files, NAME, ServiceZone())
    with nullcontext() if shape == "wrong name" else verdict(shape):  # members check the name after the handshake
        if side == "dialer":
            _, connection = handshake_in_memory(presenting(files), member.client_context())
        else:
            listener = member.server_context()
            connection, _ = handshake_in_memory(listener, presenting(files, ssl.PROTOCOL_TLS_CLIENT))
        assert member.is_certificate_of(connection.getpeercert(), NAME) == (shape in ACCEPTED)


def test_wrapper_follows_the_table(shape, files):
    with (
        serving(files) as port,
        socket.create_connection(("127.0.0.1", port)) as plain,
        verdict(shape, TlsFailed, "server's certificate"),
        AgentTls(str(files.ca)).secure(plain, NAME) as connection,
    ):
        assert connection.getpeercert()


async def test_registry_client_follows_the_table(shape, files, trust_in_system):
    trust_in_system(files)
    with serving(files) as port, verdict(shape, RegistryError, "SSL_CERT_FILE"):
        async with RegistryClient(Repository(f"{NAME}:{port}", "jobs"), logins=None) as registry:
            assert await registry.get_manifest("1")


async def test_webhook_follows_the_table(shape, files, trust_in_system):
    trust_in_system(files)
    with serving(files) as port, verdict(shape, HookFailed, "CERTIFICATE_VERIFY_FAILED"):
        webhook = Webhook(f"https://{NAME}:{port}", {"follower": 60.0})
        await webhook.stop(RoleNotice("follower", 1, NAME, None, None))


@pytest.mark.parametrize("client", CLIENTS)
def test_ca_file_replaces_the_systems_cas(client, tmp_path, trust_in_system):
    public = Issued("public")
    server = write_secret(tmp_path / "server", [leaf(public)], [public])
    trust_in_system(server)
    context = CLIENTS[client](write_secret(tmp_path, [leaf(ROOT)], [ROOT]))
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake_in_memory(presenting(server), context, NAME)


@pytest.mark.parametrize("position", [0, 1])
def test_bundle_that_was_joined_without_a_final_newline_is_trusted(position, tmp_path):
    authorities = [ROOT, Issued("next")]
    files = write_secret(tmp_path, [leaf(authorities[position])], authorities)
    files.ca.write_text(files.ca.read_text().replace("-----\n-----", "----------"))
    for client in ("client and CLI", "agent to agent"):
        assert handshake_in_memory(presenting(files), CLIENTS[client](files), NAME)[1].getpeercert()
    with (
        serving(files) as port,
        socket.create_connection(("127.0.0.1", port)) as plain,
        AgentTls(str(files.ca)).secure(plain, NAME) as connection,
    ):
        assert connection.getpeercert()


@pytest.mark.parametrize("server_side", [False, True])
def test_context_requires_tls_1_2(server_side):
    assert create_tls_context(server_side=server_side).minimum_version >= ssl.TLSVersion.TLSv1_2


def test_only_one_function_creates_tls_contexts():
    creation = re.compile(r"SSLContext\(|create_default_context\(|ssl\._create_|VERIFY_X509_|from ssl import")
    creators = [path.name for path in (REPOSITORY / "src").rglob("*.py") if creation.search(path.read_text())]
    assert creators == ["tls_context.py"], "use create_tls_context, so that all parts accept the same certificates"
