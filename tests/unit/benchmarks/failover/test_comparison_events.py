"""Tests how `make bench-failover` arranges its events and survives their errors. These tests need no cluster."""

import asyncio
import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.failover.comparison import __main__ as command
from benchmarks.failover.comparison import events, installation, placement, shared_events
from benchmarks.failover.comparison.client import BenchmarkFailed
from benchmarks.failover.comparison.contender import MAIN_ROUTE, RAFTQ_ROUTES, Contender, PodState, Records
from benchmarks.failover.comparison.events import EVENTS
from benchmarks.failover.comparison.in_pods import long_lived_client
from benchmarks.failover.comparison.in_pods.long_lived_client import LongLivedClient
from benchmarks.failover.comparison.outcomes import Answer, OpenWait, Outcome, Round
from benchmarks.failover.comparison.rounds import ByRoute, Incomplete, LeftOut, Tally
from tests.support import timeouts
from tests.support.cluster.cluster_faults import Faults
from tests.support.waiting import until

UNUSED: Any = None
RAFTQ, ONE_REPLICA, LEASE = (Contender(name, "", UNUSED, UNUSED) for name in ("raftq", "one-replica", "lease"))
FIGURES = dict.fromkeys(RAFTQ_ROUTES, Round(Outcome(1, 0, 0)))


def pods(*nodes: str) -> list[PodState]:
    """Return one pod on each of these nodes. The first pod is the leader."""
    return [PodState(f"pod-{at}", "", node, "", True, at == 0, 0, None, "") for at, node in enumerate(nodes)]


def test_one_replica_loses_its_node_only_in_the_last_two_rounds() -> None:
    assert shared_events.node_groups([RAFTQ, ONE_REPLICA], 3) == [[RAFTQ], [RAFTQ, ONE_REPLICA], [RAFTQ, ONE_REPLICA]]
    assert shared_events.node_groups([ONE_REPLICA], 3) == [[ONE_REPLICA]] * 2


def test_only_raftq_loses_more_nodes_on_request_and_the_others_share_its_last_rounds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    groups: list[Sequence[Contender]] = []
    monkeypatch.setattr(shared_events, "_node_round", lambda faults, toleration_s, group, tally: groups.append(group))
    options = command._parse(["--rounds", "4", "--raftq-lost-nodes", "10"])
    command._measure_event("node", [RAFTQ, ONE_REPLICA, LEASE], Faults(), options)
    assert groups == [[RAFTQ]] * 8 + [[RAFTQ, ONE_REPLICA, LEASE]] * 2


def test_lost_node_has_figures_although_a_connection_hangs_and_another_contender_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    former, successor = Answer(1, "a", 1, instance="a"), Answer(3, "b", 2, instance="b")

    def wait_successor(contender: Contender, *_: object) -> None:
        if contender.name == ONE_REPLICA.name:
            raise BenchmarkFailed("timed out")

    monkeypatch.setattr(shared_events, "gather_leaders", lambda _: "node")
    monkeypatch.setattr(shared_events, "_begin_all", lambda group: {each.name: former for each in group})
    monkeypatch.setattr(shared_events, "_HANG_S", 0)
    monkeypatch.setattr(Contender, "wait_successor", wait_successor)
    monkeypatch.setattr(Contender, "records", lambda *_: Records([former, successor], [], 0, [], "a"))
    client: Any = SimpleNamespace(call=lambda method: 21)
    faults: Any = SimpleNamespace(isolated_node=nullcontext)
    with pytest.raises(Incomplete, match="timed out") as raised:
        shared_events.lose_node([each._replace(client=client) for each in (ONE_REPLICA, LEASE)], faults, 1)
    (found,) = raised.value.rounds["lease"]
    assert found[MAIN_ROUTE].open_wait == OpenWait(20, still_hangs=True)


def test_shared_node_has_one_pod_of_each_contender_and_preferably_their_leaders() -> None:
    assert placement.shared_node({"a", "b"}, [pods("b", "a", "c"), pods("c", "a", "b")]) == "b"
    with pytest.raises(LeftOut):
        placement.shared_node({"a", "b"}, [pods("a", "a", "c")])


def test_follower_leaves_a_crowded_node_only_if_another_node_is_free() -> None:
    placed = pods("a", "b", "a")
    assert placement.crowded_follower({"a", "b", "c"}, placed) == placed[2]
    assert placement.crowded_follower({"a", "b"}, placed) is None


def test_node_that_is_already_cordoned_or_tainted_is_never_chosen() -> None:
    specs = {"free": {}, "cordoned": {"unschedulable": True}, "tainted": {"taints": [{"effect": "NoSchedule"}]}}
    nodes = [{"metadata": {"name": name}, "spec": spec} for name, spec in specs.items()]
    assert placement.schedulable(nodes) == {"free"}


def test_node_is_uncordoned_after_an_interruption(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = []
    monkeypatch.setattr(shared_events, "kubectl", lambda *words: commands.append(words))
    access: Any = SimpleNamespace(api=lambda *_: SimpleNamespace(status=200))
    with pytest.raises(KeyboardInterrupt), shared_events.cordoned(access, "a"):
        raise KeyboardInterrupt
    assert commands == [("cordon", "a"), ("uncordon", "a")]


def test_failed_round_of_a_shared_event_keeps_the_earlier_rounds_and_ends_the_event() -> None:
    def run_round(contenders: Sequence[Contender], tally: Tally) -> None:
        tally.measure(lambda _: FIGURES, 1, contenders[0])

    with pytest.raises(Incomplete, match="IndexError") as raised:
        shared_events.repeat(run_round, [[RAFTQ], [], [RAFTQ]])
    assert raised.value.rounds == {"raftq": [FIGURES]}


@pytest.fixture
def installations(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Replace the cluster with one that has no faults. The list says whether each installation has node proxies."""
    made: list[bool] = []

    @contextmanager
    def installed(*arguments: Any) -> Iterator[list[Contender]]:
        made.append(arguments[-1])
        yield [RAFTQ, ONE_REPLICA, LEASE]

    access = SimpleNamespace(get=lambda path: {"gitVersion": "v1"})
    monkeypatch.setattr(command.cluster_access, "unreachable", lambda: None)
    monkeypatch.setattr(command.cluster_access, "open_access", lambda: nullcontext(access))
    monkeypatch.setattr(command.cluster_faults, "find", lambda: "no faults")
    monkeypatch.setattr(installation, "installed", installed)
    monkeypatch.setattr(Contender, "wait_settled", lambda _: None)
    return made


def test_error_of_one_contender_loses_no_other_figures(
    installations: list[bool], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail_for_raftq(contender: Contender) -> ByRoute:
        if contender is RAFTQ:
            raise BenchmarkFailed("timed out")
        return FIGURES

    for name, run_round in (("transfer", fail_for_raftq), ("delete", lambda _: FIGURES)):
        monkeypatch.setitem(EVENTS, name, EVENTS[name]._replace(measure=partial(events._each_on_its_own, run_round)))
    output = tmp_path / "result.json"
    assert command.main(["--image", "raftq", "--events", "transfer,delete", "--output", str(output)]) == 1
    transfer, delete = json.loads(output.read_text())["events"].values()
    assert list(transfer["contenders"]) == ["lease"]
    assert transfer["no_such_event"] == ["one-replica"]
    assert transfer["error"] == "timed out"
    assert set(delete["contenders"]) == {"raftq", "one-replica", "lease"}
    assert len(installations) == 2


@pytest.mark.parametrize(("faults", "expected"), [(Faults(), [False, True]), ("no faults", [False])])
def test_node_proxies_are_installed_only_for_a_lost_node(
    faults: Faults | str, expected: list[bool], installations: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command.cluster_faults, "find", lambda: faults)
    monkeypatch.setattr(command, "_measure", lambda *_: True)
    assert command.main(["--image", "raftq"]) == 0
    assert installations == expected


@pytest.mark.parametrize("name", ["drain", "busy"])
def test_event_that_disturbs_other_workloads_runs_on_another_cluster_only_if_it_is_named(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_events, "repeat", lambda *_: {"lease": [FIGURES]})
    assert command._measure_event(name, [LEASE], None, command._parse([])).left_out
    assert command._measure_event(name, [LEASE], None, command._parse(["--events", name])).contenders


def test_busy_day_says_if_the_api_server_was_not_slow() -> None:
    _, note = command._configured("busy", command._parse([]), has_faults=False)
    assert note is not None
    assert shared_events.NEEDS_FAULTS in note


async def test_long_lived_client_counts_only_connections_that_a_leader_had_accepted() -> None:
    roles, writers = iter(["follower", "leader", "leader", "leader"]), []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writers.append(writer)
        body = {"pod": f"pod-{len(writers)}", "role": next(roles)}
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(body).encode())
        if body["role"] == "follower":
            writer.close()

    async def connect() -> socket.socket:
        return socket.create_connection(server.sockets[0].getsockname())

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        client = LongLivedClient(connect)
        try:
            await until(lambda: client.server == "pod-2")
            writers[-1].close()
            await until(lambda: client.server == "pod-3")
            await client.reconnect()
            await until(lambda: client.server == "pod-4")
        finally:
            await client.close()
            for writer in writers:
                writer.close()
    assert len(client.disconnections) == 1
    assert [instance for _, instance in client.connections] == ["pod-2", "pod-3", "pod-4"]


async def test_long_lived_client_sends_heartbeats_on_the_same_connection_without_a_tcp_keep_alive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(long_lived_client, "_HEARTBEAT_S", 0.001)
    near, far = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=far)

    async def connect() -> socket.socket:
        return near

    client = LongLivedClient(connect)
    with closing(writer):
        for _ in range(3):
            await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), timeouts.CONDITION_S)
            writer.write(b'HTTP/1.1 200 OK\r\n\r\n{"pod": "a", "role": "leader"}')
        assert not near.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        await client.close()
    assert len(client.connections) == 1
    assert not client.disconnections
