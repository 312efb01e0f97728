"""One websocket: pings, slow peers and broken sockets."""

import asyncio
import socket
import struct

import aiohttp
import pytest

from raftq_k8s.raft.membership import Rejection
from raftq_k8s.transport import frames, websocket
from raftq_k8s.transport.connection import ConnectionClosed
from raftq_k8s.transport.frames import CloseCode
from tests.support.raft.transport_nodes import (
    A,
    B,
    C,
    Connect,
    RawPeer,
    StartNode,
    connected_pair,
    forward,
    hello_of,
    logged_errors,
    raise_unexpected,
)
from tests.support.waiting import until


async def test_peer_without_answer_to_ping_is_lost(start_node: StartNode, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = await connected_pair(start_node)
    monkeypatch.setattr(websocket, "PING_INTERVAL_S", 0.1)  # of the next connection alone
    async with aiohttp.ClientSession() as session:
        ws = await session.ws_connect(f"ws://127.0.0.1:{a.transport.port}/raft", autoping=False)
        await RawPeer(ws).send(hello_of(C))
        await until(lambda: a.lost_peers == [C], "connected and lost")
    assert a.connected(b)


async def test_ping_on_closed_socket_is_no_error(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def too_late(*_: object) -> None:  # as after a freeze: the ping was read, and the socket has ended since
        raise aiohttp.ClientConnectionResetError("Cannot write to closing transport")

    a, b = await connected_pair(start_node)
    monkeypatch.setattr(aiohttp.ClientWebSocketResponse, "pong", too_late)
    monkeypatch.setattr(websocket, "PING_INTERVAL_S", 0.1)
    c = await start_node(C)
    c.discover(a)
    await until(lambda: c.lost_peers and a.lost_peers, "lost by both")
    assert a.connected(b)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


async def test_slow_peer_loses_messages_and_delays_nobody(start_node: StartNode, connect: Connect) -> None:
    a, c = await start_node(A), await start_node(C)
    a.discover(c)
    slow = await connect(a)
    await slow.send(hello_of(B))
    await until(lambda: a.transport.connected(B) and a.connected(c) and c.connected(a), "connected")
    slow.ws._conn.transport.pause_reading()  # type: ignore[union-attr]
    size = 1 << 20
    for request_id in range(60):
        a.transport.send(B, [forward(A, B, request_id, size)])
        a.transport.send(C, [forward(A, C, request_id)])
        await asyncio.sleep(0)
    await until(lambda: len(c.received) == 60, "the other peer has everything")
    dropped = a.transport.dropped_messages["full"]
    assert 0 < dropped < 60 - frames.MAX_QUEUE_BYTES // size + 2
    assert a.transport.connected(B)


async def test_reset_during_write_loses_peer_only(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    peer = await connect(a)
    await peer.send(hello_of(B))
    await until(lambda: a.transport.connected(B), "connected")
    transport = peer.ws._conn.transport  # type: ignore[union-attr]
    assert transport is not None
    transport.pause_reading()
    a.transport.send(B, [forward(A, B, 1, 1 << 20)] * 15)
    [written] = a.transport._websockets
    await until(lambda: written._websocket._req._protocol._paused, "the writer waits")  # type: ignore[union-attr]
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
    await until(lambda: a.lost_peers == [B], "lost")


@pytest.mark.parametrize("what", ["receive", "send_bytes"])
@pytest.mark.parametrize("side", [aiohttp.ClientWebSocketResponse, aiohttp.web.WebSocketResponse])
async def test_unexpected_socket_error_closes_that_socket(
    side: type, what: str, start_node: StartNode, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = await start_node(A), await start_node(B)
    with monkeypatch.context() as broken:
        broken.setattr(side, what, raise_unexpected)
        a.discover(b)
        await until(lambda: len(logged_errors(caplog, "connection", ZeroDivisionError)) > 1, "said, and tried again")
    await until(lambda: a.connected(b) and b.connected(a), "connected")


def test_close_reason_gives_the_kind_of_a_rejection() -> None:
    """By the kind a process knows that a later one has its volume."""
    closed = ConnectionClosed(CloseCode.REJECTED, "stale-process: another process was started on this volume")
    assert closed.rejection == Rejection("stale-process", "another process was started on this volume")
