"""Addresses of peers, and the race between them."""

import asyncio
import socket
from collections.abc import Coroutine, Iterator
from typing import Any

import dns.message
import dns.rcode
import dns.rrset
import pytest
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.resolver import AsyncResolver

from raftq_k8s.transport import dialer
from raftq_k8s.transport.dialer import (
    MAX_DELAY_S,
    AddressRace,
    HostPort,
    UncachedResolver,
    dial_delay_s,
    resolve_address,
)
from tests.support.waiting import until


class FixedResolver(AbstractResolver):
    def __init__(self, answers: list[str] | OSError) -> None:
        self.answers = answers

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        if isinstance(self.answers, OSError):
            raise self.answers
        return [
            ResolveResult(hostname=host, host=ip, port=port, family=family, proto=0, flags=0) for ip in self.answers
        ]

    async def close(self) -> None: ...


async def test_ip_address_is_not_resolved() -> None:
    for host in ("10.0.0.1", "fd00::1"):
        assert await resolve_address(HostPort(host, 7400), FixedResolver(OSError())) == [HostPort(host, 7400)]


async def test_addresses_of_a_name_are_unique_and_limited() -> None:
    answers = ["10.0.0.1", "10.0.0.1", *(f"10.0.1.{last}" for last in range(9))]
    found = await resolve_address(HostPort("raftq-1.raftq", 7400), FixedResolver(answers))
    assert found[:2] == [HostPort("10.0.0.1", 7400), HostPort("10.0.1.0", 7400)]
    assert len(found) == dialer.MAX_ADDRESSES


async def test_failed_resolution_returns_no_address() -> None:
    assert await resolve_address(HostPort("raftq-1.raftq", 7400), FixedResolver(OSError("no such name"))) == []


class Nameserver(asyncio.DatagramProtocol):
    """Answers each A query with the next of its answers, with a time to live of one minute."""

    def __init__(self, answers: Iterator[str | None]) -> None:
        self._answers = answers

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:  # type: ignore[override]
        self._transport = transport
        self.port = transport.get_extra_info("sockname")[1]

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        question = dns.message.from_wire(data)
        response = dns.message.make_response(question)
        asked = question.question[0]
        if asked.rdtype == dns.rdatatype.A:
            if (answer := next(self._answers)) is None:
                response.set_rcode(dns.rcode.NXDOMAIN)
            else:
                response.answer.append(dns.rrset.from_text(asked.name, 60, "IN", "A", answer))
        self._transport.sendto(response.to_wire(), addr)


async def test_dns_answers_are_not_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: list[str | None] = ["10.0.0.1", None, "10.0.0.2"]
    loop = asyncio.get_running_loop()
    transport, nameserver = await loop.create_datagram_endpoint(
        lambda: Nameserver(iter(answers)), local_addr=("127.0.0.1", 0)
    )
    servers = [f"127.0.0.1:{nameserver.port}"]
    monkeypatch.setattr(dialer, "AsyncResolver", lambda **options: AsyncResolver(nameservers=servers, **options))
    resolver = UncachedResolver()
    resolved = [await resolve_address(HostPort("raftq-1.raftq.default.svc.", 7400), resolver) for _ in answers]
    transport.close()
    assert resolved == [[HostPort("10.0.0.1", 7400)], [], [HostPort("10.0.0.2", 7400)]]


OLD, NEW, OTHER = HostPort("10.0.0.1", 7400), HostPort("10.0.0.2", 7400), HostPort("10.0.0.3", 7400)


class Network:
    """Answers by address. An attempt at an address without one hangs."""

    def __init__(self, names: list[list[HostPort]], answers: dict[HostPort, str | None]) -> None:
        self.names = names
        self.answers = answers
        self.attempted: list[HostPort] = []
        self.cancelled: list[HostPort] = []
        self.discarded: list[str] = []

    async def resolve(self) -> list[HostPort]:
        return self.names.pop(0)

    async def connect(self, address: HostPort) -> str | None:
        self.attempted.append(address)
        if address in self.answers:
            return self.answers[address]
        try:
            return await asyncio.Future()
        except asyncio.CancelledError:
            self.cancelled.append(address)
            raise

    async def dial(
        self, known: list[HostPort], address_changed: asyncio.Event | None = None
    ) -> tuple[str, HostPort] | None:
        tasks: list[asyncio.Task[Any]] = []

        def spawn(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
            tasks.append(asyncio.create_task(work))
            return tasks[-1]

        race = AddressRace(self.resolve, self.connect, self.discarded.append, spawn)
        try:
            async with asyncio.timeout(5):
                return await race.run(lambda: known, address_changed or asyncio.Event())
        finally:
            async with asyncio.timeout(5):
                await asyncio.wait(tasks)


async def test_resolved_address_wins_if_known_one_hangs() -> None:
    network = Network([[NEW]], {NEW: "raftq-1"})
    assert await network.dial([OLD]) == ("raftq-1", NEW)
    assert network.cancelled == [OLD]


async def test_known_address_is_dialed_without_dns() -> None:
    network = Network([[]], {OLD: "raftq-1"})
    assert await network.dial([OLD]) == ("raftq-1", OLD)


async def test_known_address_is_dialed_again_while_dns_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restarted peer soon listens at its address again."""
    monkeypatch.setattr(dialer, "REDIAL_INTERVAL_S", 0.0)
    network = Network([], {OLD: None})
    monkeypatch.setattr(network, "resolve", asyncio.Event().wait)
    dial = asyncio.create_task(network.dial([OLD]))
    await until(lambda: len(network.attempted) > 1)
    network.answers[OLD] = "raftq-1"
    assert await dial == ("raftq-1", OLD)


async def test_known_address_is_dialed_once() -> None:
    network = Network([[OLD, NEW]], {NEW: "raftq-1"})
    await network.dial([OLD])
    assert network.attempted == [OLD, NEW]


async def test_no_address_answers() -> None:
    network = Network([[NEW]], {OLD: None, NEW: None})
    assert await network.dial([OLD]) is None
    assert await Network([[]], {}).dial([]) is None


async def test_second_simultaneous_answer_is_discarded() -> None:
    network = Network([[NEW, OTHER]], {NEW: "raftq-1 here", OTHER: "raftq-1 there"})
    won = await network.dial([])
    assert won is not None
    assert {won[0], *network.discarded} == {"raftq-1 here", "raftq-1 there"}


async def test_changed_address_is_resolved_during_dial() -> None:
    network = Network([[OLD], [NEW]], {NEW: "raftq-1"})
    address_changed = asyncio.Event()
    dial = asyncio.create_task(network.dial([], address_changed))
    await until(lambda: network.attempted)
    address_changed.set()
    assert await dial == ("raftq-1", NEW)


async def test_new_known_address_is_dialed_while_the_old_one_hangs() -> None:
    network = Network([[OLD], [OLD]], {NEW: "raftq-1"})
    known, address_changed = [OLD], asyncio.Event()
    dial = asyncio.create_task(network.dial(known, address_changed))
    await until(lambda: network.attempted)
    known.append(NEW)
    address_changed.set()
    assert await dial == ("raftq-1", NEW)


async def test_cancelled_dial_cancels_all_attempts() -> None:
    network = Network([[NEW]], {})
    dial = asyncio.create_task(network.dial([OLD]))
    await until(lambda: len(network.attempted) == 2)
    dial.cancel()
    await asyncio.wait([dial])
    assert dial.cancelled()
    assert set(network.cancelled) == {OLD, NEW}


def test_backoff_grows_up_to_maximum() -> None:
    delays = [dial_delay_s(dials) for dials in range(30)]
    assert delays[0] == 0.0
    assert 0.025 <= delays[1] <= 0.05
    assert all(MAX_DELAY_S / 2 <= delay <= MAX_DELAY_S for delay in delays[8:])
