"""The memory of stalled connections, in the kernel and in the process."""

import asyncio
import platform
import socket
import struct

import pytest
import yaml

from raftq_k8s.proxy.buffers import BUSY_BYTES, LARGE, SMALL, SUPPLY_BYTES, large_buffers_for
from raftq_k8s.proxy.server import MAX_CONNECTIONS
from tests.support.paths import REPOSITORY
from tests.support.proxy_scene import fill, play, reset, scenario
from tests.support.waiting import until

SO_MEMINFO = 55
BOOKKEEPING_BYTES = 6 << 10
"""An allowance for the kernel's own data in each direction."""
PROCESS_BYTES = 64 << 20


def held_bytes(source, sink):
    received, *_ = struct.unpack("6I", source.socket.getsockopt(socket.SOL_SOCKET, SO_MEMINFO, 24))
    *_, queued = struct.unpack("6I", sink.socket.getsockopt(socket.SOL_SOCKET, SO_MEMINFO, 24))
    return received + len(sink.held) + queued


@pytest.mark.parametrize(("large_buffers", "sizes"), [(0, SMALL), (2, LARGE)], ids=["small", "large"])
def test_stalled_connection_holds_no_more_than_its_buffers(large_buffers, sizes):
    async def steps(scene):
        scene.slots.large_buffers.available_bytes = large_buffers * LARGE.extra_bytes
        for sender in await scene.connect_sockets():
            await fill(sender)
        (relay,) = scene.slots.relays
        ends, bound = (relay._client, relay._leader), sizes.total_bytes + BOOKKEEPING_BYTES
        # Bytes in flight count until they are acknowledged.
        await until(lambda: max(held_bytes(*ends), held_bytes(*ends[::-1])) <= bound, "bounded buffers")

    play(steps)


@scenario()
async def test_only_a_busy_direction_gets_large_buffers_and_returns_them(scene):
    client, application = await scene.connect_sockets()
    client.send(b"GET")
    await fill(application)
    assert scene.slots.large_buffers.available_bytes <= SUPPLY_BYTES - LARGE.extra_bytes
    (relay,) = scene.slots.relays
    assert relay._client.buffers is SMALL
    reset(client)
    await until(lambda: scene.slots.large_buffers.available_bytes == SUPPLY_BYTES)


@pytest.mark.parametrize("is_swept", [False, True], ids=["distant sender", "pooled connection"])
def test_small_pieces_make_a_direction_busy_unless_they_are_far_apart(is_swept):
    async def steps(scene):
        client, application = await scene.connect_sockets()
        for _ in range(BUSY_BYTES // 1024):
            client.send(bytes(1024))
            assert len(await asyncio.get_running_loop().sock_recv(application, 1024)) == 1024
            if is_swept:
                scene.slots.sweep(2.0)
        assert (scene.slots.large_buffers.available_bytes == SUPPLY_BYTES) is is_swept

    play(steps)


def test_distant_senders_get_more_but_leave_half_of_the_supply():
    assert large_buffers_for(500, SUPPLY_BYTES) == LARGE
    assert large_buffers_for(50_000, SUPPLY_BYTES).receive_bytes == 2 << 20
    assert large_buffers_for(50_000, SUPPLY_BYTES // 2) == LARGE
    assert large_buffers_for(50_000, LARGE.extra_bytes - 1) is SMALL


@pytest.mark.skipif(tuple(map(int, platform.release().split(".")[:2])) < (5, 14), reason="needs Linux 5.14")
@scenario()
async def test_small_buffers_do_not_rule_out_window_scaling(scene):
    for peer in await scene.connect_sockets():
        assert peer.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[6] & 0xF > 0  # tcpi_snd_wscale


def test_connection_limit_fits_the_memory_limit_of_the_chart():
    limit = yaml.safe_load((REPOSITORY / "deploy/helm/raftq/values.yaml").read_text())["resources"]["limits"]["memory"]
    small = 2 * MAX_CONNECTIONS * (SMALL.total_bytes + BOOKKEEPING_BYTES)
    assert PROCESS_BYTES + small + SUPPLY_BYTES <= int(limit.removesuffix("Mi")) << 20
