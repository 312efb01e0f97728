"""The server connects the proxy's parts. `tests/integration/test_proxied_leader.py` runs it as a process."""

import asyncio
from contextlib import closing

import pytest

from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from raftq_k8s.client.http import BearerToken
from raftq_k8s.proxy import idle_rules, memory, server, slots
from raftq_k8s.proxy.events import ClientDisconnected
from raftq_k8s.proxy.forwarder import Destination
from raftq_k8s.proxy.leader_watch import LeaderWatch, run_until_first_ends
from raftq_k8s.transport.dialer import HostPort
from raftq_k8s.util import nonblocking_output
from tests.support.waiting import until


async def test_server_connects_from_its_own_ports_and_ends_abandoned_connections(monkeypatch):
    entry, own_port = free_ports(2)
    arrivals = asyncio.Queue()

    async def lead_here(_, publish):
        publish(Destination(HOST, (HOST,)))
        await asyncio.Event().wait()

    async def half_close_in_the_application():
        await until(lambda: events, "the listener")
        _, client = await asyncio.open_connection(HOST, entry)
        _, writer = await arrivals.get()
        with closing(client), closing(writer):
            assert writer.get_extra_info("peername")[1] == own_port
            writer.write_eof()
            await until(lambda: ClientDisconnected(0) in events and checks)

    monkeypatch.setattr(memory.SharedMemory, "check", (checks := []).append)
    monkeypatch.setattr(memory, "_CHECK_INTERVAL_S", 0.001)
    monkeypatch.setattr(LeaderWatch, "run", lead_here)
    monkeypatch.setattr(server, "source_ports", lambda: [own_port])
    monkeypatch.setattr(server, "log_event", (events := []).append)
    monkeypatch.setattr(idle_rules, "ABANDONED_S", 0.01)
    monkeypatch.setattr(slots, "_SWEEP_INTERVAL_S", 0.01)
    monkeypatch.setattr(nonblocking_output, "install_stdout", lambda _: None)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None)
    with closing(await asyncio.start_server(lambda *ends: arrivals.put_nowait(ends), HOST, 0)) as application:
        ports = [(HostPort(HOST, entry), application.sockets[0].getsockname()[1])]
        options = server.ProxyOptions(ports, None, 60, None, False, False, [], None, None, None, None)
        await run_until_first_ends(
            server.serve(options, BearerToken(None), "raftq doctor"), half_close_in_the_application()
        )


@pytest.mark.parametrize("has_moved", [True, False])
async def test_followed_port_has_the_number_that_the_leaders_pod_declares(monkeypatch, has_moved):
    entry, given, moved = free_ports(3)
    arrivals = asyncio.Queue()

    async def lead_here(_, publish):
        publish(Destination(HOST, (HOST,), (("web" if has_moved else "other", moved),)))
        await asyncio.Event().wait()

    async def connect():
        await until(lambda: events, "the listener")
        _, client = await asyncio.open_connection(HOST, entry)
        _, writer = await arrivals.get()
        with closing(client), closing(writer):
            assert writer.get_extra_info("sockname")[1] == (moved if has_moved else given)

    async def listen(port):
        return await asyncio.start_server(lambda *ends: arrivals.put_nowait(ends), HOST, port)

    monkeypatch.setattr(LeaderWatch, "run", lead_here)
    monkeypatch.setattr(server, "log_event", (events := []).append)
    monkeypatch.setattr(nonblocking_output, "install_stdout", lambda _: None)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None)
    with closing(await listen(given)), closing(await listen(moved)):
        ports = [(HostPort(HOST, entry), given)]
        options = server.ProxyOptions(ports, None, 60, None, False, False, [], None, None, None, None, {given: "web"})
        await run_until_first_ends(server.serve(options, BearerToken(None), "raftq doctor"), connect())


@pytest.mark.parametrize(
    ("memory_mib", "open_files", "limit"),
    [(None, 65_536, 4096), (1024, 65_536, 8192), (4096, 65_536, 16_384), (4096, 20_000, 9936), (None, 1024, 448)],
)
async def test_connection_limit_follows_the_memory_limit_within_the_raised_limit_on_open_files(
    monkeypatch, memory_mib, open_files, limit
):
    async def stop(*_):
        pass

    def record(limit):
        limits.append(limit)
        return slots.ConnectionSlots(limit)

    limits, soft_limits = [], [256]
    monkeypatch.setattr(LeaderWatch, "run", stop)
    monkeypatch.setattr(server, "ConnectionSlots", record)
    monkeypatch.setattr(server, "container_limit_bytes", lambda: memory_mib and memory_mib << 20)
    monkeypatch.setattr(server, "raise_open_file_limit", lambda: soft_limits.append(open_files))
    monkeypatch.setattr(server, "open_file_limit", soft_limits.pop)
    monkeypatch.setattr(nonblocking_output, "install_stdout", lambda _: None)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None)
    options = server.ProxyOptions([], None, 60, None, False, False, [], None, None, None, None)
    await server.serve(options, BearerToken(None), "raftq doctor")
    assert limits == [limit]
