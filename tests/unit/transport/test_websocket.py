"""Connections between members over loopback: dialing, handshake, duplicates, loss and errors."""

import asyncio
import base64
import contextlib
import hashlib
import logging
import time
from copy import replace

import aiohttp
import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.raft.membership import Hello, Rejection
from raftq_k8s.raft.types import BootId, ClusterId, MemberId
from raftq_k8s.storage.volume import MemoryVolume
from raftq_k8s.transport import connection, frames, websocket
from raftq_k8s.transport.connection import ConnectionClosed
from raftq_k8s.transport.crash_detection import AnsweredDial
from raftq_k8s.transport.dialer import HostPort
from raftq_k8s.transport.frames import CloseCode
from raftq_k8s.transport.websocket import WebsocketTransport
from tests.support.prerequisites import IPV6
from tests.support.raft.transport_nodes import (
    DEADLINE_S,
    A,
    B,
    C,
    ChangingResolver,
    Connect,
    SimulatedNode,
    StartNode,
    connected_pair,
    forward,
    hello_of,
    identity,
    logged_errors,
    raise_unexpected,
    started_process,
)
from tests.support.waiting import until


async def test_messages_of_one_iteration_arrive_in_order_in_one_frame(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    for request_id in range(6):
        a.transport.send(B, [forward(A, B, request_id)])
    await until(lambda: len(b.received) == 6, "six messages")
    assert b.received == [forward(A, B, request_id) for request_id in range(6)]
    assert b.frames == [6]
    b.transport.send(A, [forward(B, A, 7)])
    await until(lambda: a.received, "an answer on the same connection")


@pytest.mark.parametrize("repetition", range(10))
async def test_one_connection_stays_when_both_dial(start_node: StartNode, repetition: int) -> None:
    a, b = await start_node(A), await start_node(B)
    a.discover(b)
    b.discover(a)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    await until(lambda: a.open_connections() == b.open_connections() == 1, "one connection")
    a.transport.send(B, [forward(A, B, 1)])
    b.transport.send(A, [forward(B, A, 1)])
    await until(lambda: a.received and b.received, "messages both ways")
    assert a.lost_peers == b.lost_peers == []
    (closed,) = a.transport._websockets
    await closed.close(4999, "again")
    await until(lambda: closed not in a.transport._websockets, "closed")
    await until(lambda: a.connected(b) and b.connected(a), "connected again")
    await until(lambda: a.open_connections() == b.open_connections() == 1, "one connection again")


async def test_connection_dialed_by_lower_name_stays(start_node: StartNode) -> None:
    a, b = await start_node(A), await start_node(B)
    a.handshake_gate = b.handshake_gate = asyncio.Event()
    a.discover(b)
    b.discover(a)
    await until(lambda: len(a.hellos) == len(b.hellos) == 2, "both sockets said hello")
    a.handshake_gate.set()
    await until(lambda: a.open_connections() == b.open_connections() == 1, "one connection")
    assert [line.dialed_by for line in a.transport._peers[B].connections] == [A]
    assert [line.dialed_by for line in b.transport._peers[A].connections] == [A]
    assert a.lost_peers == b.lost_peers == []


async def test_three_members_connect(start_node: StartNode) -> None:
    nodes = [await start_node(A), await start_node(B), await start_node(C)]
    for one in nodes:
        one.discover(*(other for other in nodes if other is not one))
    await until(lambda: all(one.open_connections() == 2 for one in nodes), "two connections each")
    await until(lambda: all(x.connected(y) for x in nodes for y in nodes if x is not y), "all pairs")
    assert [one.lost_peers for one in nodes] == [[], [], []]


async def test_peer_restarted_at_another_address_is_found(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    await b.transport.close()
    await until(lambda: a.lost_peers == [B], "lost")
    assert b.lost_peers == []
    again = await start_node(B, 2)
    a.discover(again)
    await until(lambda: a.connected(again) and again.connected(a), "connected")
    assert a.lost_peers == [B]


async def test_newer_process_replaces_older_without_loss(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    old = await connect(a)
    await old.send(hello_of(B, 1))
    await until(lambda: a.transport.connected(B), "connected")
    young = await connect(a)
    await young.send(hello_of(B, 2))
    assert (await old.wait_closed())[0] == CloseCode.DUPLICATE
    a.transport.send(B, [forward(A, B, 1)])
    assert isinstance((await young.receive())[0], Hello)
    assert await young.receive() == []
    assert await young.receive() == [forward(A, B, 1)]
    assert a.lost_peers == []
    await young.ws.close()
    await until(lambda: a.lost_peers == [B], "lost once")


async def test_killed_peer_is_lost_at_once(start_node: StartNode) -> None:
    a = await start_node(A)
    async with started_process(a) as peer:
        peer.process.kill()
        started = time.monotonic()
        await until(lambda: a.lost_peers == [B], "lost")
        assert time.monotonic() - started < connection.PING_INTERVAL_S


async def test_rejected_peer_is_dialed_with_backoff_and_logged_once(
    start_node: StartNode, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = await start_node(A), await start_node(B)
    b.rejection = Rejection("cluster", "you belong to another cluster")
    started = time.monotonic()
    a.discover(b)
    await until(lambda: len(b.hellos) >= 4, "a second dial")
    assert time.monotonic() - started > 0.025 + 0.05
    [warning] = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert B in warning
    assert b.rejection.reason in warning
    assert not b.connected(a)
    assert b.lost_peers == []
    b.rejection = None
    await until(lambda: a.connected(b) and b.connected(a), "both nodes to connect again")


async def test_rejected_node_learns_kind_and_reason(start_node: StartNode) -> None:
    a, b = await start_node(A), await start_node(B)
    rejection = Rejection("removed", "this incarnation was removed: for good")
    b.rejection = rejection
    a.discover(b)
    await until(lambda: a.rejections, "the rejected node to dial and learn of its rejection")
    assert a.rejections[0] == (b.identity, rejection)
    b.discover(a)
    before = len(a.rejections)
    await until(lambda: len(a.rejections) > before + 1, "the rejecting node to dial and reject again")
    assert set(a.rejections) == {(b.identity, rejection)}
    assert b.rejections == []
    b.rejection = None
    await until(lambda: a.connected(b) and b.connected(a), "both nodes to connect again")


async def test_disconnected_process_learns_reason(start_node: StartNode) -> None:
    a, b = await start_node(A), await start_node(B)
    a.discover(b)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    b.rejection = Rejection("removed", "by the log")
    b.transport.disconnect(replace(a.identity, boot=BootId("another")), b.rejection)
    b.transport.disconnect(replace(a.identity, member=MemberId("raftq-z")), b.rejection)
    await asyncio.sleep(0.05)
    assert b.connected(a)
    b.transport.disconnect(a.identity, b.rejection)
    await until(lambda: a.rejections and b.lost_peers, "the rejection and the lost connection")
    assert a.rejections[0] == (b.identity, b.rejection)
    assert not b.connected(a)
    b.rejection = None
    await until(lambda: a.connected(b) and b.connected(a), "both nodes to connect again")


async def test_long_rejection_is_cut_at_a_character(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    a.rejection = Rejection("cluster", "é" * 200)
    peer = await connect(a)
    await peer.send(hello_of(B))
    code, reason = await peer.wait_closed()
    assert (code, reason) == (CloseCode.REJECTED, "cluster: " + "é" * 57)
    assert not a.transport.connected(B)
    assert a.lost_peers == []
    assert a.transport.invalid_frames == {}


async def test_60_rejection_comes_from_current_identity_of_peer(start_node: StartNode, connect: Connect) -> None:
    """The first hello of a blank member names no cluster; the rejection must count as one of its cluster."""
    a = await start_node(A)
    peer = await connect(a)
    current = identity(B)
    blank = replace(current, cluster=None)
    await peer.send(replace(hello_of(B), identity=blank))
    await peer.send(replace(hello_of(B), identity=current))
    await until(lambda: len(a.hellos) == 2, "both hellos to be received")
    await peer.ws.close(code=CloseCode.REJECTED, message=b"removed: why")
    await until(lambda: bool(a.rejections), "the rejection")
    assert a.rejections == [(current, Rejection("removed", "why"))]


async def test_peer_without_common_protocol_version_is_rejected(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    peer = await connect(a)
    await peer.send(hello_of(B, minimum=2, maximum=4))
    code, reason = await peer.wait_closed()
    assert code == CloseCode.REJECTED
    assert ConnectionClosed(code, reason).rejection.kind == "version"
    assert a.hellos == []


async def test_messages_wait_for_end_of_handshake(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    a.handshake_gate = asyncio.Event()
    peer = await connect(a)
    await peer.send(hello_of(B))
    await peer.send(forward(B, A, 1))
    await until(lambda: a.hellos, "the hello arrived")
    assert isinstance((await peer.receive())[0], Hello)
    assert not a.transport.connected(B)
    assert a.received == []
    a.handshake_gate.set()
    await until(lambda: a.received == [forward(B, A, 1)], "the message behind it")


async def test_changed_hello_needs_another_handshake(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    a.identity = replace(a.identity, cluster=ClusterId("c2"))
    b.handshake_gate = asyncio.Event()
    a.transport.hello_changed()
    a.transport.send(B, [forward(A, B, 1)])
    await until(lambda: len(b.hellos) == 2, "another handshake")
    assert b.hellos[1].identity.cluster == "c2"
    assert b.received == []
    b.handshake_gate.set()
    await until(lambda: b.received, "the message behind it")
    assert (a.lost_peers, b.lost_peers) == ([], [])


@pytest.mark.parametrize(
    ("kind", "messages"),
    [
        ("misaddressed", [forward(C, A, 1)]),
        ("misaddressed", [forward(B, A, 1), forward(B, C, 2)]),
        ("misaddressed", [forward(B, A, 1), hello_of(B)]),
        ("another-process", [hello_of(C)]),
        ("another-process", [hello_of(B, 2)]),
        ("undecodable", ["nonsense"]),
        ("undecodable", [["append?", "raftq-b"]]),
    ],
)
async def test_invalid_frame_closes_connection_and_is_counted(
    kind: str, messages: list[object], start_node: StartNode, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    a = await start_node(A)
    peer = await connect(a)
    await peer.send(hello_of(B))
    await until(lambda: a.transport.connected(B), "connected")
    await peer.send(*messages)
    assert (await peer.wait_closed())[0] == CloseCode.INVALID_FRAME
    await until(lambda: a.lost_peers == [B], "lost")
    assert a.transport.invalid_frames == {kind: 1}
    assert a.received == []
    assert not caplog.records


async def test_text_and_oversized_frames_are_invalid(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    text = await connect(a)
    await text.send(hello_of(B))
    await text.ws.send_str("hello")
    assert (await text.wait_closed())[0] == CloseCode.INVALID_FRAME
    long = await connect(a)
    await long.send(hello_of(C))
    with contextlib.suppress(ConnectionError):  # it may be cut off in the middle
        await long.ws.send_bytes(b"x" * (frames.MAX_FRAME_BYTES + 1))
    await long.wait_closed()
    await until(lambda: a.transport.invalid_frames == {"text": 1, "too-large": 1}, "both counted")
    await until(lambda: sorted(a.lost_peers) == [B, C], "both lost")


async def test_first_frame_must_be_hello(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    peer = await connect(a)
    await peer.send(forward(B, A, 1))
    assert (await peer.wait_closed())[0] == CloseCode.INVALID_FRAME
    assert a.transport.invalid_frames == {"no-hello": 1}
    assert a.received == []


async def test_own_name_is_rejected(start_node: StartNode, connect: Connect) -> None:
    a = await start_node(A)
    peer = await connect(a)
    await peer.send(hello_of(A))
    assert (await peer.wait_closed())[0] == CloseCode.REJECTED
    assert a.hellos == []


async def test_messages_without_connection_are_dropped_and_counted(start_node: StartNode) -> None:
    a = await start_node(A)
    a.transport.send(B, [forward(A, B, 1), forward(A, B, 2)])
    assert a.transport.dropped_messages == {"unconnected": 2}
    assert not a.transport.connected(B)


async def test_name_is_resolved_for_each_dial_and_last_address_survives_dns(start_node: StartNode) -> None:
    names = ChangingResolver()
    b = await start_node(B)
    a = await start_node(A, resolver=names)
    a.transport.peer_discovered(B, "raftq-b.raftq", b.transport.port)
    await until(lambda: names.asked >= 2, "asked again though there was no answer")
    names.addresses = ["127.0.0.2", "127.0.0.1"]  # the first does not answer
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    names.addresses = []
    asked = names.asked
    await next(iter(b.transport._websockets)).close(4999, "again")
    await until(lambda: a.lost_peers == [B], "lost")
    await until(lambda: a.connected(b) and b.connected(a), "connected by the last good address")
    assert names.asked > asked


async def test_host_of_peer_is_where_it_answered_a_dial(start_node: StartNode) -> None:
    """An accepted connection may come from a proxy, as behind a service mesh."""
    names = ChangingResolver()
    a, b = await start_node(A), await start_node(B, resolver=names)
    a.discover(b)
    await until(lambda: b.connected(a), "connected")
    assert (a.transport.remote_host(B), b.transport.remote_host(A)) == ("127.0.0.1", None)
    names.addresses = ["127.0.0.1"]
    b.transport.peer_discovered(A, "raftq-a.raftq", a.transport.port)
    await until(lambda: b.transport.remote_host(A) == "127.0.0.1", "the peer to answer a dial")
    await until(lambda: a.open_connections() == b.open_connections() == 1, "the second connection to be closed")
    assert a.lost_peers == b.lost_peers == []


async def test_host_of_connected_peer_is_learned_without_dns(start_node: StartNode) -> None:
    a, b = await start_node(A), await start_node(B, resolver=ChangingResolver())
    b.transport.peer_discovered(A, "raftq-a.raftq", a.transport.port)
    a.discover(b)
    await until(lambda: b.transport.remote_host(A) == "127.0.0.1", "the peer to answer where it comes from")


async def test_host_of_peer_stays_known_without_dns(start_node: StartNode) -> None:
    names = ChangingResolver()
    a, b = await start_node(A), await start_node(B, resolver=names)
    names.addresses = ["127.0.0.1"]
    b.transport.peer_discovered(A, "raftq-a.raftq", a.transport.port)
    await until(lambda: b.connected(a), "connected")
    names.addresses = []
    await a.transport.close()
    await until(lambda: b.lost_peers, "lost")
    assert b.transport.remote_host(A) == "127.0.0.1"
    b.transport.peer_away(A)
    assert b.transport.remote_host(A) is None


@pytest.mark.parametrize(
    ("where", "what"),
    [(websocket, "resolve_address"), (WebsocketTransport, "_add_connection"), (frames.SendQueue, "take")],
    ids=["dialing", "handshake", "writing"],
)
async def test_unexpected_error_ends_node(
    where: object, what: str, start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = await start_node(A), await start_node(B)
    monkeypatch.setattr(where, what, raise_unexpected)
    a.discover(b)
    await until(lambda: a.failures, "the failure to be reported")
    await asyncio.gather(a.transport.close(), b.transport.close())  # each task that the error has ended reports it
    assert {type(failure) for failure in a.failures + b.failures} == {ZeroDivisionError}
    assert bool(b.failures) == (what != "resolve_address")
    assert b.transport.invalid_frames == {}
    a.failures = b.failures = []


async def test_unexpected_error_in_accepted_connection_ends_node(
    start_node: StartNode, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await start_node(A)
    monkeypatch.setattr(a, "receive", raise_unexpected)
    peer = await connect(a)
    await peer.send(hello_of(B))
    await peer.send(forward(B, A, 1))
    assert (await peer.wait_closed())[0] == CloseCode.INTERNAL_ERROR
    await until(lambda: a.failures, "the failure to be reported")
    assert [type(failure) for failure in a.failures] == [ZeroDivisionError]
    assert a.transport.invalid_frames == {}
    a.failures.clear()


async def test_failure_of_transport_reaches_library_user(monkeypatch: pytest.MonkeyPatch) -> None:
    transport = WebsocketTransport(A, "127.0.0.1", 0)
    raft = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(A), transport=transport)
    await raft.dispatch("serviceStarted", {"node": {"id": A, "time": 1}})
    await until(lambda: raft.get_leader() == A, "it leads")
    monkeypatch.setattr(websocket, "resolve_address", raise_unexpected)
    transport.peer_discovered(B, "127.0.0.1", 1)
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(ZeroDivisionError, match="unexpected"):
            await raft.failure
    assert raft.get_leader() is None
    await raft.destroy()


ACCEPTED = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: "


INVALID_RESPONSES = [
    b"",
    b"\x16\x03\x01\x00",
    b"HTTP/1.1 101 Switching Protocols\r\n\r\n",
    b"HTTP/1.1 200 \xff\xfe\r\nContent-Length: -1\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 4\r\n\r\nnope",
    b"HTTP/1.1 200 OK\r\nContent-Type: \xff;charset=\xff\r\nSet-Cookie: \xff=\xff;max-age=x;domain=[\r\n\r\n",
    *(
        b"HTTP/1.1 302 Found\r\nContent-Length: 0\r\nLocation: %s\r\n\r\n" % location
        for location in (
            b"",
            b"http://%s/" % (b"x" * 70),
            b"http://[",
            b"http://x:99999/",
            b"file:///",
            b"http://\xc4\x87@h/",
        )
    ),
]


class InvalidServer:
    """Server that answers each request with the same bytes, with `accepts` after a valid websocket upgrade."""

    def __init__(self, response: bytes, accepts: bool = False) -> None:
        self._response = response
        self._accepts = accepts
        self.attempts = 0

    async def __aenter__(self) -> int:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        port: int = self._server.sockets[0].getsockname()[1]
        return port

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            request = await reader.readuntil(b"\r\n\r\n")
            if self._accepts:
                key = request.partition(b"Sec-WebSocket-Key: ")[2].partition(b"\r\n")[0]
                proof = hashlib.sha1(key + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()
                writer.write(ACCEPTED + base64.b64encode(proof) + b"\r\n\r\n")
            writer.write(self._response)
            await writer.drain()
        self.attempts += 1
        writer.transport.abort()


@pytest.mark.parametrize("answer", INVALID_RESPONSES, ids=range(len(INVALID_RESPONSES)))
async def test_invalid_response_to_dial_does_not_end_node(answer: bytes, start_node: StartNode) -> None:
    a = await start_node(A)
    server = InvalidServer(answer)
    async with server as port:
        a.transport.peer_discovered(B, "127.0.0.1", port)
        await until(lambda: server.attempts > 1, "a second dial")
    assert not a.transport.connected(B)


INVALID_WEBSOCKET_FRAMES = [
    b"\x82\x03\xdd\xff\xff",
    b"\x81\x01\xff",
    b"\xf2\x01x",
    b"\x88\x01x",
    b"\x88\x04\x0f\xa1\xff\xfe",
    b"\x89\x7e\x00\x80" + bytes(128),
    b"\x89\x01x" * 3,
    b"\x82\x7f" + b"\xff" * 8,
]


@pytest.mark.parametrize("answer", INVALID_WEBSOCKET_FRAMES, ids=range(len(INVALID_WEBSOCKET_FRAMES)))
async def test_invalid_websocket_frame_instead_of_hello_does_not_end_node(answer: bytes, start_node: StartNode) -> None:
    a = await start_node(A)
    server = InvalidServer(answer, accepts=True)
    async with server as port:
        a.transport.peer_discovered(B, "127.0.0.1", port)
        await until(lambda: server.attempts > 1, "a second dial")
    assert not a.transport.connected(B)


async def test_unexpected_dial_error_is_logged_and_retried(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = await start_node(A), await start_node(B)
    with monkeypatch.context() as broken:
        broken.setattr(aiohttp.ClientSession, "ws_connect", raise_unexpected)
        a.discover(b)
        await until(lambda: a.transport.invalid_frames["failed"] > 1, "a second dial")
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    assert any(B in line and "127.0.0.1" in line for line in logged_errors(caplog, "websocket", ZeroDivisionError))


async def test_invalid_host_name_is_no_address(start_node: StartNode) -> None:
    a = await start_node(A)
    a.transport.peer_discovered(B, "\udcff" * 80, 1)
    await until(lambda: a.transport._peers[B].dials > 1, "looked up again")


async def test_other_member_at_old_address_is_not_accepted(start_node: StartNode) -> None:
    a, b, c = await start_node(A), await start_node(B), await start_node(C)
    peer = a.transport._peers[B]
    peer.answered = unreachable = AnsweredDial(HostPort("127.0.0.1", 1), b.identity)
    a.transport.peer_discovered(B, "127.0.0.1", c.transport.port)
    await until(lambda: peer.dials > 1, "a dial failed")
    assert c.hellos == a.hellos == []
    assert peer.answered == unreachable
    peer.answered = AnsweredDial(HostPort("127.0.0.1", c.transport.port), b.identity)
    await until(lambda: peer.answered is None, "the address of another member is forgotten")
    a.discover(b)
    await until(lambda: a.connected(b) and b.connected(a), "connected")


async def test_peer_away_stops_dialing_and_keeps_connection(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    a.transport.peer_away(B)
    a.transport.send(B, [forward(A, B, 1)])
    await until(lambda: b.received, "still connected")
    await b.transport.close()
    await until(lambda: a.lost_peers == [B], "lost")
    assert a.transport._peers[B].dialer is None
    assert a.transport._peers[B].address is None
    again = await start_node(B, 2)
    a.discover(again)
    await until(lambda: a.connected(again), "discovered again")


async def test_port_in_use(start_node: StartNode) -> None:
    a = await start_node(A)
    taken = WebsocketTransport(B, "127.0.0.1", a.transport.port)
    with pytest.raises(OSError, match="in use"):
        await taken.start(SimulatedNode(B))
    await taken.close()


@IPV6.mark
async def test_ipv6_address_is_dialed(start_node: StartNode) -> None:
    b = SimulatedNode(B)
    b.transport = WebsocketTransport(B, "::1", 0)
    await b.start()
    a = await start_node(A)
    a.transport.peer_discovered(B, "::1", b.transport.port)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    await b.transport.close()


async def test_close_leaves_no_task_beside_unresponsive_peer(start_node: StartNode, connect: Connect) -> None:
    before = asyncio.all_tasks()
    a, b, c = SimulatedNode(A), SimulatedNode(B), await connect(await start_node(C))
    await a.start()
    await b.start()
    a.discover(b)
    b.discover(a)
    silent = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
    a.transport.peer_discovered(C, "127.0.0.1", silent.sockets[0].getsockname()[1])
    slow = await connect(a)
    await slow.send(hello_of(MemberId("raftq-d")))
    await until(lambda: a.connected(b) and a.transport.connected(MemberId("raftq-d")), "connected")
    slow.ws._conn.transport.pause_reading()  # type: ignore[union-attr]
    for _ in range(20):
        a.transport.send(MemberId("raftq-d"), [forward(A, B, 1, 1 << 20)])
    async with asyncio.timeout(connection.PING_INTERVAL_S):  # later, a ping would have ended the connection
        await a.transport.close()
        await b.transport.close()
    silent.close()
    await c.ws.close()
    await until(lambda: not [task for task in asyncio.all_tasks() - before if "transport" in repr(task)], "all ended")
    with pytest.raises(OSError):  # noqa: PT011
        await asyncio.open_connection("127.0.0.1", a.transport.port)
