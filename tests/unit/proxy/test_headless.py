"""How a proxy outside the members' pods finds mock agents through the name of their headless Service."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from aiohttp import ThreadedResolver, web

from raftq_k8s.client.http import HttpTransport
from raftq_k8s.proxy import leader_watch, metrics
from raftq_k8s.proxy.forwarder import Destination
from raftq_k8s.proxy.leader_choice import ListedMember, find_foreign_member
from tests.support.waiting import until

SERVICE = "raftq-headless.here.svc"
OWN, FOREIGN, EMPTY, REJECTING = HOSTS = "127.0.0.11", "127.0.0.12", "127.0.0.13", "127.0.0.14"
LEADER = Destination(f"raftq-0.{SERVICE}", (OWN,))


@asynccontextmanager
async def following(monkeypatch, *addresses):
    """Run a proxy for which the Service has these addresses. `FOREIGN` leads another cluster, in a higher term."""
    world = SimpleNamespace(published=[], requests=[], connections=set(), is_down=False)
    for name in ("POLL_INTERVAL_S", "RETRY_DELAY_S", "TICK_S"):
        monkeypatch.setattr(leader_watch, name, 0.02)

    async def respond(request):
        address = request.transport.get_extra_info("sockname")[0]
        world.requests.append((request.headers["Host"].rpartition(":")[0], request.path))
        world.connections.add(request.transport)
        if address == REJECTING or world.is_down:
            return web.Response(status=401)
        if request.path != "/v1/members":
            await asyncio.Event().wait()
        if address == EMPTY:
            return web.json_response({"term": 0, "leader": None, "members": []})
        namespace, term = ("here", 1) if address == OWN else ("there", 9)
        member = {
            "name": "raftq-0",
            "http_address": f"raftq-0.raftq-headless.{namespace}.svc:{port}",
            "pod_ip": address,
        }
        return web.Response(text=json.dumps({"term": term, "leader": "raftq-0", "members": [member]}))

    async def look_up(host, port, *_, **__):
        return [(socket.AF_INET, 0, 0, "", (each, port)) for each in (addresses if host == SERVICE else [host])]

    runner = web.ServerRunner(web.Server(respond, handler_cancellation=True))
    await runner.setup()
    port = 0
    for host in HOSTS:
        await web.TCPSite(runner, host, port).start()
        port = runner.addresses[0][1]
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    async with HttpTransport(resolver=ThreadedResolver()) as http:
        servers = [f"http://{SERVICE}:{port}"]
        world.watch = leader_watch.LeaderWatch(http, servers, print, needs_confirmation=True, is_headless=True)
        running = asyncio.create_task(world.watch.run(world.published.append))
        yield world
        assert running.cancel()
        await asyncio.wait([running])
    await runner.cleanup()


@pytest.mark.parametrize("first", [FOREIGN, EMPTY, REJECTING])
async def test_proxy_gets_past_useless_agents_and_never_forwards_to_another_cluster(monkeypatch, first):
    async with following(monkeypatch, first, first, OWN) as world:
        await until(lambda: LEADER in world.published, "the leader")
        assert set(world.published) == {None, LEADER}


async def test_agent_of_another_cluster_does_not_count_as_an_answer(monkeypatch):
    async with following(monkeypatch, FOREIGN) as world:
        await until(lambda: len(world.requests) > 3)
        assert world.watch.silence_s() == float("inf")
        assert set(world.published) == {None}


async def test_settled_proxy_has_one_stream_per_member_and_reuses_its_connections(monkeypatch):
    async with following(monkeypatch, OWN) as world:
        await until(lambda: len(world.requests) > 40)
        assert [host for host, path in world.requests if path != "/v1/members"] == [LEADER.host]
        assert len(world.connections) < 10


async def test_only_the_node_proxys_probe_fails_after_all_agents_are_lost(monkeypatch):
    monkeypatch.setitem(metrics._MAX_SILENCE_S, b"agent=recent", 0.2)
    async with following(monkeypatch, OWN) as world:
        server = await asyncio.start_server(lambda *ends: metrics.respond([], world.watch, *ends), OWN, 0)

        async def is_ready(query):
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            writer.write(f"GET /readyz{query} HTTP/1.1\r\n\r\n".encode())
            response = await reader.read()
            writer.close()
            return response.startswith(b"HTTP/1.1 200")

        async def has_failed():
            return not await is_ready("?agent=recent")

        async with server:
            await until(lambda: is_ready("?agent=recent"), "a Ready proxy")
            world.is_down = True
            await until(has_failed, "the probe to fail")
            assert await is_ready("?agent=1")
            assert await is_ready("")
            world.is_down = False
            await until(lambda: is_ready("?agent=recent"), "the probe to succeed again")


@pytest.mark.parametrize("service", ["raftq-headless.here", SERVICE, "RAFTQ-headless.here.svc.cluster.local."])
@pytest.mark.parametrize(
    ("address", "is_foreign"),
    [
        (f"raftq-1.{SERVICE}:7480", False),
        (None, False),
        ("raftq-1.raftq-headless.there.svc:7480", True),
        ("other-1.other-headless.here.svc:7480", True),
        ("10.0.0.1:7480", True),
        ("raftq-1:7480", True),
    ],
)
def test_member_is_foreign_unless_it_has_the_services_name_and_namespace(service, address, is_foreign):
    members = [ListedMember("raftq-0", f"raftq-0.{SERVICE}:7480"), ListedMember("raftq-1", address)]
    assert find_foreign_member(members, service) == (address if is_foreign else None)
