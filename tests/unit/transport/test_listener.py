"""The port for members: limits of pending connections, and input of strangers."""

import asyncio
import contextlib
import socket

import aiohttp
import pytest

from raftq_k8s.transport import frames, listener
from raftq_k8s.util.agent_address import describe_other_server
from tests.support.raft.transport_nodes import (
    DEADLINE_S,
    KEY,
    UPGRADE,
    A,
    B,
    Connect,
    RawPeer,
    StartNode,
    connected_pair,
    forward,
    hello_of,
    reads_pending_connection,
    reset,
)
from tests.support.waiting import until


async def test_requests_without_websocket_are_answered_and_counted(start_node: StartNode) -> None:
    a = await start_node(A)
    base = f"http://127.0.0.1:{a.transport.port}"
    async with aiohttp.ClientSession() as session:
        for path in ("/raft", "/"):
            async with session.get(base + path) as response:
                assert response.status == 426
                assert "7480" in describe_other_server(response.status, await response.read()), "the port of the API"
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await session.ws_connect(base + "/elsewhere")
    assert a.transport.invalid_frames == {"not-websocket": 3}
    reader, writer = await asyncio.open_connection("127.0.0.1", a.transport.port)
    writer.write(b"\x16\x03\x01 this is no HTTP\r\n\r\n")
    async with asyncio.timeout(DEADLINE_S):
        assert b"400" in await reader.read()
    writer.close()
    assert a.transport.invalid_frames == {"not-websocket": 3, "not-http": 1}


async def test_silent_connections_are_closed(
    start_node: StartNode, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await start_node(A)
    member = await connect(a)
    await member.send(hello_of(B))
    await until(lambda: a.transport.connected(B), "connected")
    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT_S", 0.1)
    for request in UPGRADE + KEY + b"\r\n\r\n", b"GET /raft HTTP/1.1\r\nHost: ":
        reader, writer = await asyncio.open_connection("127.0.0.1", a.transport.port)
        writer.write(request)
        async with asyncio.timeout(DEADLINE_S):
            with contextlib.suppress(ConnectionError):  # the time may be over before it is read
                await reader.read()
        writer.close()
    assert a.transport.invalid_frames == {"no-hello": 2}
    assert a.transport.connected(B)


async def test_pending_connection_is_read_up_to_limit(
    start_node: StartNode, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT_S", 1.0)
    a = await start_node(A)
    peer = await connect(a)
    assert reads_pending_connection(a)
    shouting = asyncio.create_task(peer.ws.send_bytes(bytes(frames.MAX_MESSAGE_BYTES)))
    await until(lambda: not reads_pending_connection(a), "left unread")
    await until(lambda: a.transport.invalid_frames == {"no-hello": 1}, "sent off")
    await asyncio.wait([shouting])


async def test_data_sent_during_handshake_is_read_afterwards(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    a.handshake_gate = asyncio.Event()
    peer = await connect(a)
    await peer.send(hello_of(B))
    sending = asyncio.create_task(send_many(peer, 40))
    await until(lambda: not reads_pending_connection(a), "left unread")
    assert a.received == []
    a.handshake_gate.set()
    await until(lambda: len(a.received) == 40, "all of it")
    assert a.transport.invalid_frames == {}
    await sending


async def send_many(peer: RawPeer, count: int) -> None:
    for request_id in range(count):
        await peer.send(forward(B, A, request_id, 256 << 10))


async def test_pending_connections_do_not_keep_member_out(start_node: StartNode) -> None:
    a, b = await start_node(A), await start_node(B)
    crowd = [
        await asyncio.open_connection("127.0.0.1", a.transport.port)
        for _ in range(listener.MAX_PENDING_CONNECTIONS + 3)
    ]
    await until(lambda: a.transport.invalid_frames == {"crowded": 3}, "the first three are sent off")
    b.discover(a)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    for _, writer in crowd:
        writer.close()


@pytest.mark.parametrize(
    "upgrade",
    [
        UPGRADE + b"\xff\xfe" + KEY,
        UPGRADE + KEY + b"\r\nSec-WebSocket-Protocol: \xff",
        UPGRADE + KEY + b"\r\nSec-WebSocket-Extensions: permessage-deflate; server_max_window_bits=\xff",
        UPGRADE + KEY + b"\r\nRaftq-Challenge: \xff",
        UPGRADE.replace(b"/raft", b"http://[/raft") + KEY,
    ],
    ids=range(5),
)
async def test_invalid_upgrade_does_not_end_node(upgrade: bytes, start_node: StartNode) -> None:
    a = await start_node(A)
    reader, writer = await asyncio.open_connection("127.0.0.1", a.transport.port)
    writer.write(upgrade + b"\r\n\r\n" + b"\x82\x80\x00\x00\x00\x00")  # and an empty frame
    async with asyncio.timeout(DEADLINE_S):
        await reader.read()
    writer.close()
    assert sum(a.transport.invalid_frames.values()) == 1


async def test_reset_at_any_point_does_not_end_node(start_node: StartNode) -> None:
    a = await start_node(A)
    said = UPGRADE + KEY + b"\r\n\r\n" + b"\x89\x80\x00\x00\x00\x00" * 50  # pings, which are to be answered
    for length in range(0, len(said) + 1, 7):
        with socket.create_connection(("127.0.0.1", a.transport.port)) as sock:
            sock.sendall(said[:length])
            await asyncio.sleep(0)
            reset(sock)
    await until(lambda: not a.transport._listener._pending and not a.open_connections(), "all of them forgotten")


async def test_oversized_request_is_closed_without_log(start_node: StartNode, caplog: pytest.LogCaptureFixture) -> None:
    a = await start_node(A)
    reader, writer = await asyncio.open_connection("127.0.0.1", a.transport.port)
    writer.write(b"GET /raft HTTP/1.1\r\nHost: x\r\nX: " + b"x" * listener.MAX_HANDSHAKE_BYTES)
    async with asyncio.timeout(DEADLINE_S):
        with contextlib.suppress(ConnectionError):
            await reader.read()
    writer.close()
    await until(lambda: not a.transport._listener._pending, "forgotten")
    assert a.transport.invalid_frames == {"not-http": 1}
    assert caplog.messages == []


async def test_connections_have_lower_descriptors_than_listener(start_node: StartNode) -> None:
    """So Linux closes the listener of a killed process first."""
    a, _ = await connected_pair(start_node)
    [connection] = a.transport._websockets
    [listening] = a.transport._listener._sockets.sockets  # type: ignore[union-attr]
    assert connection._websocket.get_extra_info("socket").fileno() < listening.fileno()
