"""OpenID Connect against a mock issuer. `test_like_kubectl.py` compares the requests with those of kubectl."""

import json
import sys
import time

import aiohttp
import pytest
import yaml

from raftq_k8s.cli.kubeconfig.credentials import UserCredentials
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions, read_kubeconfig
from raftq_k8s.kube.errors import KubeconfigUnusable
from tests.support import processes
from tests.support.api.scripted_server import ScriptedServer, json_reply
from tests.support.kube.login_servers import FRESH, id_token, login_server
from tests.support.system_resolver import add_system_name


@pytest.fixture
async def server(tmp_path):
    async with login_server(tmp_path) as server:
        yield server


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    return tmp_path / "config"


def kubeconfig(**users):
    return {
        "current-context": "y",  # kubectl would read it as a boolean if it were saved without quotes
        "contexts": [{"name": "y", "context": {"cluster": "here", "user": "admin"}}],
        "clusters": [{"name": "here", "cluster": {"server": "https://127.0.0.1"}}],
        "users": [{"name": name, "user": user} for name, user in users.items()],
    }


def as_viewer():
    return UserCredentials(read_kubeconfig(ClusterOptions(user="viewer")))


async def token_of(credentials):
    return dict((await credentials.identify()).headers)["Authorization"].removeprefix("Bearer ")


async def test_requested_user_sends_its_own_token(server, file):
    token = id_token("viewer", time.time() + 240)
    file.write_text(json.dumps(kubeconfig(admin={"token": "of-admin"}, viewer=server.oidc_user(id_token=token))))
    assert await token_of(as_viewer()) == token
    assert server.requests == []


async def test_refreshed_tokens_are_saved_only_for_the_requested_user(server, file, tmp_path, monkeypatch):
    """The user is defined in the second and the third file, and shares its definition with another user."""
    shared, real, last = server.oidc_user(), tmp_path / "real", tmp_path / "last"
    file.write_text(json.dumps(kubeconfig(admin=shared)))
    text = yaml.safe_dump(kubeconfig(twin=shared, viewer=shared)).replace(": y\n", ": 'y'\n")
    further = "---\n# kubectl reads no further\nusers: []\n"
    real.write_text("# a long comment\n" * 500 + f"---\n{text}preferences: {{colors: y}}\n{further}")
    real.chmod(0o640)
    (tmp_path / "link").symlink_to(real)
    last.write_text(json.dumps(kubeconfig(viewer=shared)))
    monkeypatch.setenv("KUBECONFIG", f"{file}:{tmp_path}/link:{last}")
    others = file.read_text(), last.read_text()

    assert await token_of(as_viewer()) == FRESH
    refreshed = server.oidc_user(id_token=FRESH, refresh_token="geheim-next")
    saved = real.read_text()
    assert saved.endswith(f"colors: y\n{further}")  # quotes would change what kubectl reads
    expected = kubeconfig(twin=shared, viewer=refreshed) | {"preferences": {"colors": "y"}}
    assert yaml.safe_load(saved.removesuffix(further)) == expected
    assert "current-context: 'y'\n" in saved
    assert real.stat().st_mode & 0o777 == 0o640
    assert (file.read_text(), last.read_text()) == others


def test_full_disk_leaves_the_kubeconfig_whole(server, file):
    """A limit on the size of files stands in for the full disk."""
    file.write_text(yaml.safe_dump(before := kubeconfig(viewer=server.oidc_user(), last=server.oidc_user())))
    script = f"""
import pathlib, resource
from raftq_k8s.cli.kubeconfig.kubeconfig import UserEntry, update_auth_provider
resource.setrlimit(resource.RLIMIT_FSIZE, ({file.stat().st_size + 10},) * 2)
update_auth_provider(UserEntry("viewer", pathlib.Path({str(file)!r})), {{"id-token": "a" * 2000}})
"""
    done = processes.run([sys.executable, "-B", "-c", script], capture_output=True, text=True)
    assert "KubeconfigUnusable" in done.stderr
    assert yaml.safe_load(file.read_text()) == before


async def test_token_that_another_command_has_refreshed_is_used(server, file):
    file.write_text(json.dumps(kubeconfig(viewer=server.oidc_user())))
    first, second = as_viewer(), as_viewer()
    assert [await token_of(each) for each in (first, first, second)] == [FRESH] * 3
    assert [each["path"] for each in server.requests].count("/issuer/token") == 1


async def test_issuer_without_a_configured_authority_must_be_trusted_by_the_system(server, file, tmp_path, monkeypatch):
    file.write_text(json.dumps(kubeconfig(viewer=server.oidc_user(idp_certificate_authority_data=None))))
    with pytest.raises(KubeconfigUnusable, match="idp-certificate-authority") as raised:
        await token_of(as_viewer())
    assert isinstance(raised.value.__cause__, aiohttp.ClientConnectorCertificateError)
    assert server.requests == []
    server.authority.replace(tmp_path / "system.crt")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.crt"))
    assert await token_of(as_viewer()) == FRESH


async def test_issuer_is_resolved_as_the_system_does(server, file, monkeypatch):
    async with ScriptedServer(json_reply(200, {"token_endpoint": f"{server.url}/issuer/token"})) as issuer:
        url = f"http://{add_system_name(monkeypatch)}:{issuer.port}"
        file.write_text(json.dumps(kubeconfig(viewer=server.oidc_user(idp_issuer_url=url))))
        assert await token_of(as_viewer()) == FRESH


async def test_token_endpoint_is_verified_too(server, file, tmp_path):
    file.write_text(json.dumps(kubeconfig(viewer=server.oidc_user())))
    async with login_server(tmp_path) as untrusted:
        server.token_endpoint = f"{untrusted.url}/issuer/token"
        with pytest.raises(KubeconfigUnusable) as raised:
            await token_of(as_viewer())
    assert isinstance(raised.value.__cause__, aiohttp.ClientConnectorCertificateError)
    assert untrusted.requests == []


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"refresh_token": "geheim-revoked"}, "400, invalid_grant"),
        ({"refresh_token": "geheim-without-id-token"}, "200"),
        ({"refresh_token": "geheim-not-json"}, "200"),
        ({"refresh_token": "geheim-redirected"}, "307"),
        ({"refresh_token": None}, "refresh-token"),
        ({"refresh_token": ["geheim"]}, "refresh-token"),
        ({"idp_issuer_url": "https://["}, "URL"),
        ({"idp_certificate_authority_data": "bm90IFBFTQ=="}, "idp-certificate-authority"),
        ({"idp_certificate_authority_data": None, "idp_certificate_authority": "/none"}, "idp-certificate-authority"),
    ],
)
async def test_failed_refresh_names_the_user_and_no_secret(server, file, changes, named):
    file.write_text(before := json.dumps(kubeconfig(viewer=server.oidc_user(**changes))))
    with pytest.raises(KubeconfigUnusable, match=f"viewer.*{named}") as raised:
        await token_of(as_viewer())
    assert "geheim" not in str(raised.value)
    assert file.read_text() == before
    assert all(each["path"].startswith("/issuer/") for each in server.requests)


@pytest.mark.parametrize("scheme", ["http", "socks5"])
async def test_refresh_takes_the_proxy_of_the_environment(server, file, monkeypatch, closed_address, scheme):
    file.write_text(json.dumps(kubeconfig(viewer=server.oidc_user())))
    monkeypatch.setenv("HTTPS_PROXY", f"{scheme}://me:geheim@{closed_address}")
    monkeypatch.setattr("raftq_k8s.cli.kubeconfig.proxy_variables._is_exception", lambda *_: False)  # even for loopback
    with pytest.raises(KubeconfigUnusable) as raised:
        await token_of(as_viewer())
    assert "geheim" not in str(raised.value)
    assert server.requests == []
