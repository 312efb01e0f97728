"""Tests of certificates, proxies and errors. `tests/unit/cli/remote/test_cluster.py` tests the requests."""

import asyncio
import json
import socket
import ssl
from base64 import b64encode
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.kube.errors import KubeconfigUnusable, KubeForbidden, KubeNotFound, KubeUnauthorized, KubeUnreachable
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.verbs import KubeRequest
from tests.support.api.scripted_server import CloseConnection, Reply, ScriptedServer
from tests.support.cli.fake_pods_api import FakePodsApi
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.system_resolver import add_system_name

SELECTOR = "app.kubernetes.io/name=raftq"


@pytest.fixture
async def echo():
    """Yield the port of an echo server that stands in for a pod."""

    async def answer(reader, writer):
        writer.write(await reader.read(100))
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


@pytest.fixture
def api(echo, tmp_path):
    """Yield a fake API server whose certificate has as few extensions as those of EKS and MicroK8s."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority = ClusterAuthority(key_usage=False)
    authority.issue(tls, tmp_path)
    api = FakePodsApi(echo, tls)
    api.authority = authority
    yield api
    api.stop()


@pytest.fixture
def connect(api, tmp_path, monkeypatch):
    """Return a function that writes a kubeconfig with extra cluster fields, and creates a client from it."""

    def connect_with(user=None, **cluster):
        known = {
            "server": f"https://127.0.0.1:{api.port}",
            "certificate-authority-data": b64encode(api.authority.pem).decode(),
        }
        kubeconfig = {
            "current-context": "here",
            "contexts": [{"name": "here", "context": {"cluster": "here", "user": "me", "namespace": "shop"}}],
            "clusters": [{"name": "here", "cluster": known | cluster}],
            "users": [{"name": "me", "user": user or {"token": "mine"}}],
        }
        (tmp_path / "config").write_text(json.dumps(kubeconfig))
        return RemoteClient(ClusterOptions(kubeconfig=str(tmp_path / "config")))

    return connect_with


async def copy(reader, writer):
    while chunk := await reader.read(9000):
        writer.write(chunk)
    writer.close()


@pytest.fixture
async def proxy(api):
    """Yield an HTTP and SOCKS 5 proxy for the fake API server. Its list `asked` records the connection requests."""

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        first = await reader.readexactly(1)
        if first == b"\5":
            await reader.readexactly((await reader.readexactly(1))[0])
            writer.write(b"\5\0")
            length = (await reader.readexactly(5))[4]
            asked.append(await reader.readexactly(length))
            await reader.readexactly(2)
            answer = b"\5\0\0\1" + bytes(6)
        else:
            asked.append(first + await reader.readuntil(b"\r\n\r\n"))
            answer = b"HTTP/1.1 200 OK\r\n\r\n"
        writer.write(answer)
        remote_reader, remote_writer = await asyncio.open_connection("127.0.0.1", api.port)
        await asyncio.gather(copy(reader, remote_writer), copy(remote_reader, writer))

    asked, tasks = [], []
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        server.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        server.asked = asked
        yield server
        await asyncio.wait(tasks)


async def exchange(kubernetes):
    """Make one API request, then send a message through a forwarded port and return the echo."""
    async with kubernetes:
        assert len(await kubernetes.list(PODS, labels=SELECTOR)) == 3
        async with kubernetes.forward_port("raftq-0", 5432) as channels:
            await channels.send_bytes(b"\0hello")
            return [(await channels.receive()).data for _ in range(3)][-1]


async def test_certificate_without_key_identifiers_is_accepted(connect):
    assert await exchange(connect()) == b"\0hello"


async def test_tls_server_name_is_the_name_in_the_certificate(connect, api):
    named = {"server": f"https://localhost:{api.port}"}
    assert await exchange(connect(**named, **{"tls-server-name": "127.0.0.1"})) == b"\0hello"
    async with connect(**named) as kubernetes:
        with pytest.raises(KubeUnreachable) as raised:
            await kubernetes.list(PODS, labels=SELECTOR)
        assert isinstance(raised.value.__cause__, aiohttp.ClientConnectorCertificateError)


@pytest.mark.parametrize("scheme", ["http", "socks5"])
async def test_requests_and_forwarded_ports_take_the_proxy_of_the_cluster(connect, proxy, scheme):
    cluster = {"server": "https://api.example", "insecure-skip-tls-verify": True}  # a name that only the proxy knows
    assert await exchange(connect(**cluster, **{"proxy-url": f"{scheme}://me:secret@{proxy.address}"})) == b"\0hello"
    assert b"api.example" in proxy.asked[0]


@pytest.mark.slow
async def test_any_number_of_ports_is_forwarded_at_once(connect):
    async with connect() as kubernetes, AsyncExitStack() as opened, asyncio.timeout(30):
        for _ in range(101):  # one more than aiohttp allows
            await opened.enter_async_context(kubernetes.forward_port("raftq-0", 5432))


async def test_idle_connections_are_probed(connect):
    """Without TCP keepalives, firewalls drop idle connections."""
    async with connect() as kubernetes, kubernetes.forward_port("raftq-0", 5432) as channels:
        connection = channels.get_extra_info("socket")
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < 60


async def test_absent_server_and_proxy_are_named_without_password(connect, snapshot, closed_address):
    async with connect(server=f"https://{closed_address}") as kubernetes:
        with pytest.raises(KubeUnreachable, match=f"https://{closed_address}: connection refused") as raised:
            await kubernetes.list(PODS)
        snapshot(str(raised.value), {closed_address: "ADDRESS"})
    async with connect(**{"proxy-url": f"http://me:secret@{closed_address}"}) as kubernetes:
        with pytest.raises(KubeUnreachable, match=f"http://{closed_address}: connection refused") as raised:
            await kubernetes.list(PODS)
        snapshot(str(raised.value), {closed_address: "ADDRESS"})


def test_unusable_proxy_is_named_without_password(connect, monkeypatch):
    with pytest.raises(KubeconfigUnusable, match="proxy-url") as raised:
        connect(**{"proxy-url": "http://me:secret@proxy:x"})
    monkeypatch.setenv("HTTPS_PROXY", "http://me:secret@proxy:x")
    with pytest.raises(KubeconfigUnusable, match="HTTPS_PROXY") as raised_for_variable:
        connect(server="https://api.example")
    assert "secret" not in f"{raised.value} {raised_for_variable.value}"


async def test_plugin_is_asked_again_when_a_port_was_refused(connect, api, tmp_path):
    version = "client.authentication.k8s.io/v1"
    (tmp_path / "token").write_text("old")
    output = f'{{"apiVersion": "{version}", "status": {{"token": "\'$(cat {tmp_path}/token)\'"}}}}'
    plugin = {"apiVersion": version, "command": "sh", "args": ["-c", f"echo '{output}'"]}
    api.rejected = {"Bearer old"}
    async with connect(user={"exec": plugin}) as kubernetes:
        with pytest.raises(KubeUnreachable, match=r"\b401\b"):
            await kubernetes.forward_port("raftq-0", 5432).__aenter__()
        (tmp_path / "token").write_text("fresh")
        async with kubernetes.forward_port("raftq-0", 5432):
            pass


async def test_credentials_never_cross_a_network_in_plain_text(connect):
    async def answer(reader, writer):
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
        writer.close()

    asked = []
    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        async with connect(server="http://api.example", **{"proxy-url": f"http://127.0.0.1:{port}"}) as kubernetes:
            await kubernetes.list(PODS)
        async with connect(server=f"http://127.0.0.1:{port}") as kubernetes:
            await kubernetes.list(PODS)
    assert [b"Bearer mine" in each for each in asked] == [False, True]


@pytest.fixture
def responding(connect):
    """Return a context manager that yields a client whose server responds to every request in the same way."""

    @asynccontextmanager
    async def open_client(status, body):
        async def respond(request):
            return web.Response(status=status, body=body)

        async with RawTestServer(respond) as server, connect(server=f"http://127.0.0.1:{server.port}") as kubernetes:
            yield kubernetes

    return open_client


@pytest.mark.parametrize(
    ("status", "body", "expected", "is_refusal"),
    [
        (403, b'{"message": "forbidden"}', KubeForbidden, True),
        (404, b"{}", KubeNotFound, True),
        (503, b"{}", KubeUnreachable, True),
        (401, b"Unauthorized", KubeUnauthorized, False),
        (403, b"<html>Blocked by the proxy</html>", KubeUnreachable, False),
        (200, b"<html>Please log in</html>", KubeUnreachable, False),
        (200, b"\xff", KubeUnreachable, False),
    ],
)
async def test_only_an_error_from_the_api_for_a_known_user_is_a_refusal(responding, status, body, expected, is_refusal):
    async with responding(status, body) as kubernetes:
        with pytest.raises(expected) as raised:
            await kubernetes.list(PODS)
    assert raised.value.is_refusal is is_refusal


async def test_refused_access_review_denies_the_access_but_rejected_credentials_are_an_error(responding):
    async with responding(403, b'{"kind": "Status", "status": "Failure", "message": "forbidden"}') as kubernetes:
        assert not await kubernetes.is_allowed("get", PODS)
    async with responding(401, b"{}") as kubernetes:
        with pytest.raises(KubeUnauthorized):
            await kubernetes.is_allowed("get", PODS)


async def test_server_is_resolved_as_the_system_does(connect, api, monkeypatch):
    server = f"https://{add_system_name(monkeypatch)}:{api.port}"
    assert await exchange(connect(server=server, **{"tls-server-name": "127.0.0.1"})) == b"\0hello"


@pytest.mark.parametrize("scheme", ["http", "socks5"])
async def test_proxy_is_resolved_as_the_system_does(connect, proxy, monkeypatch, scheme):
    address = proxy.address.replace("127.0.0.1", add_system_name(monkeypatch))
    cluster = {"server": "https://api.example", "insecure-skip-tls-verify": True, "proxy-url": f"{scheme}://{address}"}
    assert await exchange(connect(**cluster)) == b"\0hello"


@pytest.mark.parametrize(("method", "attempts"), [("GET", 2), ("DELETE", 2), ("PUT", 1), ("PATCH", 1), ("POST", 1)])
async def test_only_harmless_requests_are_repeated_if_the_connection_breaks(connect, method, attempts):
    async with ScriptedServer(Reply(200), CloseConnection()) as server, connect(server=server.url) as kubernetes:
        await kubernetes.call(KubeRequest("GET", "/first"), bytes)
        with pytest.raises(KubeUnreachable):
            await kubernetes.call(KubeRequest(method, "/second"), bytes)
    assert server.requests == ["GET /first", *[f"{method} /second"] * attempts]
