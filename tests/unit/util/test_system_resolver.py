"""Host names in the Python client and in the commands."""

import socket
import sys

import pytest
from aiohttp import AsyncResolver

from raftq_k8s.cli.common.client_options import make_client
from raftq_k8s.client import Client
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.util.system_resolver import SystemResolver
from tests.support import processes
from tests.support.api.scripted_server import Reply, ScriptedServer
from tests.support.system_resolver import add_system_name


@pytest.mark.parametrize("user", ["program", "command"])
async def test_agent_is_reached_by_a_name_that_only_the_system_knows(monkeypatch, user):
    async with ScriptedServer(Reply(200)) as server:
        url = f"http://{add_system_name(monkeypatch)}:{server.port}"
        async with Client(url) if user == "program" else make_client([url], None, remote=None) as client:
            assert (await client.send(HttpRequest("GET", "/v1/status"))).status == 200


@pytest.mark.parametrize("user", ["program", "command"])
async def test_pod_queries_dns_itself(monkeypatch, user):
    async def resolve(self, host, port, family):
        return await SystemResolver().resolve("127.0.0.1", port)

    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setattr(AsyncResolver, "resolve", resolve)
    async with ScriptedServer(Reply(200)) as server:
        url = f"http://cluster.invalid:{server.port}"
        async with Client(url) if user == "program" else make_client([url], None, remote=None) as client:
            assert (await client.send(HttpRequest("GET", "/v1/status"))).status == 200


@pytest.mark.parametrize("name", ["localhost", "raftq.localhost", "a.b.LocalHost."])
@pytest.mark.parametrize(
    ("family", "addresses"),
    [(socket.AF_UNSPEC, ["127.0.0.1", "::1"]), (socket.AF_INET, ["127.0.0.1"]), (socket.AF_INET6, ["::1"])],
)
async def test_localhost_and_its_unknown_subdomains_are_the_loopback_addresses(name, family, addresses, monkeypatch):
    use_hosts_file(monkeypatch, {"localhost": "127.0.0.1"})

    assert [each["host"] for each in await SystemResolver().resolve(name, 80, family)] == addresses


async def test_subdomain_of_localhost_keeps_its_address_from_the_hosts_file(monkeypatch):
    use_hosts_file(monkeypatch, {"m1.localhost": "127.0.0.2"})

    assert [each["host"] for each in await SystemResolver().resolve("m1.localhost", 80)] == ["127.0.0.2"]


def use_hosts_file(monkeypatch, addresses):
    real = socket.getaddrinfo

    def getaddrinfo(name, *rest):
        return real(addresses.get(name, name), *rest, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


async def test_malformed_name_fails_like_an_unknown_one():
    with pytest.raises(socket.gaierror):
        await SystemResolver().resolve("a..b", 80)


@pytest.mark.skipif(sys.platform != "linux", reason="the loopback interface has another name")
async def test_link_local_address_keeps_its_zone():
    assert [each["host"] for each in await SystemResolver().resolve("fe80::1%lo", 80)] == ["fe80::1%lo"]


HANGING = """
import asyncio, socket, threading
from raftq_k8s.client import Client, Unreachable

socket.getaddrinfo = lambda *arguments, **options: print("asked", flush=True) or threading.Event().wait()
try:
    asyncio.run(Client("http://office.invalid:7480", timeout_s=0.5).status())
except Unreachable:
    print("unreachable")
"""


@pytest.mark.slow
def test_lookup_that_never_ends_does_not_keep_the_process_from_exiting():
    done = processes.run([sys.executable, "-c", HANGING], capture_output=True, text=True, timeout=60)
    assert (done.returncode, set(done.stdout.split()), done.stderr) == (0, {"asked", "unreachable"}, "")
