import io
import re
import shlex
from copy import replace

import pytest
from rich.console import Console

from raftq_k8s.cli.app import run
from raftq_k8s.cli.demo import command
from raftq_k8s.cli.demo.failover import DemoReport, DemoState, Kill, announce_page, draw
from raftq_k8s.cli.demo.local_cluster import LocalAgent, LocalCluster
from raftq_k8s.node.status import NodeStatus, RaftRole

GOOD = DemoReport(nodes=3, kills=2, failover_seconds=[0.3, 0.4], acknowledged=1234, lost=0, duplicates=0)


@pytest.mark.parametrize("harm", [{"lost": 1}, {"duplicates": 1}])
def test_lost_or_duplicate_put_fails_the_demo(harm):
    assert GOOD.passed
    assert not replace(GOOD, **harm).passed


def test_report_has_counts_and_failover_times(snapshot):
    counts, times = GOOD.lines()
    assert re.findall(r"\d[\d,.]*", f"{counts} {times}") == ["1,234", "0", "0", "0.35", "0.40"]
    snapshot(f"{counts}\n{times}")


def test_help_explains_what_is_counted(capsys):
    assert run(["demo", "--help"]) == 0
    output = capsys.readouterr().out
    assert all(f"{word}:" in output for word in ("rejected", "unknown"))


LEADER = NodeStatus(
    member="raftq-0",
    cluster="c",
    waiting_for=None,
    role=RaftRole.LEADER,
    term=4,
    leader="raftq-0",
    established=True,
    leader_http=None,
    caught_up=True,
    leaderless_ms=0.0,
    quorum_left_ms=200.0,
    lease_left_ms=200.0,
    commit_index=1203,
    applied_index=1203,
    last_index=1203,
    voters=(),
    learners=(),
    connected=(),
    elections={},
    leader_changes=0,
    ignored_messages={},
    proposals={},
)


@pytest.fixture
def state(tmp_path, monkeypatch):
    cluster = LocalCluster(tmp_path)
    monkeypatch.setattr(LocalAgent, "running", property(lambda agent: agent.name != "raftq-2"))
    state = DemoState(cluster, 5)
    state.statuses = {"raftq-0": LEADER, "raftq-1": None}
    state.rates.extend([100.0, 200.0, 0.0, 100.0])
    state.kills.append(Kill("raftq-2", 3, "raftq-0", 0.25))
    return state


def picture(state, report=None, width=80):
    state.report = report
    console = Console(file=io.StringIO(), width=width, force_terminal=False)
    console.print(draw(state))
    return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())


def test_members_are_shown_with_their_state(state, snapshot):
    lines = picture(state).splitlines()
    assert any(line.split() == ["●", "raftq-0", "leader", "4", "1,203", "1,203"] for line in lines)
    snapshot("\n".join(line for line in lines if "raftq-1" in line or "✗" in line))
    assert any("✗" in line and "raftq-2" in line for line in lines)


def test_interruption_of_writes_is_shown(state):
    assert "▅█·▅" in picture(state)


def test_kills_are_shown_with_successor_and_time(state):
    text = picture(state)
    assert re.search(r"\b1\b.*\b5\b.*━", text)
    assert "raftq-2 → raftq-0   0.25 s  ━━━━━━━━━━" in text


def test_legend_explains_counts_and_bars(state, snapshot):
    text = picture(state)
    snapshot("\n".join(text.partition("▅█·▅\n")[2].splitlines()[:2]))
    assert re.search("━ .*25 ms", text)


@pytest.mark.parametrize(
    ("lost", "mark"),
    [(0, "✓ The agents acknowledged 1,203 writes: 0 lost"), (2, "✗ The agents acknowledged 1,203 writes: 2 lost")],
)
def test_result_is_shown(state, lost, mark):
    assert mark in picture(state, DemoReport(3, 1, [0.25], 1203, lost, 0))


def test_view_fits_80_columns(state):
    assert all(
        len(line) <= 78 for line in picture(state, DemoReport(3, 1, [0.25], 123456, 0, 0), width=200).splitlines()
    )


def test_view_and_prompt_fit_24_rows_after_many_kills(state):
    state.kills *= 20
    assert len(picture(state, DemoReport(3, 20, [0.25], 123456, 0, 0)).splitlines()) < 24


async def test_printed_command_quotes_a_path_with_a_space(state, monkeypatch, capsys):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("sys.argv", ["/my clone/raftq"])
    await announce_page(state.cluster.agents[0])
    assert "/my clone/raftq" in shlex.split(capsys.readouterr().out)


def test_defaults_are_valid(monkeypatch):
    started = []

    async def run_demo(kills, nodes, output):
        started.append((kills, nodes))
        return DemoReport(nodes, kills, [], acknowledged=1, lost=0, duplicates=0)

    monkeypatch.setattr(command, "_run", run_demo)
    assert run(["demo"]) == 0
    assert started == [(5, 3)]
