"""Tests the output and exit codes of `python -m simulator`."""

import json
from argparse import ArgumentTypeError
from pathlib import Path

import pytest

from raftq_k8s.node.config import NodeConfig
from raftq_k8s.node.trace import RecordingDriver
from raftq_k8s.raft import progress
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.persistence import HardState, Restored
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, MemberId, Term
from raftq_k8s.state.machine import StateMachine
from simulator.__main__ import fault_kinds, main
from simulator.faults import FAULT_KINDS, plan_for_seed
from simulator.mutations import MUTATIONS, apply_mutation
from simulator.simulation import simulate


def test_seeds_without_violation_exit_with_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "1", "--seed", "3", "--seconds", "3", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert set(result) == {"first_seed", "seeds", "simulated_seconds", "elections", "commits", "faults", "violations"}
    assert (result["first_seed"], result["seeds"]) == (3, 1)
    assert result["simulated_seconds"] >= 3
    assert result["violations"] == []


def test_violation_exits_with_1_and_can_be_replayed(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with apply_mutation(MUTATIONS["acknowledge-unsynced"]):
        seed = next(seed for seed in range(20) if simulate(plan_for_seed(seed, tuple(FAULT_KINDS), 5000.0)).violation)
        assert main(["--seeds", "1", "--seed", str(seed), "--seconds", "5"]) == 1
        output = capsys.readouterr().out
        assert f"python -m simulator --seed {seed} --seeds 1" in output
        file = tmp_path / f"raftq-violation-{seed}.json"
        assert f"python -m simulator --replay {file.name}" in output
        assert main(["--replay", str(file)]) == 1
        assert "6 durable before reply" in capsys.readouterr().out
    assert main(["--replay", str(file)]) == 0


def test_unknown_fault_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--faults", "crash,earthquake"])
    assert "--faults: unknown fault: earthquake (choose from crash," in capsys.readouterr().err


def test_scripted_faults_run_on_their_own(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--faults", "crash,twin"])
    assert "cannot be combined with other faults" in capsys.readouterr().err
    assert main(["--faults", "twin", "--seeds", "1", "--seed", "2", "--seconds", "8", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["faults"]["twin"] == 1


def test_fault_kinds_come_from_a_list() -> None:
    assert fault_kinds("crash, partition") == ("crash", "partition")
    assert fault_kinds("") == tuple(FAULT_KINDS)
    with pytest.raises(ArgumentTypeError):
        fault_kinds("Crash")


def test_file_that_cannot_be_replayed_is_refused(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "violation.json").write_text("{}")
    assert main(["--replay", str(tmp_path / "violation.json")]) == 2
    assert "neither the trace of an agent nor a saved violation" in capsys.readouterr().err
    assert main(["--replay", str(tmp_path / "none.json")]) == 2
    assert capsys.readouterr().err == f"cannot replay {tmp_path / 'none.json'}: No such file or directory\n"


# --------------------------------------------------------------------------------------------------------------- traces


@pytest.fixture
def trace(tmp_path: Path) -> str:
    """Trace of a single node that is elected and then killed."""
    name, volume = MemberId("raftq-0"), Incarnation("volume")
    record = BootstrapRecord(ClusterId("cluster"), (Member(name, volume),), Term(1))
    restored = Restored(name, volume, Generation(1), record, HardState(), [])
    config = NodeConfig(
        restored, BootId("boot"), BootstrapRule((name,), name), ClusterId("cluster"), RaftConfig(), 1, "", 10_000
    )
    driver = RecordingDriver(config, StateMachine(), lambda _: False, 1000.0, tmp_path / "trace")
    while not driver.leadership.established:
        now = driver.wake_at
        driver.tick(now)
        while (actions := driver.next_actions(now)) is not None:
            for written, _ in actions.writes:
                driver.persisted(written, now)
    return str(tmp_path / "trace")


def test_trace_is_replayed_with_equal_outputs(trace: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--replay", trace]) == 0
    output = capsys.readouterr().out
    assert "leader in term 1, leader raftq-0, established" in output
    assert "committed up to 1" in output
    assert "all outputs are equal to the recorded outputs; the recorded process was killed" in output


def test_difference_is_reported_with_its_call(
    trace: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(progress.ROLE_NAMES, progress.Leader, "candidate")
    assert main(["--replay", trace]) == 1
    output = capsys.readouterr().out
    assert "the replay differs from the trace at call " in output
    assert "  next_actions(" in output
    assert "role='candidate', term=1, leader='raftq-0'" in output


def test_replay_of_a_trace_as_json(
    trace: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["--replay", trace, "--json"]) == 0
    same = json.loads(capsys.readouterr().out)
    assert same["same"]
    assert (same["member"], same["difference"], same["ending"]) == ("raftq-0", None, "torn")
    monkeypatch.setitem(progress.ROLE_NAMES, progress.Leader, "candidate")
    assert main(["--replay", trace, "--json"]) == 1
    other = json.loads(capsys.readouterr().out)
    assert not other["same"]
    assert other["difference"]["method"] == "next_actions"
    assert other["difference"]["call"] == other["calls"] <= same["calls"]


def test_damaged_trace_is_refused(trace: str, capsys: pytest.CaptureFixture[str]) -> None:
    damaged = bytearray(Path(trace).read_bytes())
    damaged[len(damaged) // 2] ^= 1
    Path(trace).write_bytes(damaged)
    assert main(["--replay", trace]) == 2
    assert capsys.readouterr().err.startswith(f"cannot replay {trace}: ")
