"""How clients reach the leader, and what happens to them when it changes."""

import asyncio
import errno
import random
import socket
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.proxy import forwarder, sockets
from raftq_k8s.proxy.dialer import NoLocalPort, source_ports
from raftq_k8s.proxy.events import ClientConnected, ClientDisconnected, LeaderChanged
from raftq_k8s.proxy.forwarder import Destination, DropReason
from raftq_k8s.proxy.metrics import render_metrics
from raftq_k8s.proxy.poller import SOCKETS_PER_TURN
from raftq_k8s.transport.dialer import HostPort
from tests.support.prerequisites import IPV6
from tests.support.proxy_scene import DOWN, NEVER_S, SYSTEMS, A, B, fill, play, read_to_end, reset, rest, scenario
from tests.support.waiting import until

BUSY = 5 * SOCKETS_PER_TURN


@scenario()
async def test_waiting_client_delivers_its_bytes_once_to_the_leader_that_accepts(scene):
    for data in (b"", b"request", random.Random(0).randbytes(100_000)):
        scene.lead(DOWN)
        _, writer = await scene.connect()
        writer.write(data)
        writer.write_eof()
        await asyncio.sleep(0.005)
        scene.lead(None)
        scene.lead(B)
        application, _ = await scene.arrivals[B].get()
        assert await application.read() == data


@scenario()
async def test_attempt_to_reach_a_silent_leader_is_abandoned_for_its_successor(scene):
    address = DOWN.addresses[0], scene.port
    with socket.create_server(address, backlog=0), socket.create_connection(address):  # further SYNs are ignored
        scene.lead(DOWN)
        reader, _ = await scene.connect()
        scene.lead(B)
        _, application = await scene.arrivals[B].get()
        application.write(b"b")
        assert await reader.read(1) == b"b"


@scenario()
async def test_connection_stays_open_when_the_ports_of_the_leaders_pod_become_known(scene):
    reader, _, _, answers = await scene.connect_to(A)
    scene.lead(A._replace(ports=(("web", 9090),)))
    await asyncio.sleep(0.05)  # a connection to a former leader would have been closed by now
    answers.write(b"a")
    assert (await reader.read(1), scene.forwarder.closed_by_change) == (b"a", 0)


@scenario(limit=40)
async def test_many_clients_wait_for_an_application_that_restarts(scene):
    scene.lead(DOWN)
    clients = await asyncio.gather(*(scene.connect() for _ in range(40)))
    await asyncio.sleep(0.005)
    await scene.start_application(DOWN)
    for _ in clients:
        _, application = await scene.arrivals[DOWN].get()
        application.write(b"c")
    assert {await reader.read(1) for reader, _ in clients} == {b"c"}


@scenario()
async def test_unanswered_request_is_not_repeated_when_the_leader_changes(scene):
    reader, writer, application, _ = await scene.connect_to(A)
    writer.write(b"x")
    await application.read(1)
    scene.lead(B)
    assert await rest(reader) == b""
    with pytest.raises(ConnectionResetError):
        await application.read()
    await until(lambda: scene.slots.open == 0)
    assert (scene.arrivals[B].qsize(), scene.forwarder.closed_by_change) == (0, 1)
    assert scene.events == [
        LeaderChanged("a", scene.port, ended=0),
        ClientConnected(1),
        LeaderChanged("b", scene.port, ended=1),
        ClientDisconnected(0),
    ]


@scenario(["linux"], limit=BUSY)
async def test_change_of_leader_does_not_wait_behind_copying(scene):
    connections = [await scene.connect_sockets() for _ in range(BUSY)]
    for _, application in connections:
        application.send(b"x")
    scene.lead(B)
    await until(lambda: scene.forwarder.closed_by_change == BUSY)
    forwarded = [(await read_to_end(client))[0] for client, _ in connections].count(b"x")
    assert forwarded <= 3 * SOCKETS_PER_TURN


@scenario(["linux"])
async def test_waiting_client_that_resets_frees_its_slot(scene):
    client = socket.create_connection(scene.entry)
    await until(lambda: scene.slots.open == 1)
    reset(client)
    await until(lambda: scene.slots.open == 0)


@pytest.mark.parametrize("system", SYSTEMS)
def test_leader_on_another_host_is_reached_when_the_handshake_completes(system, monkeypatch):
    monkeypatch.setattr(forwarder, "is_connected", lambda _: False)

    async def steps(scene):
        scene.lead(Destination("a", DOWN.addresses + A.addresses))
        reader, _ = await scene.connect()
        (await scene.arrivals[A].get())[1].write(b"a")
        assert await reader.read(1) == b"a"

    play(steps, system)


def test_clients_wait_in_the_backlog_while_the_proxy_is_out_of_files(monkeypatch):
    def fail_once(_):
        monkeypatch.undo()
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(sockets, "accept", fail_once)
    play(lambda scene: scene.connect_to(A))


@scenario(close_after_s=NEVER_S)
async def test_former_leader_may_finish_while_new_clients_reach_its_successor(scene):
    reader, _, _, application = await scene.connect_to(A)
    await scene.connect_to(B)
    application.write(b"a")
    assert await reader.read(1) == b"a"


@scenario(close_after_s=0.01)
async def test_connection_is_closed_unless_its_leader_is_confirmed_again(scene):
    reader, _, _, application = await scene.connect_to(A)
    for destination in (None, A, A._replace(addresses=B.addresses)):
        scene.lead(destination)
    await asyncio.sleep(0.02)
    application.write(b"a")
    assert await reader.read(1) == b"a"
    scene.lead(None)
    assert await rest(reader) == b""


@pytest.mark.parametrize("ending", [None, socket.socket.close, reset], ids=["goes on", "complete", "reset"])
def test_response_that_a_change_of_leader_cuts_short_ends_with_a_reset(ending):
    async def steps(scene):
        client, application = await scene.connect_sockets()
        await fill(application)
        if ending is not None:
            ending(application)
        scene.lead(B)
        await until(lambda: not scene.slots.relays)
        _, was_reset = await read_to_end(client)
        assert was_reset

    play(steps)


@scenario()
async def test_idle_connection_to_a_former_leader_ends_without_a_reset(scene):
    client, _ = await scene.connect_sockets()
    scene.lead(B)
    assert await read_to_end(client) == (b"", False)


def test_unusable_second_address_is_not_taken_for_a_lack_of_ports(monkeypatch):
    def dial(address, own_ports):
        raise NoLocalPort if ":" in address[0] else ConnectionRefusedError

    async def steps(scene):
        scene.lead(Destination("dual-stack", ("127.0.0.1", "::1")))
        await scene.connect()
        await until(lambda: scene.forwarder.dropped)
        assert scene.forwarder.dropped == {DropReason.UNREACHABLE: 1}

    monkeypatch.setattr(forwarder, "dial", dial)
    play(steps, wait_s=0.01)


@scenario(wait_s=0.01)
async def test_clients_that_wait_in_vain_are_counted_by_reason(scene):
    for destination in (None, DOWN, DOWN):
        scene.lead(destination)
        assert await rest((await scene.connect())[0]) == b""
    samples = [
        each for family in text_string_to_metric_families(render_metrics([scene.forwarder])) for each in family.samples
    ]
    failures = {each.labels["reason"]: each.value for each in samples if each.name == "raftq_proxy_failures_total"}
    assert failures == {"no-leader": 1, "unreachable": 2, "limit": 0, "no-ports": 0, "loop": 0, "memory": 0}


@scenario(wait_s=0)
async def test_without_waiting_only_a_known_leader_is_reached_at_any_of_its_addresses(scene):
    assert await rest((await scene.connect())[0]) == b""
    scene.lead(Destination("a", DOWN.addresses + A.addresses))
    await scene.connect()
    await scene.arrivals[A].get()
    assert scene.forwarder.dropped == {DropReason.NO_LEADER: 1}


def test_limit_drops_further_clients_and_is_logged_once(caplog):
    async def exceed(scene):
        await scene.connect_to(A)
        for _ in range(2):
            assert await rest((await scene.connect())[0]) == b""
        assert (scene.forwarder.dropped, scene.forwarder.connections) == ({DropReason.LIMIT: 2}, 1)

    play(exceed, limit=1)
    assert [each.levelname for each in caplog.records] == ["WARNING"]


@pytest.mark.parametrize(
    ("limit", "memory_mib", "remedy"),
    [(4096, 128, "above 512 MiB"), (8192, 1024, "above 1024 MiB"), (5000, 1024, "open files"), (16_384, 4096, None)],
)
def test_warning_at_the_limit_names_only_a_remedy_that_raises_the_limit(caplog, limit, memory_mib, remedy):
    async def exceed(scene):
        scene.memory.budget = scene.memory.budget._replace(limit_bytes=memory_mib << 20)
        scene.slots.waiting += limit
        await rest((await scene.connect())[0])
        scene.slots.waiting -= limit

    play(exceed, limit=limit)
    (warning,) = caplog.messages
    assert (remedy in warning) if remedy else ("raise" not in warning)


@IPV6.mark
def test_clients_and_leaders_may_use_ipv6():
    leader = Destination("a", ("::1",))

    async def steps(scene):
        scene.entry = scene.forwarder.listen(HostPort("::1", 0))
        await scene.connect_to(leader)

    play(steps, hosts=[leader], own_ports=source_ports())


@pytest.mark.parametrize(
    ("listen", "leader"), [("127.0.0.13", "127.0.0.13"), ("0.0.0.0", "127.0.0.13"), ("", "127.0.0.1")]
)
def test_proxy_does_not_forward_to_its_own_listener(listen, leader):
    async def steps(scene):
        scene.forwarder.port = free_ports(1)[0]
        scene.forwarder.listen(HostPort(listen, scene.forwarder.port))
        scene.lead(Destination("self", (leader,)))
        reader, _ = await scene.connect()
        assert await rest(reader) == b""
        assert (scene.forwarder.accepted, scene.forwarder.dropped) == (1, {DropReason.LOOP: 1})

    play(steps)


@scenario()
async def test_leader_may_have_the_port_of_the_proxy_on_another_address(scene):
    scene.forwarder.listen(HostPort(DOWN.addresses[0], scene.port))
    scene.lead(Destination("both", DOWN.addresses + A.addresses))
    reader, _ = await scene.connect()
    _, application = await scene.arrivals[A].get()
    application.write(b"a")
    assert (await reader.read(1), scene.forwarder.accepted) == (b"a", 1)


def test_manual_lists_every_metric():
    names = [line.split()[2] for line in render_metrics([]).splitlines() if line.startswith("# TYPE")]
    manual = (Path(__file__).parents[3] / "docs/proxy.md").read_text()
    assert names
    assert [name for name in names if f"| `{name}" not in manual] == []
