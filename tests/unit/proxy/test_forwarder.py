"""Forwarding with real sockets, on uvloop and on the event loop of asyncio, which Windows uses."""

import asyncio
import random
import socket
import struct
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
import uvloop
from prometheus_client.parser import text_string_to_metric_families

from raftq_k8s.proxy.events import ClientConnected, ClientDisconnected, LeaderChanged
from raftq_k8s.proxy.forwarder import ConnectionCount, Destination, DropReason, Forwarder, ProxyClient
from raftq_k8s.proxy.metrics import render_metrics
from raftq_k8s.proxy.relay import CHUNK_BYTES
from tests.support import timeouts
from tests.support.waiting import until

A, B, DOWN = (Destination(name, (f"127.0.0.{number}",)) for number, name in enumerate("abc", start=11))
NEVER_S = 3600


class Scene(ExitStack):
    """A forwarder, and applications on the hosts A and B. The test plays both ends of each connection."""

    async def start(self, wait_s=NEVER_S, close_after_s=0, limit=10):
        self.port, self.events, self.clients, self.arrivals = 0, [], [], {}
        for host in (A, B):
            await self.start_application(host)
        self.count = ConnectionCount(limit)
        self.forwarder = Forwarder(self.port, wait_s, close_after_s, self.count, self.events.append, "raftq doctor")
        self.lead = self.forwarder.set_destination
        self.server = await asyncio.get_running_loop().create_server(self._accept, "127.0.0.1", 0)
        self.callback(self.server.close)
        self.callback(self.forwarder.close)

    def _accept(self):
        self.clients.append(ProxyClient(self.forwarder))
        return self.clients[-1]

    async def start_application(self, host):
        self.arrivals[host] = asyncio.Queue()
        server = await asyncio.start_server(partial(self._arrive, host), host.addresses[0], self.port)
        self.port = server.sockets[0].getsockname()[1]
        self.callback(server.close)

    def _arrive(self, host, reader, writer):
        self.callback(writer.close)
        self.arrivals[host].put_nowait((reader, writer))

    async def connect(self):
        before = self.forwarder.accepted
        reader, writer = await asyncio.open_connection(*self.server.sockets[0].getsockname())
        self.callback(writer.close)
        await until(lambda: self.forwarder.accepted > before)
        return reader, writer

    async def connect_to(self, host):
        """Make `host` the leader. Return the reader and the writer of a new client, and those of the application."""
        self.lead(host)
        before = self.count.forwarded
        ends = *await self.connect(), *await self.arrivals[host].get()
        await until(lambda: self.count.forwarded > before)
        return ends


def scenario(**options):
    def decorate(steps):
        async def play():
            errors = []
            asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
            async with asyncio.timeout(timeouts.CONDITION_S):
                with Scene() as scene:
                    await scene.start(**options)
                    await steps(scene)
                await until(lambda: scene.count.open == scene.count.forwarded == 0)
            assert errors == []

        @pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
        def test(run):
            run(play())

        return test

    return decorate


async def rest(reader):
    with suppress(ConnectionError):
        return await reader.read()
    return b""


@scenario()
async def test_either_side_can_answer_after_a_half_close(scene):
    data = random.Random(0).randbytes(300_000)
    for first in (0, 2):
        ends = await scene.connect_to(A)
        for writer, reader in (ends[first + 1], ends[2 - first]), (ends[3 - first], ends[first]):
            writer.write(data)
            writer.write_eof()
            assert await reader.read() == data
        await until(lambda: scene.count.open == 0)


@scenario()
async def test_client_that_stops_reading_holds_one_chunk_and_loses_nothing(scene):
    reader, _, _, application = await scene.connect_to(A)
    chunk, sent = random.Random(0).randbytes(1_000_003), 0
    while application.transport.get_write_buffer_size() < 2 * len(chunk):
        application.write(chunk)
        sent += 1
        for _ in range(100):
            await asyncio.sleep(0)
        assert scene.clients[0].transport.get_write_buffer_size() <= CHUNK_BYTES
    application.close()
    for _ in range(sent):
        assert await reader.readexactly(len(chunk)) == chunk
    assert await reader.read() == b""


@scenario()
async def test_waiting_client_delivers_its_bytes_once_to_the_leader_that_accepts(scene):
    for data in (b"", b"request", random.Random(0).randbytes(100_000)):
        scene.lead(DOWN)
        _, writer = await scene.connect()
        writer.write(data)
        writer.write_eof()
        await asyncio.sleep(0.005)
        scene.lead(None)
        scene.lead(B)
        application, _ = await scene.arrivals[B].get()
        assert await application.read() == data


@scenario()
async def test_attempt_to_reach_a_silent_leader_is_abandoned_for_its_successor(scene):
    address = DOWN.addresses[0], scene.port
    with socket.create_server(address, backlog=0), socket.create_connection(address):  # further SYNs are ignored
        scene.lead(DOWN)
        reader, _ = await scene.connect()
        scene.lead(B)
        _, application = await scene.arrivals[B].get()
        application.write(b"b")
        assert await reader.read(1) == b"b"


@scenario(limit=40)
async def test_many_clients_wait_for_an_application_that_restarts(scene):
    scene.lead(DOWN)
    clients = await asyncio.gather(*(scene.connect() for _ in range(40)))
    await asyncio.sleep(0.005)
    await scene.start_application(DOWN)
    for _ in clients:
        _, application = await scene.arrivals[DOWN].get()
        application.write(b"c")
    assert {await reader.read(1) for reader, _ in clients} == {b"c"}


@scenario()
async def test_unanswered_request_is_not_repeated_when_the_leader_changes(scene):
    reader, writer, application, _ = await scene.connect_to(A)
    writer.write(b"x")
    await application.read(1)
    scene.lead(B)
    assert await rest(reader) == b""
    with pytest.raises(ConnectionResetError):
        await application.read()
    await until(lambda: scene.count.open == 0)
    assert (scene.arrivals[B].qsize(), scene.forwarder.closed_by_change) == (0, 1)
    assert scene.events == [
        LeaderChanged("a", scene.port, ended=0),
        ClientConnected(1),
        LeaderChanged("b", scene.port, ended=1),
        ClientDisconnected(0),
    ]


@scenario()
async def test_reset_is_passed_on_as_a_reset(scene):
    reader, _, _, application = await scene.connect_to(A)
    application.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    application.transport.abort()
    with pytest.raises(ConnectionResetError):
        await reader.read()


@scenario(close_after_s=NEVER_S)
async def test_former_leader_may_finish_while_new_clients_reach_its_successor(scene):
    reader, _, _, application = await scene.connect_to(A)
    await scene.connect_to(B)
    application.write(b"a")
    assert await reader.read(1) == b"a"


@scenario(close_after_s=0.01)
async def test_connection_is_closed_unless_its_leader_is_confirmed_again(scene):
    reader, _, _, application = await scene.connect_to(A)
    for destination in (None, A, A._replace(addresses=B.addresses)):
        scene.lead(destination)
    await asyncio.sleep(0.02)
    application.write(b"a")
    assert await reader.read(1) == b"a"
    scene.lead(None)
    assert await rest(reader) == b""


@scenario(wait_s=0.01)
async def test_clients_that_wait_in_vain_are_counted_by_reason(scene):
    for destination in (None, DOWN, DOWN):
        scene.lead(destination)
        assert await rest((await scene.connect())[0]) == b""
    samples = [
        each for family in text_string_to_metric_families(render_metrics([scene.forwarder])) for each in family.samples
    ]
    failures = {each.labels["reason"]: each.value for each in samples if each.name == "raftq_proxy_failures_total"}
    assert failures == {"no-leader": 1, "unreachable": 2, "limit": 0}


@scenario(wait_s=0)
async def test_without_waiting_only_a_known_leader_is_reached_at_any_of_its_addresses(scene):
    assert await rest((await scene.connect())[0]) == b""
    scene.lead(Destination("a", DOWN.addresses + A.addresses))
    await scene.connect()
    await scene.arrivals[A].get()
    assert scene.forwarder.dropped == {DropReason.NO_LEADER: 1}


def test_limit_drops_further_clients_and_is_logged_once(caplog):
    @scenario(limit=1)
    async def exceed(scene):
        await scene.connect_to(A)
        for _ in range(2):
            assert await rest((await scene.connect())[0]) == b""
        assert (scene.forwarder.dropped, scene.forwarder.connections) == ({DropReason.LIMIT: 2}, 1)

    exceed(uvloop.run)
    assert [each.levelname for each in caplog.records] == ["WARNING"]


@scenario()
async def test_connections_use_keep_alive(scene):
    await scene.connect_to(A)
    assert scene.clients[0].transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


def test_manual_lists_every_metric():
    names = [line.split()[2] for line in render_metrics([]).splitlines() if line.startswith("# TYPE")]
    manual = (Path(__file__).parents[3] / "docs/proxy.md").read_text()
    assert names
    assert [name for name in names if f"| `{name}" not in manual] == []
