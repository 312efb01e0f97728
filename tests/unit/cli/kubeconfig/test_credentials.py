import json
import ssl
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftq_k8s.cli.certs import issue_certificate, load_or_create_authority
from raftq_k8s.cli.kubeconfig.credentials import UserCredentials
from raftq_k8s.cli.kubeconfig.kubeconfig import AuthProvider, Cluster, ClusterAccess, Plugin, User, UserEntry
from raftq_k8s.kube.errors import KubeconfigUnusable
from tests.support.kube.cluster_authority import ClusterAuthority

VERSION = "client.authentication.k8s.io/v1"


async def authorization(credentials):
    return dict((await credentials.identify()).headers).get("Authorization")


def credentials_of(user, cluster=None):
    return UserCredentials(ClusterAccess(cluster or Cluster(), user, "shop"))


@pytest.fixture
def plugin(tmp_path):
    """Return a fake credential plugin that prints the given credentials and records its requests."""

    class FakePlugin:
        asked = tmp_path / "asked"

        def issue(self, **status):
            output = json.dumps({"apiVersion": VERSION, "kind": "ExecCredential", "status": status})
            script = f"#!/bin/sh\necho \"$KUBERNETES_EXEC_INFO\" >> {self.asked}\ncat <<'E'\n{output}\nE\n"
            (tmp_path / "plugin").write_text(script)
            (tmp_path / "plugin").chmod(0o700)

        def user(self, **options):
            return User(exec=Plugin(command=str(tmp_path / "plugin"), api_version=VERSION, **options))

        def requests(self):
            return [json.loads(line) for line in self.asked.read_text().splitlines()]

    return FakePlugin()


async def test_plugin_is_asked_once_while_its_credentials_are_valid(plugin):
    soon = datetime.now(UTC) + timedelta(minutes=4)
    plugin.issue(token="fresh", expirationTimestamp=soon.isoformat())
    credentials = credentials_of(plugin.user())
    assert [await authorization(credentials) for _ in range(3)] == ["Bearer fresh"] * 3
    assert len(plugin.requests()) == 1


async def test_plugin_is_asked_again_for_expired_and_rejected_credentials(plugin):
    plugin.issue(token="old", expirationTimestamp="2020-01-01T00:00:00.123456789Z")
    credentials = credentials_of(plugin.user())
    await authorization(credentials)
    plugin.issue(token="fresh")
    assert await authorization(credentials) == "Bearer fresh"
    plugin.issue(token="newest")
    credentials.reject()
    assert await authorization(credentials) == "Bearer newest"


async def test_null_of_a_plugin_means_nothing(plugin):
    plugin.issue(token="fresh", expirationTimestamp=None, clientCertificateData=None)
    assert await authorization(credentials_of(plugin.user())) == "Bearer fresh"


async def test_plugin_learns_about_the_cluster(plugin):
    plugin.issue(token="fresh")
    extension = {"name": "client.authentication.k8s.io/exec", "extension": {"audience": "x"}}
    cluster = Cluster(server="https://api", extensions=(extension,))
    await authorization(credentials_of(plugin.user(provide_cluster_info=True), cluster))
    (request,) = plugin.requests()
    assert request["spec"] == {"interactive": False, "cluster": {"server": "https://api", "config": {"audience": "x"}}}


@pytest.mark.parametrize("authority", [{"certificate_authority_data": "x"}, {"certificate_authority": "/no/ca.crt"}])
async def test_unreadable_authority_for_a_plugin_is_an_error_in_the_kubeconfig(plugin, authority):
    credentials = credentials_of(plugin.user(provide_cluster_info=True), Cluster(server="https://api", **authority))
    with pytest.raises(KubeconfigUnusable, match=r"not valid base64|/no/ca\.crt"):
        await authorization(credentials)


async def test_failing_plugin_is_named(plugin, tmp_path, snapshot):
    with pytest.raises(KubeconfigUnusable, match=r"No such file or directory.*Install it with krew"):
        await authorization(credentials_of(plugin.user(install_hint="Install it with krew")))
    plugin.issue()
    with pytest.raises(KubeconfigUnusable) as raised:
        await authorization(credentials_of(plugin.user()))
    snapshot(str(raised.value), {str(tmp_path): "TMP"})
    plugin.issue(token="fresh", expirationTimestamp="2030-01-01T00:00:00")  # invalid: no time zone
    with pytest.raises(KubeconfigUnusable, match="ExecCredential"):
        await authorization(credentials_of(plugin.user()))
    with pytest.raises(KubeconfigUnusable, match=r"false.*\b1\b"):
        await authorization(credentials_of(User(exec=Plugin(command="false", api_version=VERSION))))


async def test_replaced_token_file_is_read_again(tmp_path):
    file = tmp_path / "token"
    credentials = credentials_of(User(token_file=str(file)))
    for token in ("first", "second"):
        file.write_text(f"{token}\n")
        assert await authorization(credentials) == f"Bearer {token}"


async def test_password_and_impersonation_are_sent():
    user = User(username="me", password="p", impersonate="jane", impersonate_groups=("a", "b"))
    headers = (await credentials_of(user).identify()).headers
    assert headers == [
        ("Impersonate-Group", "a"),
        ("Impersonate-Group", "b"),
        ("Impersonate-User", "jane"),
        ("Authorization", "Basic bWU6cA=="),
    ]


async def test_line_break_in_a_token_is_explained(snapshot):
    with pytest.raises(KubeconfigUnusable) as raised:
        await authorization(credentials_of(User(token="geheim\n")))
    snapshot(str(raised.value))
    assert "geheim" not in str(raised.value)


async def test_legacy_provider_is_asked_once_while_its_token_is_valid(tmp_path):
    issued = json.dumps({"credential": {"access_token": "of-gcloud", "token_expiry": "2099-01-01T00:00:00Z"}})
    command = tmp_path / "gcloud"
    command.write_text(f"#!/bin/sh\necho '{issued}'\nrm {command}\n")
    command.chmod(0o700)
    user = User(auth_provider=AuthProvider("gcp", {"cmd-path": str(command)}))
    credentials = UserCredentials(ClusterAccess(Cluster(), user, "shop", UserEntry("me", tmp_path / "config")))
    assert [await authorization(credentials) for _ in range(2)] == ["Bearer of-gcloud"] * 2


async def test_verification_can_be_switched_off():
    tls = (await credentials_of(User(), Cluster(insecure_skip_tls_verify=True)).identify()).tls
    assert (tls.verify_mode, tls.check_hostname) == (ssl.CERT_NONE, False)


async def test_unusable_certificates_are_explained():
    with pytest.raises(KubeconfigUnusable, match=r"/nonexistent.*No such file or directory"):
        await credentials_of(User(), Cluster(certificate_authority="/nonexistent")).identify()
    with pytest.raises(KubeconfigUnusable) as raised:
        await credentials_of(User(client_certificate_data=b64encode(b"none").decode())).identify()
    assert isinstance(raised.value.__cause__, ssl.SSLError)


async def test_key_is_read_from_a_closed_and_private_file(tmp_path, monkeypatch):
    """On Windows, OpenSSL cannot read a temporary file that is still open."""
    issue_certificate(load_or_create_authority(tmp_path), tmp_path / "me", ["me"], 1)
    load, loaded = ssl.SSLContext.load_cert_chain, []

    def load_as_on_windows(context, file, **options):
        assert Path(file).resolve() not in {each.resolve() for each in Path("/proc/self/fd").glob("*") if each.exists()}
        assert Path(file).parent.stat().st_mode & 0o077 == 0
        load(context, file, **options)
        loaded.append(Path(file))

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load_as_on_windows)
    user = User(client_certificate=str(tmp_path / "me" / "tls.crt"), client_key=str(tmp_path / "me" / "tls.key"))
    await credentials_of(user).identify()
    assert [each.exists() for each in loaded] == [False]


async def test_encrypted_key_is_an_error_and_no_question(tmp_path):
    authority, password = ClusterAuthority(), serialization.BestAvailableEncryption(b"secret")
    key = ec.generate_private_key(ec.SECP256R1())
    encrypted = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, password)
    data = {"client_certificate_data": authority.pem, "client_key_data": encrypted}
    with pytest.raises(KubeconfigUnusable) as raised:
        await credentials_of(User(**{name: b64encode(pem).decode() for name, pem in data.items()})).identify()
    assert isinstance(raised.value.__cause__, ssl.SSLError)


async def test_invalid_certificate_is_explained_although_openssl_gives_no_reason(snapshot):
    with pytest.raises(KubeconfigUnusable) as raised:
        await credentials_of(User(client_certificate_data=b64encode(b"not PEM").decode())).identify()
    snapshot(str(raised.value))
