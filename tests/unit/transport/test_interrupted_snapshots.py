"""A connection that breaks during a snapshot frees its chunks without the garbage collector."""

import socket
import struct

import pytest
import uvloop

from raftq_k8s.raft.messages import SnapshotChunk, SnapshotMetadata
from tests.support.memory import without_collector
from tests.support.raft.transport_nodes import connected_pair, started_nodes
from tests.support.waiting import until

INTERRUPTIONS = 10
CHUNK_BYTES = 256 << 10
CHUNKS = 8


def socket_transport(node):
    [peer] = node.transport._websockets
    return peer._websocket._writer.transport


async def interrupt(sender, receiver, ending):
    """Send chunks to a member that has stopped reading, and break the connection."""
    sending, receiving = socket_transport(sender), socket_transport(receiver)
    receiving.pause_reading()
    sending.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    names = sender.identity.member, receiver.identity.member
    metadata = SnapshotMetadata(1, 1, None, CHUNKS * CHUNK_BYTES, 0)
    for offset in range(0, metadata.size, CHUNK_BYTES):
        sender.transport.send(names[1], [SnapshotChunk(*names, 1, 1, metadata, offset, bytes(CHUNK_BYTES))])
    await until(sending.get_write_buffer_size, "the sender to wait")
    if ending == "timeout":
        [peer] = sender.transport._websockets
        peer._websocket._pong_not_received()
    elif ending == "close":
        receiving.write_eof()
    else:
        receiving.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        receiving.abort()
    await until(sending.is_closing, "the sender to give up")
    receiving.abort()


@pytest.mark.parametrize("ending", ["close", "reset", "timeout"])
@pytest.mark.parametrize("sent_by", ["dialer", "listener"])
def test_interrupted_snapshot_frees_its_chunks(sent_by, ending):
    async def scenario():
        with without_collector() as held_bytes:
            for _ in range(INTERRUPTIONS):
                async with started_nodes() as start_node:
                    nodes = await connected_pair(start_node)
                    await interrupt(*(nodes if sent_by == "dialer" else nodes[::-1]), ending)
            assert held_bytes() < CHUNK_BYTES

    uvloop.run(scenario())
