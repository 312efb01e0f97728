"""Tests of `raftq proxy` with real sockets, including what happens to connections when the leader changes."""

import asyncio
import re
import socket

import pytest

from raftq_k8s import nonblocking_output
from raftq_k8s.cli.app import run
from raftq_k8s.cli.proxy import (
    ClientConnected,
    ClientDisconnected,
    HostPort,
    LeaderChanged,
    LeaderUnknown,
    Listening,
    Proxy,
    follow_leader,
    log_event,
    parse_listen,
    print_event,
)
from raftq_k8s.client import Unreachable


class Leader:
    """Sends its name, then echoes what it receives until the client stops sending."""

    def __init__(self, name):
        self.name = name
        self.sessions = 0

    async def __aenter__(self):
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.address = HostPort(*self.server.sockets[0].getsockname()[:2])
        return self

    async def __aexit__(self, *_):
        self.server.close()

    async def serve(self, reader, writer):
        self.sessions += 1
        writer.write(self.name)
        while data := await reader.read(1024):
            writer.write(data)
        writer.write(b"bye")
        writer.close()


@pytest.fixture
async def leaders():
    async with Leader(b"a") as a, Leader(b"b") as b:
        yield a, b


@pytest.fixture
async def proxy(events):
    proxy = Proxy(wait_s=5.0, report=events.append)
    proxy.server = await proxy.serve(HostPort("127.0.0.1", 0))
    yield proxy
    proxy.server.close()
    await proxy.close()


@pytest.fixture
def events():
    return []


async def call(proxy):
    async with asyncio.timeout(10):
        return await asyncio.open_connection(*proxy.server.sockets[0].getsockname()[:2])


async def ends(reader):
    async with asyncio.timeout(10):
        try:
            return await reader.read()
        except ConnectionError:
            return b""


async def test_data_is_forwarded_in_both_directions_after_half_close(proxy, leaders):
    await proxy.set_leader(leaders[0].address)
    reader, writer = await call(proxy)
    writer.write(b"x" * 300_000)
    writer.write_eof()
    assert await ends(reader) == b"a" + b"x" * 300_000 + b"bye"


async def test_sessions_are_closed_when_the_leader_changes(proxy, leaders):
    a, b = leaders
    await proxy.set_leader(a.address)
    old, _ = await call(proxy)
    assert await old.readexactly(1) == b"a"
    await proxy.set_leader(b.address)
    assert await ends(old) == b""
    new, _ = await call(proxy)
    assert await new.readexactly(1) == b"b"


async def test_sessions_continue_when_the_leader_stays(proxy, leaders):
    await proxy.set_leader(leaders[0].address)
    reader, writer = await call(proxy)
    await reader.readexactly(1)
    await proxy.set_leader(leaders[0].address)
    writer.write(b"still")
    assert await reader.readexactly(5) == b"still"


async def test_session_waits_for_a_leader(proxy, leaders):
    reader, _ = await call(proxy)
    await asyncio.sleep(0.02)
    await proxy.set_leader(leaders[0].address)
    async with asyncio.timeout(10):
        assert await reader.readexactly(1) == b"a"


async def test_session_waits_for_next_leader_if_the_current_is_gone(proxy, leaders):
    a, b = leaders
    a.server.close()
    await proxy.set_leader(a.address)
    reader, _ = await call(proxy)
    await asyncio.sleep(0.02)
    await proxy.set_leader(b.address)
    async with asyncio.timeout(10):
        assert await reader.readexactly(1) == b"b"


@pytest.mark.parametrize(
    ("text", "address"),
    [("127.0.0.1:80", ("127.0.0.1", 80)), ("[::1]:80", ("::1", 80)), (":80", ("", 80)), ("host:1", ("host", 1))],
)
def test_listen_address_is_parsed(text, address):
    assert parse_listen(text) == address


@pytest.mark.parametrize("text", ["80", "host:", "host:x", "host:65536", "::1:80", ""])
def test_invalid_listen_address_is_rejected(text):
    with pytest.raises(ValueError, match="HOST:PORT"):
        parse_listen(text)


def test_port_in_use_is_named(capsys, monkeypatch):
    for name in ("install", "install_stdout"):
        monkeypatch.setattr(nonblocking_output, name, lambda *_: None)
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = "{}:{}".format(*other.getsockname())
        assert run(["proxy", "--port", "7480", "--listen", address]) == 2
    assert re.fullmatch(f"raftq: .*{address}.*address already in use.*\n", capsys.readouterr().err)


async def test_session_reaches_a_known_leader_without_waiting(leaders):
    proxy = Proxy(wait_s=0)
    proxy.server = await proxy.serve(HostPort("127.0.0.1", 0))
    await proxy.set_leader(leaders[0].address)
    reader, writer = await call(proxy)
    writer.write_eof()
    assert await ends(reader) == b"abye"
    proxy.server.close()


@pytest.mark.parametrize("wait_s", [0, 0.05])
async def test_session_is_closed_after_waiting(wait_s):
    proxy = Proxy(wait_s=wait_s)
    proxy.server = await proxy.serve(HostPort("127.0.0.1", 0))
    reader, _ = await call(proxy)
    assert await ends(reader) == b""
    proxy.server.close()


async def test_leader_and_number_of_sessions_are_reported(proxy, leaders, events):
    a, b = leaders
    await proxy.set_leader(a.address)
    sessions = [await call(proxy) for _ in range(2)]
    for reader, _ in sessions:
        await reader.readexactly(1)
    assert events == [LeaderChanged(*a.address, ended=0), ClientConnected(1), ClientConnected(2)]
    events.clear()
    await proxy.set_leader(b.address)
    for reader, _ in sessions:
        await ends(reader)
    assert events == [LeaderChanged(*b.address, ended=2), ClientDisconnected(1), ClientDisconnected(0)]


class UnreachableCluster:
    """Client whose agents do not respond."""

    async def watch_leader(self):
        raise Unreachable("no response")
        yield


async def test_unknown_leader_is_reported(proxy):
    reports = asyncio.Queue()
    proxy.report = reports.put_nowait
    following = asyncio.create_task(follow_leader(proxy, UnreachableCluster(), 80))
    async with asyncio.timeout(10):
        assert await reports.get() == LeaderUnknown("no response")
    following.cancel()


def test_events_are_printed_as_json_or_logged(capsys, caplog, snapshot):
    caplog.set_level("INFO")
    for event in (
        Listening("127.0.0.1", 5432, 7480),
        LeaderChanged("10.0.0.2", 7480, ended=0),
        LeaderChanged("10.0.0.1", 7480, ended=3),
        LeaderUnknown("no"),
        ClientConnected(1),
        ClientDisconnected(0),
    ):
        print_event(event)
        log_event(event)
    assert capsys.readouterr().out.splitlines() == [
        '{"event":"listening","host":"127.0.0.1","port":5432,"to_port":7480}',
        '{"event":"leader-changed","host":"10.0.0.2","port":7480,"ended":0}',
        '{"event":"leader-changed","host":"10.0.0.1","port":7480,"ended":3}',
        '{"event":"leader-unknown","reason":"no"}',
        '{"event":"opened","sessions":1}',
        '{"event":"closed","sessions":0}',
    ]
    assert len(caplog.messages) == 4
    snapshot("\n".join(caplog.messages))
