"""The buffers of real sockets: who gets more, who returns it, and what stalled connections hold."""

import asyncio
import logging
import socket
import struct
import time
from contextlib import suppress

import pytest

from raftq_k8s.proxy import buffers, sockets
from raftq_k8s.proxy.forwarder import DropReason
from raftq_k8s.proxy.memory_rules import BASE_BYTES, MAX_CHUNK_BYTES, MIN_CHUNK_BYTES, STALLED_S, USUAL_BYTES
from raftq_k8s.proxy.metrics import render_metrics
from tests.support.proxy_scene import BUDGET, NEVER_S, fill, play, read_to_end, reset, scenario
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(not buffers.ARE_RESIZABLE, reason="needs Linux 5.14")

SO_BUF_LOCK = 72
BOOKKEEPING_BYTES = 12 << 10
"""An allowance for the kernel's own data, and for the pages that it has reserved."""
GROWTH_BYTES = USUAL_BYTES - BASE_BYTES
ROOM_FOR_ONE_BYTES = 4 * GROWTH_BYTES
"""A supply from which one buffer, and no second one, gets the usual size."""


@pytest.fixture
def near(monkeypatch):
    monkeypatch.setattr(buffers, "round_trip_us", lambda _: 20)


@pytest.fixture
def distant(monkeypatch):
    monkeypatch.setattr(buffers, "round_trip_us", lambda _: 50_000)


async def connect(scene):
    """Return a new client, its application, and the proxy's connection between them."""
    before = set(scene.slots.relays)
    client, application = await scene.connect_sockets()
    (relay,) = scene.slots.relays - before
    return client, application, relay


async def transfer(sender, receiver, size):
    loop = asyncio.get_running_loop()
    sending = asyncio.ensure_future(loop.sock_sendall(sender, bytes(size)))
    while size:
        received = await loop.sock_recv(receiver, 1 << 20)
        assert received
        size -= len(received)
    await sending


def size_of(end):
    return end.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)


def is_locked(end):
    return bool(end.socket.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK))


def dropped_bytes(sender, end):
    """Return how much was sent and not accepted. The socket's own count of drops includes duplicates."""
    sent, repeated = struct.unpack("200x2Q", sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 216))
    (received,) = struct.unpack("128xQ", end.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 136))
    return sent - repeated - received


def let_time_pass(scene):
    scene.memory.check(time.monotonic() + NEVER_S)


async def grow(sender, receiver, end):
    while size_of(end) < USUAL_BYTES:
        await transfer(sender, receiver, 1 << 20)


def fill_while_the_proxy_cannot_run(sender):
    with suppress(BlockingIOError):
        while True:
            sender.send(bytes(1 << 16))


@scenario(["linux"])
async def test_round_trip_within_a_machine_is_measured(scene):
    _, _, relay = await connect(scene)
    assert 0 < buffers.round_trip_us(relay._leader.socket) < 1_000_000


@scenario(["linux"])
async def test_small_buffers_do_not_rule_out_window_scaling(scene):
    for peer in await scene.connect_sockets():
        assert peer.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[6] & 0xF > 0  # tcpi_snd_wscale


class ClampingSocket(socket.socket):
    """Imitates Linux 7.1, where the size of the receive buffer also sets the bound on the window."""

    def setsockopt(self, level, option, value):
        super().setsockopt(level, option, value)
        if (level, option) == (socket.SOL_SOCKET, socket.SO_RCVBUF):
            super().setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, value)


def test_windows_are_scaled_even_if_the_kernel_bounds_them_by_the_first_buffer():
    with ClampingSocket() as listener, ClampingSocket() as caller:
        sockets.configure(listener)
        sockets.configure(caller, sockets.LEADER_OPTIONS)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        caller.setblocking(True)
        caller.connect(listener.getsockname())
        scales = caller.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[6]
    assert scales & 0xF > 0  # tcpi_snd_wscale
    assert scales >> 4 > 0  # tcpi_rcv_wscale


@scenario(["linux"])
async def test_application_gets_segments_of_the_size_that_a_network_has(scene):
    _, application = await scene.connect_sockets()
    assert application.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1460


@pytest.mark.usefixtures("near")
@scenario(["linux"])
async def test_near_sender_takes_nothing_from_the_supply_unless_it_is_fast(scene):
    client, application, relay = await connect(scene)
    await transfer(application, client, 900_000)
    assert (scene.memory.available_bytes, scene.forwarder.slowed) == (BUDGET.supply_bytes, 0)
    fill_while_the_proxy_cannot_run(application)
    assert buffers.usage(relay._leader.socket).received_bytes <= BASE_BYTES + BOOKKEEPING_BYTES
    client, application, relay = await connect(scene)
    await grow(application, client, relay._leader)


@pytest.mark.usefixtures("distant")
@scenario(["linux"])
async def test_kernel_enlarges_the_buffer_of_a_distant_sender_until_it_closes(scene):
    client, application, relay = await connect(scene)
    while size_of(relay._client) <= 2 * USUAL_BYTES:
        await transfer(client, application, 1 << 20)
    assert scene.memory.available_bytes < BUDGET.supply_bytes - GROWTH_BYTES
    assert (size_of(relay._leader), is_locked(relay._client), scene.forwarder.slowed) == (BASE_BYTES, False, 0)
    reset(client)
    await until(lambda: scene.memory.available_bytes == BUDGET.supply_bytes)


@scenario(["linux"])
async def test_window_may_grow_with_the_buffer(scene):
    _, _, relay = await connect(scene)
    assert buffers.resize(relay._client.socket, USUAL_BYTES) == USUAL_BYTES
    assert relay._client.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) >= USUAL_BYTES // 2


def test_buffer_gets_more_than_the_limit_of_the_socket_option():
    class Capped(socket.socket):
        def setsockopt(self, level, option, value):
            is_size = (level, option) == (socket.SOL_SOCKET, socket.SO_RCVBUF)
            super().setsockopt(level, option, min(value, 212_992) if is_size else value)

    with socket.create_server(("127.0.0.1", 0)) as listener, Capped() as connection:
        connection.connect(listener.getsockname())
        assert buffers.resize(connection, 2 << 20) == pytest.approx(2 << 20, rel=0.01)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1


@pytest.mark.usefixtures("near")
@scenario(["linux"])
async def test_small_messages_for_a_reader_that_pauses_are_not_dropped(scene):
    client, application, relay = await connect(scene)
    await transfer(application, client, 60_000)  # Linux now expects large segments, and offers a window for them
    while not relay._client.is_full:
        application.send(bytes(500))
        await asyncio.sleep(0)
    with suppress(BlockingIOError):
        for _ in range(1000):
            application.send(bytes(500))
    assert (dropped_bytes(application, relay._leader), is_locked(relay._leader)) == (0, False)


@pytest.mark.usefixtures("distant")
@scenario(["linux"], limit=100)
async def test_idle_connections_leave_the_supply_to_an_active_one(scene):
    scene.memory.available_bytes = ROOM_FOR_ONE_BYTES
    for _ in range(4):
        client, application, relay = await connect(scene)
        await transfer(client, application, 14_000)
        assert (size_of(relay._client), scene.memory.available_bytes) == (USUAL_BYTES, 3 * GROWTH_BYTES)
        let_time_pass(scene)
    assert (scene.memory.available_bytes, scene.forwarder.slowed) == (ROOM_FOR_ONE_BYTES, 0)


@pytest.mark.usefixtures("near")
@scenario(["linux"], limit=100)
async def test_idle_connection_keeps_its_window_and_takes_its_share_again(scene):
    client, application, relay = await connect(scene)
    await grow(application, client, relay._leader)
    size = size_of(relay._leader)
    scene.memory.available_bytes = BASE_BYTES - size
    let_time_pass(scene)
    assert (scene.memory.available_bytes, size_of(relay._leader), is_locked(relay._leader)) == (0, size, False)
    await transfer(application, client, 200_000)
    assert scene.memory.available_bytes <= BASE_BYTES - size


@pytest.mark.usefixtures("near")
@scenario(["linux"], limit=1)
async def test_idle_window_is_revoked_if_the_open_connections_need_all_memory(scene):
    client, application, relay = await connect(scene)
    await grow(application, client, relay._leader)
    scene.memory.available_bytes = BASE_BYTES - size_of(relay._leader)
    let_time_pass(scene)
    fill_while_the_proxy_cannot_run(application)
    assert buffers.usage(relay._leader.socket).received_bytes <= BASE_BYTES + (64 << 10) + BOOKKEEPING_BYTES
    assert size_of(relay._leader) == BASE_BYTES
    scene.memory.available_bytes = BUDGET.supply_bytes
    scene.memory.check(0)
    assert is_locked(relay._leader)
    await until(lambda: not is_locked(relay._leader), "that the active buffer gets its size back")
    assert (size_of(relay._leader) > USUAL_BYTES, scene.forwarder.slowed) == (True, 1)


@pytest.mark.usefixtures("near")
@scenario(["linux"], limit=4)
async def test_all_buffers_are_locked_only_while_the_supply_is_used_up_by_a_crowd(scene):
    def locks():
        return {is_locked(end) for relay in scene.slots.relays for end in (relay._client, relay._leader)}

    def locks_with(available_bytes):
        scene.memory.available_bytes = available_bytes
        let_time_pass(scene)
        return locks()

    await connect(scene)
    await connect(scene)
    assert locks_with(0) == {False}
    await connect(scene)
    assert locks_with(BUDGET.supply_bytes // 4) == {False}
    assert locks_with(0) == {True}
    client, application, _ = await connect(scene)
    await transfer(application, client, 100_000)
    assert (locks(), scene.forwarder.slowed) == ({True}, 1)
    assert locks_with(BUDGET.supply_bytes // 4) == {True}
    assert locks_with(BUDGET.supply_bytes) == {False}


@pytest.mark.usefixtures("distant")
def test_active_connection_keeps_its_buffer_and_the_next_one_is_counted_as_slowed(caplog):
    async def steps(scene):
        first, *others = [await connect(scene) for _ in range(3)]
        await transfer(*first[:2], 14_000)
        scene.memory.available_bytes = 0
        for client, application, relay in others:
            slowed_before = scene.forwarder.slowed
            while scene.forwarder.slowed == slowed_before:
                await transfer(client, application, 1 << 20)
            await transfer(client, application, 1 << 20)
            assert size_of(relay._client) < USUAL_BYTES
        assert size_of(first[2]._client) == USUAL_BYTES
        assert f'raftq_proxy_memory_slowdowns_total{{port="{scene.port}"}} 2\n' in render_metrics([scene.forwarder])
        scene.memory.available_bytes = BUDGET.supply_bytes
        await grow(client, application, relay._client)

    play(steps)
    assert [each.levelno for each in caplog.records if "memory" in each.message] == [logging.WARNING]


@pytest.mark.usefixtures("distant")
@pytest.mark.parametrize("has_stalled", [False, True], ids=["paused", "stalled"])
def test_full_buffer_never_shrinks_and_is_closed_only_for_a_connection_that_needs_it(has_stalled):
    async def steps(scene):
        client, application, relay = await connect(scene)
        sent = await fill(client)
        scene.memory.available_bytes = 0
        await until(lambda: scene.stay_silent(STALLED_S if has_stalled else 1) or relay.silent_s)
        let_time_pass(scene)
        slowed_before = scene.forwarder.slowed
        other_client, other_application, _ = await connect(scene)
        await transfer(other_client, other_application, 14_000)
        assert not relay.is_closed
        while not (relay.is_closed or scene.forwarder.slowed > slowed_before):
            await transfer(other_client, other_application, 1 << 20)
        assert (relay.is_closed, scene.forwarder.dropped[DropReason.MEMORY]) == (has_stalled, int(has_stalled))
        if not has_stalled:
            assert size_of(relay._client) >= USUAL_BYTES
            client.shutdown(socket.SHUT_WR)
            assert await read_to_end(application) == (sent, False)

    play(steps)


@pytest.mark.usefixtures("near")
@pytest.mark.parametrize("chunk_bytes", [MIN_CHUNK_BYTES, MAX_CHUNK_BYTES])
def test_stalled_connection_holds_one_buffer_and_one_chunk_in_each_direction(chunk_bytes):
    async def steps(scene):
        scene.memory.budget = BUDGET._replace(chunks_bytes=chunk_bytes)
        scene.memory.chunk_bytes = chunk_bytes
        client, application, relay = await connect(scene)
        await fill(client)
        await fill(application)
        bound = 2 * (BASE_BYTES + min(chunk_bytes, BASE_BYTES) + BOOKKEEPING_BYTES)
        await until(lambda: BASE_BYTES < relay.held_bytes() <= bound, "that the bytes in flight are acknowledged")
        assert not relay._client.held + relay._leader.held

    play(steps)


@pytest.mark.usefixtures("near")
@scenario(["linux"])
async def test_chunks_are_smaller_only_while_many_directions_are_blocked(scene):
    scene.memory.budget = BUDGET._replace(chunks_bytes=MAX_CHUNK_BYTES)
    connections = [await connect(scene) for _ in range(3)]
    for _, application, _ in connections:
        await fill(application)
    await until(lambda: scene.memory.chunk_bytes == MAX_CHUNK_BYTES // 4)
    for client, _, _ in connections:
        reset(client)
    await until(lambda: scene.memory.chunk_bytes == MAX_CHUNK_BYTES)


@pytest.mark.usefixtures("near")
@scenario(["linux"])
async def test_stalled_connection_is_closed_if_the_blocked_ones_exceed_the_budget(scene):
    idle, stalled = await connect(scene), await connect(scene)
    await fill(stalled[1])
    scene.memory.budget = BUDGET._replace(total_bytes=BASE_BYTES // 2)
    await until(lambda: let_time_pass(scene) or stalled[2].is_closed)
    assert (await read_to_end(stalled[0]))[1]
    assert scene.forwarder.dropped == {DropReason.MEMORY: 1}
    await transfer(*idle[:2], 100_000)
