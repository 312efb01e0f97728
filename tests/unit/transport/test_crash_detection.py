"""Which failures of a peer are evidence that its process no longer runs, over loopback."""

import asyncio
import errno
import select
import socket

import pytest
from aiohttp.abc import ResolveResult

from raftq_k8s.transport import crash_detection, websocket
from raftq_k8s.transport.crash_detection import is_refused_soon
from raftq_k8s.transport.dialer import HostPort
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
    hello_of,
    identity,
    started_process,
)
from tests.support.waiting import until


def knows_address(node: SimulatedNode, peer: SimulatedNode) -> bool:
    """Whether the peer's current process has answered a dial of `node`."""
    return node.transport._peers[peer.identity.member].address_of(peer.identity) is not None


async def test_process_that_answered_a_dial_has_crashed_when_refused(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    await b.transport.close()
    await until(lambda: a.crashed_peers, "the evidence")
    assert a.crashed_peers == [b.identity]


async def test_killed_process_that_dialed_has_crashed(start_node: StartNode) -> None:
    a = await start_node(A)
    async with started_process(a) as peer:
        a.transport.peer_discovered(B, "127.0.0.1", peer.port)
        await until(lambda: a.transport._peers[B].address_of(identity(B)), "the peer to answer a dial")
        peer.process.kill()
        await until(lambda: a.crashed_peers, "the evidence")
        assert a.crashed_peers == [identity(B)]


async def test_dial_for_address_disturbs_no_connection(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    assert not knows_address(b, a)
    b.discover(a)
    await until(lambda: knows_address(b, a), "the peer to answer a dial")
    await until(lambda: a.open_connections() == b.open_connections() == 1, "the second connection to be closed")
    assert len(a.hellos) == len(b.hellos) == 1
    assert a.transport.invalid_frames == b.transport.invalid_frames == {}
    assert a.lost_peers == b.lost_peers == []


async def test_process_that_connects_during_the_back_off_is_dialed_at_once(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until that dial, a crash of the process would leave no evidence, and cost an election timeout."""
    b, a = await start_node(B), SimulatedNode(A)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        a.transport.port = unused.getsockname()[1]
    monkeypatch.setattr(websocket, "dial_delay_s", lambda dials: 3600.0 if dials else 0.0)
    b.discover(a)
    await until(lambda: b.transport._peers[A].dials == 2, "the first dial to fail")
    await a.start()
    a.discover(b)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    await until(lambda: knows_address(b, a), "the peer to answer a dial")
    await a.transport.close()
    await until(lambda: b.crashed_peers, "the evidence")


async def test_failed_dial_of_connected_peer_is_repeated_after_discovery(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    with socket.create_server(("127.0.0.1", 0)) as other:
        unused = other.getsockname()[1]
    b.transport.peer_discovered(A, "127.0.0.1", unused)
    await until(lambda: not b.transport._peers[A].dial_needed.is_set(), "the dial to fail")
    assert not knows_address(b, a)
    b.discover(a)
    await until(lambda: knows_address(b, a), "the peer to answer a dial")


class SlowResolver(ChangingResolver):
    """Finds no address. The first answer takes until `answer_first` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.answer_first = asyncio.Event()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        if not self.asked:
            self.asked = 1
            await self.answer_first.wait()
        return await super().resolve(host, port, family)


async def test_peer_that_connects_is_dialed_back_although_dns_does_not_know_it(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """DNS has the new address of a restarted pod late, and a dial to the old one takes a second to fail."""
    monkeypatch.setattr(websocket, "dial_delay_s", lambda dials: 3600.0 if dials else 0.0)
    names = SlowResolver()
    a, b = await start_node(A), await start_node(B, resolver=names)
    b.transport.peer_discovered(A, "raftq-a.raftq", a.transport.port)
    await until(lambda: names.asked, "the first dial")
    a.discover(b)
    await until(lambda: a.connected(b) and b.connected(a), "connected")
    names.answer_first.set()
    await until(lambda: knows_address(b, a), "the peer to answer a dial")


async def test_peer_that_never_answered_a_dial_gives_no_evidence(start_node: StartNode) -> None:
    a, b = await connected_pair(start_node)
    await a.transport.close()
    await until(lambda: b.lost_peers, "lost")
    assert b.transport._peers[A].crash_check is None


async def test_address_of_previous_process_gives_no_evidence_about_current(
    start_node: StartNode, connect: Connect
) -> None:
    a, b = await connected_pair(start_node)
    newer = await connect(a)
    await newer.send(hello_of(B, 2))
    await until(lambda: b.lost_peers, "the newer process to replace the older one")
    await newer.ws.close()
    await until(lambda: a.lost_peers, "lost")
    assert a.transport._peers[B].crash_check is None


async def test_lost_connections_to_running_process_are_no_evidence(
    start_node: StartNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 3600.0)  # a check ends when the process connects again
    a, b = await connected_pair(start_node)
    checks = []
    for losses in range(1, 6):
        await next(iter(b.transport._websockets)).close(4999, "again")
        await until(lambda losses=losses: len(a.lost_peers) == losses, "lost")
        checks.append(a.transport._peers[B].crash_check)
        await until(lambda: a.connected(b) and b.connected(a), "connected again")
    await until(lambda: all(check.done() for check in checks), "all checks to end")
    assert a.crashed_peers == []


async def test_other_member_at_address_ends_check(start_node: StartNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pods reuse addresses: that the other member then stops says nothing about the one before."""
    refused = asyncio.Event()

    async def is_refused_later(_: HostPort) -> bool:
        return await refused.wait()

    monkeypatch.setattr(websocket, "is_refused_soon", is_refused_later)
    a, b = await connected_pair(start_node)
    await b.transport.close()
    await until(lambda: a.lost_peers, "lost")
    c = SimulatedNode(C)
    c.transport.port = b.transport.port
    await c.start()
    await until(lambda: a.transport._peers[B].answered is None, "the address to be forgotten")
    refused.set()
    await a.transport._peers[B].crash_check
    assert a.crashed_peers == []
    await c.transport.close()


async def test_listener_that_closes_after_first_dial_refuses_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 3600.0)
    listener = socket.create_server(("127.0.0.1", 0))
    refused = asyncio.create_task(is_refused_soon(HostPort(*listener.getsockname())))
    await until(lambda: select.select([listener], [], [], 0.0)[0], "a dial")
    listener.close()
    async with asyncio.timeout(DEADLINE_S):
        assert await refused


async def test_refusal_is_found_although_the_first_dial_is_never_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    """Linux can forget a connection whose handshake coincides with the closing of the listener."""
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 3600.0)
    listener = socket.create_server(("127.0.0.1", 0))
    refused = asyncio.create_task(is_refused_soon(HostPort(*listener.getsockname())))
    await until(lambda: select.select([listener], [], [], 0.0)[0], "a dial")
    silent, _ = listener.accept()
    listener.close()
    with silent:
        async with asyncio.timeout(DEADLINE_S):
            assert await refused


async def test_listening_address_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert not await is_refused_soon(HostPort(*listener.getsockname()))


async def test_unreachable_address_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 0.05)
    assert not await is_refused_soon(HostPort("255.255.255.255", 1))


async def test_unanswered_dial_is_not_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crash_detection, "CHECK_TIMEOUT_S", 0.05)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        address = HostPort(*listener.getsockname())
        with socket.create_connection(address):  # fills the backlog, so that the kernel drops further dials
            assert not await is_refused_soon(address)


async def test_lack_of_descriptors_is_no_evidence(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_socket(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "socket", no_socket)
    assert not await is_refused_soon(HostPort("127.0.0.1", 1))
