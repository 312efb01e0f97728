"""The memory of stalled connections, in the kernel and in the process."""

import socket
import struct

import pytest
import yaml

from raftq_k8s.proxy.buffers import LARGE, MAX_LARGE, SMALL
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
        scene.slots.large_buffers.available = large_buffers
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
    assert scene.slots.large_buffers.available == MAX_LARGE - 1
    reset(client)
    await until(lambda: scene.slots.large_buffers.available == MAX_LARGE)


def test_connection_limit_fits_the_memory_limit_of_the_chart():
    limit = yaml.safe_load((REPOSITORY / "deploy/helm/raftq/values.yaml").read_text())["resources"]["limits"]["memory"]
    small = 2 * MAX_CONNECTIONS * (SMALL.total_bytes + BOOKKEEPING_BYTES)
    large = MAX_LARGE * (LARGE.total_bytes - SMALL.total_bytes)
    assert PROCESS_BYTES + small + large <= int(limit.removesuffix("Mi")) << 20
