"""Reading an image's configuration from a registry: names, logins, redirects, proxies and limits."""

import asyncio
import ssl

import aiohttp
import pytest
from aiohttp import web

from raftq_k8s.cli.optional.adopt.registry import client
from raftq_k8s.cli.optional.adopt.registry.client import (
    ImageConfig,
    RegistryClient,
    RegistryError,
    is_private,
    read_configs,
)
from raftq_k8s.cli.optional.adopt.registry.logins import Login, applies_to
from raftq_k8s.cli.optional.adopt.registry.reference import parse_image
from tests.support.agents.http_tls import HttpCertificate
from tests.support.cli.fake_registry import REPOSITORY, basic, running_registry
from tests.support.system_resolver import add_system_name

DIGEST = "sha256:" + "a" * 64
JOBS = {ImageConfig(cmd=("jobs",))}
ME = Login("me", "hunter2")


@pytest.fixture
async def registry():
    async with running_registry() as running:
        running.push("1", Cmd=["jobs"], Entrypoint=None)
        yield running


@pytest.fixture
async def other():
    async with running_registry() as running:
        yield running


@pytest.fixture
async def secure(tmp_path, monkeypatch):
    certificate, tls = HttpCertificate(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate.certificate, certificate.key)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate.ca))
    async with running_registry(tls) as running:
        running.push("1", Cmd=["jobs"])
        yield running


async def read(address, *logins, version=":1"):
    async def offer():
        for login in logins:
            yield login

    image = parse_image(f"{address}/{REPOSITORY}{version}")
    async with RegistryClient(image.repository, offer()) as opened:
        return await read_configs(opened, image, ())


def respond(status, **headers):
    async def handle(request):
        return web.Response(status=status, headers=headers)

    return handle


def blob_of(registry):
    return next(each for each in registry.files if each.startswith("blobs/"))


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("redis", ("docker.io", "library/redis", "latest")),
        ("redis:7", ("docker.io", "library/redis", "7")),
        ("example/jobs:1", ("docker.io", "example/jobs", "1")),
        ("index.docker.io/redis", ("docker.io", "library/redis", "latest")),
        ("localhost/jobs", ("localhost", "jobs", "latest")),
        ("10.0.0.1:5000/a/b/c:V1.2", ("10.0.0.1:5000", "a/b/c", "V1.2")),
        ("[fd00::1]:5000/jobs", ("[fd00::1]:5000", "jobs", "latest")),
        (f"example.org/jobs:1@{DIGEST}", ("example.org", "jobs", DIGEST)),
    ],
)
def test_image_name_gives_registry_path_and_version(name, expected):
    image = parse_image(name)
    assert (*image.repository, image.version) == expected


@pytest.mark.parametrize("name", ["", "Jobs", "example.org/../jobs", "jobs:1?x", "jobs@sha256:12", "a b.org/jobs"])
def test_invalid_image_name_is_rejected(name):
    assert parse_image(name) is None


@pytest.mark.parametrize(
    ("key", "image", "expected"),
    [
        ("https://index.docker.io/v1/", "redis", True),
        ("https://index.docker.io/v1/", "example.org/jobs", False),
        ("example.org", "example.org/jobs", True),
        ("example.org", "example.org:5000/jobs", False),
        ("example.org", "example.org.example.com/jobs", False),
        ("*.example.org", "eu.example.org/jobs", True),
        ("*.example.org", "a.eu.example.org/jobs", False),
        ("example.org.*", "example.org:5000/jobs", False),
        ("example.org/team", "example.org/team/jobs", True),
        ("example.org/team", "example.org/other/jobs", False),
        ("[fd00::1]:5000", "[fd00::1]:5000/jobs", True),
    ],
)
def test_credentials_apply_only_to_their_own_registry(key, image, expected):
    assert applies_to(key, parse_image(image).repository) is expected


def test_only_loopback_and_private_addresses_may_use_plain_http():
    private = ["localhost", "127.0.0.1", "::1", "10.1.2.3", "192.168.0.1", "fd00::1"]
    assert [
        each for each in [*private, "1.2.3.4", "169.254.0.1", "0.0.0.0", "example.org"] if is_private(each)
    ] == private


async def test_public_image_is_read_with_an_anonymous_token(registry):
    registry.scheme = "Bearer"
    assert await read(registry.address, ME) == JOBS
    assert set(registry.authorizations) == {None, "Bearer granted"}


@pytest.mark.parametrize(
    ("scheme", "accepted", "login"),
    [("Basic", "me:hunter2", ME), ("Bearer", "me:hunter2", ME), ("Bearer", "fresh", Login(refresh_token="fresh"))],
)
async def test_logins_are_tried_until_one_is_accepted(secure, scheme, accepted, login):
    secure.scheme, secure.login = scheme, accepted
    assert await read(secure.address, Login("me", "expired"), login) == JOBS


async def test_denial_names_the_remedy_and_no_password(registry):
    registry.scheme, registry.login = "Bearer", "someone:else"
    with pytest.raises(RegistryError, match=f"docker login {registry.address}") as raised:
        await read(registry.address, ME)
    assert "hunter2" not in f"{raised.value} {ME}"


async def test_credentials_do_not_follow_a_redirect_to_another_server(registry, other):
    registry.scheme, registry.login = "Basic", "me:hunter2"
    blob = blob_of(registry)
    other.files["/signed"], registry.files[blob] = registry.files[blob], respond(307, Location=f"{other.url}/signed")
    assert await read(registry.address, ME) == JOBS
    assert other.authorizations == [None]


async def test_target_of_a_redirect_cannot_ask_for_credentials(registry, other):
    other.scheme, other.login = "Bearer", "me:hunter2"
    registry.files["manifests/1"] = respond(307, Location=f"{other.url}/elsewhere")
    with pytest.raises(RegistryError):
        await read(registry.address, ME)
    assert other.authorizations == [None]


async def test_token_service_on_another_server_gets_the_login(registry, other):
    registry.scheme, registry.realm, other.login = "Bearer", other.url, "me:hunter2"
    assert await read(registry.address, ME) == JOBS
    assert basic("me:hunter2") not in registry.authorizations


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_private_address_gets_no_credentials_over_plain_http(registry, monkeypatch, scheme):
    monkeypatch.setattr(client, "is_loopback", lambda host: False)
    assert await read(registry.address) == JOBS
    registry.scheme, registry.login = scheme, "me:hunter2"
    with pytest.raises(RegistryError):
        await read(registry.address, ME)
    assert basic("me:hunter2") not in registry.authorizations


async def test_public_address_is_never_asked_over_plain_http(registry, monkeypatch):
    monkeypatch.setattr(client, "is_private", lambda host: False)
    with pytest.raises(RegistryError):
        await read(registry.address)
    assert registry.authorizations == []


async def test_untrusted_certificate_is_reported_instead_of_trying_plain_http(secure, monkeypatch, tmp_path):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    with pytest.raises(RegistryError, match="SSL_CERT_FILE"):
        await read(secure.address)


async def test_https_registry_cannot_refer_to_plain_http(secure, other):
    secure.files["manifests/1"] = respond(307, Location=f"{other.url}/elsewhere")
    with pytest.raises(RegistryError):
        await read(secure.address)
    secure.scheme, secure.realm = "Bearer", other.url
    with pytest.raises(RegistryError):
        await read(secure.address, ME)
    assert other.authorizations == []


async def test_docker_hub_is_asked_through_the_proxy_whose_password_is_not_shown(monkeypatch):
    asked = []

    async def refuse(reader, writer):
        asked.append((await reader.readuntil(b"\r\n\r\n")).split()[:2])
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", f"http://me:hunter2@127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        with pytest.raises(RegistryError, match="403") as raised:
            await read("docker.io")
    assert asked == [[b"CONNECT", b"registry-1.docker.io:443"]]
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("kind", ["manifests", "blobs"])
async def test_download_that_does_not_match_its_digest_is_rejected(registry, kind):
    digest = registry.push(Cmd=["jobs"])
    registry.files |= {path: content + b" " for path, content in registry.files.items() if path.startswith(kind)}
    with pytest.raises(RegistryError, match="digest"):
        await read(registry.address, version=f"@{digest}")


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(b"<html>", id="no JSON"),
        pytest.param(b'{"schemaVersion": 1, "history": []}', id="schema 1"),
        pytest.param(b'{"config": {"digest": "../../other"}}', id="invalid digest"),
        pytest.param(respond(307, Location="1"), id="endless redirects"),
        pytest.param(respond(307, Location="http://127.0.0.1:port/"), id="invalid redirect"),
        pytest.param(respond(503), id="unavailable"),
    ],
)
async def test_unusable_response_is_a_registry_error(registry, content):
    registry.files["manifests/1"] = content
    with pytest.raises(RegistryError):
        await read(registry.address)


async def test_oversized_response_is_rejected(registry):
    registry.files["manifests/1"] += b" " * client.MAX_BYTES
    with pytest.raises(RegistryError, match="MiB"):
        await read(registry.address)


async def test_index_with_too_many_manifests_is_rejected(registry):
    registry.push_index({f"linux/cpu{number}": registry.push(Cmd=["jobs"]) for number in range(50)}, "1")
    with pytest.raises(RegistryError, match="manifests"):
        await read(registry.address)


async def test_silent_registry_times_out(registry, monkeypatch):
    monkeypatch.setattr(client, "TIMEOUT", aiohttp.ClientTimeout(total=0.05))
    registry.files["manifests/1"] = lambda request: asyncio.Event().wait()
    with pytest.raises(RegistryError):
        await read(registry.address)


async def test_registry_is_resolved_as_the_system_does(tmp_path, monkeypatch):
    name = add_system_name(monkeypatch)
    certificate, tls = HttpCertificate(tmp_path, [name]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate.certificate, certificate.key)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate.ca))
    async with running_registry(tls) as running:
        running.push("1", Cmd=["jobs"])
        assert await read(f"{name}:{running.address.rpartition(':')[2]}") == JOBS
