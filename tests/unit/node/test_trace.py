"""A recorded driver, replayed from its trace, returns the same outputs."""

import inspect
import os
import sys
from collections.abc import Callable
from copy import replace
from io import BytesIO
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftq_k8s import RaftEvent, Raftq, RaftqOptions
from raftq_k8s.node import trace
from raftq_k8s.node.config import NodeConfig
from raftq_k8s.node.driver import Driver
from raftq_k8s.node.proposals import Token
from raftq_k8s.node.trace import RECORDED_METHODS, RecordingDriver, TracedCall, TraceEnd, TraceEnding, TraceNotWritable
from raftq_k8s.raft import election
from raftq_k8s.raft.bootstrap import BootstrapRule, NoRecord, RecordFound, RecordUnavailable
from raftq_k8s.raft.consensus import NotLeader
from raftq_k8s.raft.membership import ChangeRejected, RaiseClusterVersion, Rejection
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.state.commands import PutKey, encode
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage.volume import DiskSpace, MemoryVolume
from simulator.replay import TraceReader, TraceReplay, TraceUnreadable
from tests.support import processes
from tests.support.fake_time import clock, run
from tests.support.raft import driver_cluster
from tests.support.raft.driver_cluster import DriverCluster
from tests.support.waiting import until

ROOT = Path(__file__).parents[3]
ABC = ("a", "b", "c")
RED = encode(PutKey("colour", b'"red"'))
RECORDED = {method.__name__ for method in RECORDED_METHODS}
READ_ONLY = {
    "blank_nodes",
    "bootstrap_proposal",
    "cluster_version",
    "consensus",
    "document_differs",
    "fenced",
    "hello",
    "leadership",
    "is_removed",
    "members",
    "status",
    "wake_at",
}
"""Public methods and properties that do not change the driver."""


def record_cluster(monkeypatch: pytest.MonkeyPatch, folder: Path, **bounds: int) -> DriverCluster:
    """Record three drivers through bootstrap, elections, writes, a partition, a transfer and their stop."""

    def recorded(node: NodeConfig, state: StateMachine, connected: Callable[[MemberId], bool], now: float) -> Driver:
        return RecordingDriver(node, state, connected, now, folder / f"{node.restored.member}.trace", **bounds)

    monkeypatch.setattr(driver_cluster, "Driver", recorded)
    cluster = DriverCluster(*ABC, bootstrapped=False)
    first = cluster.elect()
    for name in ABC:
        cluster.submit(name, RED)
        cluster.read(name)
    with pytest.raises(NotLeader):
        cluster[cluster.others(first)[0]].driver.transfer_leadership(Token(0), MemberId(first), 1e9, cluster.now)
    cluster.cut.add(first)
    for other in cluster.others(first):
        cluster[other].driver.peer_lost(MemberId(first), cluster.now)
        cluster[other].driver.peer_crashed(cluster[first].driver.identity, cluster.now)
    second = cluster.elect()
    cluster.cut.clear()
    cluster.advance(500)
    cluster[second].driver.disk_space_changed(DiskSpace(is_full=True), cluster.now)
    cluster[second].driver.disk_space_changed(DiskSpace(), cluster.now)
    cluster[second].driver.resign(cluster.now)
    cluster[first].driver.observe_term(Term(40), cluster.now)
    third = cluster.elect()
    for held in cluster.nodes.values():
        held.driver.rejected_by(cluster[third].driver.identity, Rejection("busy", "come back later"), cluster.now)
        held.driver.remove_member(MemberId("nobody"), cluster.now)
        held.driver.can_read_by_lease(cluster.now)
        held.driver.set_eligible(True, cluster.now)
        held.driver.request_version(1, cluster.now)
        held.driver.observe_bootstrap(NoRecord())
        with pytest.raises((NotLeader, ChangeRejected)):
            held.driver.change(Token(0), RaiseClusterVersion(1), 1e9, cluster.now)
    cluster.settle()
    for held in cluster.nodes.values():
        held.driver.stop(cluster.now)
    return cluster


def replayed(file: Path) -> tuple[TraceReplay, TraceReader, list[str]]:
    with file.open("rb") as opened:
        reader = TraceReader(opened)
        again = TraceReplay(reader)
        return again, reader, [event.what for event in again.run()]


def test_every_method_that_changes_the_driver_is_recorded() -> None:
    public = {name for name, _ in inspect.getmembers(Driver) if not name.startswith("_")}
    assert public == RECORDED | READ_ONLY, "add a new method to RECORDED_METHODS in node/trace.py, or to READ_ONLY here"


def test_replay_of_every_node_returns_the_same_outputs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    cluster = record_cluster(monkeypatch, tmp_path)
    for name in ABC:
        again, reader, happened = replayed(tmp_path / f"{name}.trace")
        assert again.difference is None
        assert reader.ending is TraceEnding.STOPPED
        assert again.driver.leadership == cluster[name].driver.leadership
        logged = [message for actions in cluster[name].history for message in actions.log_messages]
        assert logged
        assert set(logged) <= set(happened)
        assert any(line.startswith("committed up to ") for line in happened)


def test_recorded_cluster_covers_all_methods(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    seen = set()
    for name in ABC:
        with (tmp_path / f"{name}.trace").open("rb") as opened:
            seen |= {call.method for call in TraceReader(opened).calls()}
    assert seen == RECORDED - {"count_ignored", "loaded"}  # for malformed messages, and for loads of snapshots


def test_replay_of_bootstrap_by_external_record(tmp_path: Path) -> None:
    rule = BootstrapRule((MemberId("a"),), MemberId("a"), external_record=True)
    cluster = DriverCluster("a", bootstrapped=False, rule=rule)
    driver = RecordingDriver(cluster["a"].driver._config, StateMachine(), lambda _: True, 0.0, tmp_path / "a")
    assert driver.bootstrap_proposal is not None
    for observation in (
        RecordUnavailable("nobody answers"),
        NoRecord(Term(9)),
        RecordFound(driver.bootstrap_proposal, "empty it"),
    ):
        driver.observe_bootstrap(observation)
        driver.next_actions(1.0)
    again, _, happened = replayed(tmp_path / "a")
    assert again.difference is None
    assert "nobody answers" in happened


def test_replay_stops_at_first_difference(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    monkeypatch.setattr(election, "TURN", 0.0)
    differing = [again for again, _, _ in (replayed(tmp_path / f"{name}.trace") for name in ABC) if again.difference]
    assert differing
    for again in differing:
        assert again.difference is not None
        assert again.difference.call == again.calls


def test_replay_repeats_exceptions(tmp_path: Path) -> None:
    cluster = DriverCluster("a")
    node = cluster["a"].driver._config
    driver = RecordingDriver(node, StateMachine(), lambda _: True, 0.0, tmp_path / "a")
    driver.next_actions(0.0)
    with pytest.raises(ValueError, match=r"\b99\b"):
        driver.persisted(99, 1.0)
    driver.next_actions(1.0)
    again, reader, happened = replayed(tmp_path / "a")
    assert again.difference is None
    assert reader.ending is TraceEnding.TORN
    assert any(line.startswith("raised ValueError") for line in happened)


def test_replay_does_not_depend_on_hash_seed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    for hash_seed in ("1", "4711"):
        command = [sys.executable, "-m", "simulator", "--replay", str(tmp_path / "a.trace")]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = processes.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
        assert (done.returncode, "all outputs are equal" in done.stdout) == (0, True), done.stdout + done.stderr


def test_raftq_records_its_driver(tmp_path: Path) -> None:
    file = tmp_path / "trace"

    async def scenario() -> None:
        options = RaftqOptions(bootstrap=True, heartbeat=100, minimum_election_time=200, maximum_election_time=800)
        raft = Raftq(options, volume=MemoryVolume(MemberId("a")), trace=file, clock=clock)
        await raft.dispatch(RaftEvent.SERVICE_STARTED, {"node": {"id": "a", "time": 1}})
        await until(lambda: raft.leadership().established)
        for number in range(20):
            await raft.dispatch(RaftEvent.REPLICATE_DATA, {"number": number})
        raft.observe_term(Term(7))
        await until(lambda: raft.leadership().established and raft.leadership().term > 7)
        await raft.destroy()

    run(scenario())
    again, reader, _ = replayed(file)
    assert again.difference is None
    assert reader.ending is TraceEnding.STOPPED
    assert again.calls > 40
    assert again.driver.status(again.now).commit_index >= 22
    assert file.stat().st_mode & 0o777 == 0o600


# ---------------------------------------------------------------------------------------------------------- the file


def frames(file: Path) -> list[Any]:
    with file.open("rb") as opened:
        reader = TraceReader(opened)
        return [reader.start, *reader.calls()]


def test_torn_frame_at_the_end_is_ignored(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    whole = (tmp_path / "a.trace").read_bytes()
    calls = len(frames(tmp_path / "a.trace")) - 1
    for lost in range(1, 40):
        reader = TraceReader(BytesIO(whole[:-lost]))
        assert calls - 2 <= len(list(reader.calls())) <= calls
        assert reader.ending is TraceEnding.TORN
    reader = TraceReader(BytesIO(whole[:-3] + b"\0\0\0"))  # as after a power failure
    assert len(list(reader.calls())) == calls
    assert reader.ending is TraceEnding.TORN


def test_damage_before_the_end_is_an_error(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    damaged = bytearray((tmp_path / "a.trace").read_bytes())
    first = len(trace.MAGIC) + 8  # past its header
    second = first + int.from_bytes(damaged[len(trace.MAGIC) : len(trace.MAGIC) + 4]) + 8
    damaged[second + 1] ^= 1
    with pytest.raises(TraceUnreadable):
        list(TraceReader(BytesIO(bytes(damaged))).calls())


def test_trace_ends_at_its_maximum_size(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    cluster = record_cluster(monkeypatch, tmp_path, max_bytes=5000)
    for name in ABC:
        file = tmp_path / f"{name}.trace"
        assert 4000 < file.stat().st_size < 5200
        again, reader, _ = replayed(file)
        assert again.difference is None
        assert reader.ending is TraceEnding.FULL
        assert cluster[name].driver.leadership.term > 40


def test_trace_of_previous_process_is_kept(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "a.trace").write_text("of the previous process")
    record_cluster(monkeypatch, tmp_path)
    assert (tmp_path / "a.trace.1").read_text() == "of the previous process"
    assert replayed(tmp_path / "a.trace")[0].difference is None


def test_node_does_not_start_if_the_trace_cannot_be_created(tmp_path: Path) -> None:
    node = DriverCluster("a")["a"].driver._config
    with pytest.raises(TraceNotWritable, match="no-folder"):
        RecordingDriver(node, StateMachine(), lambda _: True, 0.0, tmp_path / "no-folder" / "a")


class FullDisk(BytesIO):
    def write(self, data: Any) -> int:
        raise OSError(28, "No space left on device")


@pytest.mark.parametrize("failing", ["write", "flush"])
def test_trace_ends_when_a_write_fails(
    failing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node = DriverCluster("a")["a"].driver._config
    driver = RecordingDriver(node, StateMachine(), lambda _: True, 0.0, tmp_path / "a")
    full = FullDisk()
    monkeypatch.setattr(full, failing, lambda *_: FullDisk.write(full, b""))
    monkeypatch.setattr(driver._trace, "_file", full)
    for now in (0.0, 1.0):
        driver.next_actions(now)
    driver.stop(2.0)
    [warning] = [record for record in caplog.records if record.name == trace.__name__]
    assert warning.levelname == "WARNING"
    assert "No space left on device" in warning.getMessage()


@pytest.mark.parametrize(
    ("content", "what"),
    [
        (b"", "not a trace"),
        (b"{}", "not a trace"),
        (trace.MAGIC, "arguments of the node are missing"),
        (trace.MAGIC + trace.encode_frame(TraceEnd(TraceEnding.STOPPED)), "are missing"),
        (trace.MAGIC + trace.FRAME_HEADER.pack(1, 0xA505DF1B) + b"\x01\0", "decoded"),
    ],
)
def test_file_that_is_no_trace_is_refused(content: bytes, what: str) -> None:
    with pytest.raises(TraceUnreadable, match=what):
        TraceReader(BytesIO(content))


def test_invalid_frames_are_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    record_cluster(monkeypatch, tmp_path)
    started = frames(tmp_path / "a.trace")[0]
    opening = trace.MAGIC + trace.encode_frame(started)
    for frame, what in (
        (started, "second start"),
        (TracedCall("enter", msgspec.Raw(b"\x90"), (), 0), "no method"),
        (TracedCall("tick", msgspec.Raw(msgspec.msgpack.encode(("soon",))), (), 0), "tick"),
    ):
        with pytest.raises(TraceUnreadable, match=what):
            list(TraceReplay(TraceReader(BytesIO(opening + trace.encode_frame(frame)))).run())


def test_method_that_calls_another_is_recorded_once(tmp_path: Path) -> None:
    node = DriverCluster("a")["a"].driver._config
    driver = RecordingDriver(node, StateMachine(), lambda _: True, 0.0, tmp_path / "a")
    stranger = replace(driver.identity, member=MemberId("x"))
    driver.receive(stranger, [], 1.0)  # calls `ignore` itself
    driver.stop(2.0)
    assert [frame.method for frame in frames(tmp_path / "a")[1:]] == ["receive", "stop"]


def test_driver_without_trace_is_not_wrapped() -> None:
    for name in RECORDED:
        assert getattr(Driver, name) is not getattr(RecordingDriver, name)
        assert not hasattr(getattr(Driver, name), "__wrapped__")
