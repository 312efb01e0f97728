"""How the proxy follows mock agents: discovery, addresses, silence and the API token."""

import asyncio
import json
import socket
import time
from types import SimpleNamespace

import pytest
from aiohttp import web

from raftq_k8s.client.http import BearerToken, HttpTransport
from raftq_k8s.proxy import leader_choice, leader_watch, running_time
from raftq_k8s.proxy.forwarder import Destination
from tests.support.waiting import until

pytestmark = pytest.mark.slow

A, B, NEW_B = HOSTS = "127.0.0.11", "127.0.0.12", "127.0.0.13"


@pytest.fixture
def follows_held_label():
    return False


@pytest.fixture
async def world(monkeypatch, tmp_path, follows_held_label):
    """The agents a and b, of which the proxy is given a. Their streams are silent, so every report comes by polling."""
    world = SimpleNamespace(leader="a", term=1, pod_ips={}, dns={"a": A, "b": B}, frozen=set(), failed_lookups=0)
    world.destination, world.events, world.token, world.token_file, port = None, [], "first", tmp_path / "token", 0
    world.token_file.write_text(world.token)
    world.dns_error, world.holder, world.stall_s, world.published = socket.EAI_AGAIN, None, 0, []
    world.requests, world.pod_ports = set(), {}
    for name in ("POLL_INTERVAL_S", "RETRY_DELAY_S", "LOOKUP_INTERVAL_S", "TICK_S"):
        monkeypatch.setattr(leader_watch, name, 0.02)
    monkeypatch.setattr(leader_watch, "POLL_TIMEOUT_S", 0.5)

    async def respond(request):
        address = request.transport.get_extra_info("sockname")[0]
        world.requests.add((address, request.headers["Host"].removesuffix(f":{port}"), request.path))
        if request.headers["Authorization"] != f"Bearer {world.token}":
            return web.Response(status=401)
        if address in world.frozen or request.path != "/v1/members":
            await asyncio.Event().wait()
        stall_s, world.stall_s = world.stall_s, 0
        time.sleep(stall_s)  # noqa: ASYNC251 - the proxy shares this event loop
        members = [{"name": each, "http_address": f"{each}:{port}", "pod_ip": world.pod_ips.get(each)} for each in "ab"]
        members = [each | {"pod_ports": world.pod_ports.get(each["name"], {})} for each in members]
        body = {"term": world.term, "leader": world.leader, "members": members, "label_holder": world.holder}
        return web.Response(text=json.dumps(body))

    async def look_up(host, *_, **__):
        if host not in (*HOSTS, *world.dns):
            world.failed_lookups += 1
            raise socket.gaierror(world.dns_error, "lookup failed")
        return [(0, 0, 0, "", (world.dns.get(host, host), 0))]

    def publish(destination):
        world.destination = destination
        world.published.append(destination)

    runner = web.ServerRunner(web.Server(respond, handler_cancellation=True))
    await runner.setup()
    for host in HOSTS:
        await web.TCPSite(runner, host, port).start()
        port = runner.addresses[0][1]
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    async with HttpTransport(BearerToken(world.token_file)) as http:
        watch = leader_watch.LeaderWatch(
            http,
            [f"http://{A}:{port}"],
            world.events.append,
            needs_confirmation=True,
            follows_held_label=follows_held_label,
        )
        world.watch = watch
        running = asyncio.create_task(watch.run(publish))
        await forwards_to(world, "a", A)
        yield world
        assert running.cancel()
        await asyncio.wait([running])
    await runner.cleanup()


async def forwards_to(world, name, address):
    await until(lambda: world.destination == Destination(name, (address,)), f"the destination {address}")


async def test_other_agent_is_followed_while_the_given_one_is_frozen_and_dns_is_down(world):
    world.frozen, world.dns = {A}, {}
    await until(lambda: world.failed_lookups > 4)
    world.leader, world.term = "b", 2
    await forwards_to(world, "b", B)


async def test_destination_has_the_ports_of_the_leaders_pod(world):
    world.pod_ports = {"a": {"web": 8080}, "b": {"web": 9090}}
    world.leader, world.term = "b", 2
    await until(lambda: world.destination == Destination("b", (B,), (("web", 9090),)))


async def test_member_is_reached_by_address_and_named_in_the_host_header(world):
    paths = {"/v1/members", "/v1/leader/events"}
    await until(lambda: {path for address, _, path in world.requests if address == B} >= paths, "both requests to b")
    assert {host for address, host, _ in world.requests if address == B} == {"b"}
    assert (A, A, "/v1/members") in world.requests


@pytest.mark.parametrize("follows_held_label", [True])
async def test_holder_gets_the_traffic_only_while_it_reports_its_label(world):
    world.leader, world.term, world.holder = None, 3, {"name": "b", "term": 2}
    await forwards_to(world, "b", B)
    world.holder = None
    await until(lambda: world.destination is None)


async def test_holder_is_ignored_without_the_option(world):
    world.leader, world.holder = None, {"name": "a", "term": 1}
    await until(lambda: world.destination is None and world.events)


async def test_leader_is_unknown_while_all_agents_are_frozen(world):
    world.frozen = {A, B}
    await until(lambda: world.destination is None and world.events)
    world.frozen = {A}
    await forwards_to(world, "a", A)


async def test_leader_stays_confirmed_while_the_proxy_itself_is_stalled(world, monkeypatch):
    monkeypatch.setattr(running_time, "MAX_STEP_S", 0.005)
    world.published.clear()
    world.stall_s = 1.5 * leader_watch.POLL_TIMEOUT_S
    await until(lambda: not world.stall_s)
    world.leader, world.term = "b", 2
    await forwards_to(world, "b", B)
    assert None not in world.published


async def test_asking_again_waits_for_every_agent_that_is_not_failing(world, monkeypatch):
    async def ask(agent, url):
        asked.add(url.split(":")[1].lstrip("/"))

    await until(lambda: (B, "b", "/v1/leader/events") in world.requests)
    monkeypatch.setattr(world.watch, "_ask", ask)
    asked = set()
    await world.watch.ask_again()
    assert asked == {A, B}
    world.frozen = {B}
    await until(lambda: world.watch._errors)
    asked = set()
    await world.watch.ask_again()
    assert asked == {A}


async def test_recreated_cluster_is_followed_without_polling(monkeypatch):
    monkeypatch.setattr(leader_watch, "RETRY_DELAY_S", 0.01)
    monkeypatch.setattr(leader_choice, "FORGET_TERM_S", 0.5)
    announcements, published = [{"term": 5, "address": f"{A}:1"}, {"term": 1, "address": f"{B}:1"}], []

    async def announce_once(request):
        stream = web.StreamResponse()
        await stream.prepare(request)
        await stream.write(f"event: leader\ndata: {json.dumps(announcements.pop(0))}\n\n".encode())
        if not announcements:
            await asyncio.Event().wait()
        await asyncio.sleep(0.05)  # a stream that has lasted for a while is no sign of a failing agent
        return stream

    runner = web.ServerRunner(web.Server(announce_once, handler_cancellation=True))
    await runner.setup()
    await web.TCPSite(runner, A, 0).start()
    async with HttpTransport() as http:
        watch = leader_watch.LeaderWatch(
            http, [f"http://{A}:{runner.addresses[0][1]}"], print, needs_confirmation=False
        )
        following = until(lambda: Destination(B, (B,)) in published, "the new cluster's leader")
        await leader_watch.run_until_first_ends(watch.run(published.append), following)
    await runner.cleanup()


@pytest.mark.parametrize("source", ["pod_ips", "dns"])
async def test_replaced_pod_is_reached_and_followed_at_its_new_address(world, source):
    getattr(world, source)["b"] = NEW_B
    world.leader, world.term, world.frozen = "b", 2, {B}
    await forwards_to(world, "b", NEW_B)
    await until(lambda: (NEW_B, "b", "/v1/leader/events") in world.requests, "a stream from the new address")
    world.leader, world.term, world.frozen = "a", 3, {A, B}
    await forwards_to(world, "a", A)


async def test_address_of_a_deleted_pod_is_forgotten(world):
    world.dns, world.dns_error = {}, socket.EAI_NONAME
    await until(lambda: world.destination == Destination("a", ()))


async def test_token_is_kept_while_its_file_is_missing(world):
    world.token_file.unlink()
    for term, (name, address) in enumerate([("b", B), ("a", A), ("b", B)], start=2):
        world.leader, world.term = name, term
        await forwards_to(world, name, address)


async def test_rotated_token_is_used_once_its_file_appears(world):
    world.token = "second"
    world.token_file.unlink()
    await until(lambda: world.destination is None)
    world.token_file.write_text("second\nfirst\n")
    await forwards_to(world, "a", A)
