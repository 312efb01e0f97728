"""Tests the figures, the table and the arguments of `make bench-failover`. These tests need no cluster."""

import subprocess
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.failover.comparison import __main__ as command
from benchmarks.failover.comparison import events, installation, outcomes
from benchmarks.failover.comparison.client import BenchmarkFailed, Client
from benchmarks.failover.comparison.contender import LOCAL_ROUTE, MAIN_ROUTE, RAFTQ_ROUTES
from benchmarks.failover.comparison.events import EVENTS
from benchmarks.failover.comparison.outcomes import (
    Answer,
    Connection,
    Cost,
    Crash,
    Departure,
    OpenWait,
    Outcome,
    Round,
    Usage,
)
from benchmarks.failover.comparison.report import EventResult, Report, table
from benchmarks.failover.comparison.rounds import change_leader
from raftq_k8s.status.node import Failover
from tests.support import processes, timeouts
from tests.support.cluster import images


def answers(text: str) -> list[Answer]:
    """Return one answer a second. `a1` is pod a as the leader of term 1, `a` is a follower, and `-` is a failure.

    `A` is a restarted server in pod a.
    """
    return [
        Answer(second, None, None)
        if word == "-"
        else Answer(second, word[0].lower(), int(word[1:]) if word[1:] else None, instance=word[0])
        for second, word in enumerate(text.split())
    ]


def cells(text: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines()]


@pytest.mark.parametrize(
    ("seen", "expected"),
    [
        pytest.param("a1 a1 b2 b2", Outcome(0.5, 0, 0), id="immediately"),
        pytest.param("a1 a1 b2 a b2 b2", Outcome(2.5, 0, 0), id="both pods get connections"),
        pytest.param("a1 a1 a1 a1 b2", Outcome(2.5, 0, 0), id="former leader still believes that it leads"),
        pytest.param("a1 a1 - b2 - - b2", Outcome(4.5, 3, 3, 3), id="failures"),
        pytest.param("a1 a1 a a a2 a2", Outcome(2.5, 0, 0), id="same pod leads again"),
        pytest.param("a1 a1 - a a1 a1", Outcome(2.5, 1, 1, 1), id="same pod resumes its term"),
    ],
)
def test_traffic_has_moved_after_the_last_request_that_missed_the_new_leader(seen: str, expected: Outcome) -> None:
    assert outcomes.after_departures(answers(seen), [Departure(1.5, "a")]) == expected


def test_slowest_change_of_a_rollout_counts_and_a_departing_follower_does_not() -> None:
    seen = answers("b1 b1 b1 - a2 a2 a2 a - a c3")
    departures = [Departure(0.5, "c"), Departure(2.5, "b"), Departure(6.5, "a")]
    assert outcomes.after_departures(seen, departures) == Outcome(3.5, 2, 2, 2)


def test_handover_just_before_the_client_sees_the_deletion_does_not_prolong_the_previous_change() -> None:
    departures = [Departure(0.5, "a"), Departure(5.25, "b")]
    assert outcomes.after_departures(answers("a1 b2 b2 b2 b2 b c3"), departures).moved_s == 0.75


def test_successor_may_answer_a_request_that_began_before_the_crash() -> None:
    seen = [Answer(0, "a", 1), Answer(1, "b", 2, took_s=0.5), Answer(2, "b", 2)]
    kill = Departure(1.25, "a")
    assert outcomes.after_departures(seen, [kill]) == Outcome(0.25, 0, 0, 0.5)
    assert outcomes.after_crash(seen, kill, exited_at=1.3) == Crash(0.25, 0)


@pytest.mark.parametrize(("waited_s", "expected_s"), [(0.5, 2.5), (1.5, 3), (3.5, 3.5)])
def test_failures_and_the_longest_wait_count_once_where_they_overlap(waited_s: float, expected_s: float) -> None:
    seen = answers("a1 b2 - - b2")
    seen[1] = seen[1]._replace(took_s=waited_s)
    assert outcomes.after_departures(seen, [Departure(0.5, "a")]).disrupted_s == expected_s


def test_request_that_the_dying_server_may_have_accepted_is_counted_apart() -> None:
    assert outcomes.after_crash(answers("a1 - - - b2"), Departure(0.75, "a"), exited_at=1.25) == Crash(3.25, 2)


def test_restarted_server_of_the_same_pod_is_a_successor() -> None:
    seen = answers("a1 a1 - - A2")
    assert outcomes.after_crash(seen, Departure(0.5, "a"), exited_at=1.5) == Crash(3.5, 2)


@pytest.mark.parametrize(
    ("seen", "expected"),
    [
        pytest.param("a1 - a1 a2", 0, id="same process is elected again"),
        pytest.param("a1 b a1", 0, id="follower answers"),
        pytest.param("a1 b2 a1 b2", 1, id="both answer while the route changes"),
        pytest.param("a1 - A1", 1, id="server restarts"),
        pytest.param("a1 b2 a3", 2, id="leadership returns"),
    ],
)
def test_instance_changes_when_another_process_begins_to_lead(seen: str, expected: int) -> None:
    assert outcomes.instance_changes(answers(seen)) == expected


def test_leader_changes_are_the_elections_after_the_first_answer() -> None:
    history = [
        Failover(0, None, "a", 1, "first", 0),
        Failover(1, "a", "b", 2, "transfer", 0, cause="pod-not-ready"),
        Failover(2, "b", "b", 3, "quorum-lost", 0),
    ]
    causes = outcomes.leader_changes(history, Answer(0, "a", 1))
    assert causes == ["handover: pod not ready", "leader lost the quorum (same leader)"]


def test_round_in_which_no_leader_departed_has_no_figure() -> None:
    with pytest.raises(ValueError, match="no event"):
        outcomes.after_departures(answers("a1 a1 a1"), [Departure(1, "b")])


def test_lost_node_counts_from_the_last_answer_of_its_pod() -> None:
    seen = answers("a1 a1 a1 - - b2 - b2")
    assert outcomes.after_silence(seen, seen[0]) == Outcome(5, 3, 3, 3)


@pytest.mark.parametrize(
    ("connections", "expected"),
    [
        pytest.param([Connection(6, "b"), Connection(9, "b")], OpenWait(4, False), id="first successor"),
        pytest.param([Connection(1, "a")], OpenWait(18, True), id="only the former leader"),
        pytest.param([], OpenWait(18, True), id="no new connection"),
    ],
)
def test_open_connection_waits_for_a_successor_or_until_the_round_ends(
    connections: list[Connection], expected: OpenWait
) -> None:
    seen = answers("a1 a1 a1 - b2 b2")
    assert outcomes.open_wait(seen, seen[0], connections, until=20) == expected


def test_pause_of_the_api_counts_the_time_in_which_no_leader_answers() -> None:
    assert outcomes.without_departure(answers("a1 a a - a1 a1")) == Outcome(3, 1, 1, 1)


@pytest.mark.parametrize(
    ("seen", "is_steady"),
    [("- a1 a1 a1", True), ("a1 a1", False), ("a1 - a1 a1", False), ("a1 a1 a2", False), ("a a a", False), ("", False)],
)
def test_leader_is_steady_only_after_it_gave_all_answers_for_the_whole_time(seen: str, is_steady: bool) -> None:
    assert bool(outcomes.steady_leader(answers(seen), 2)) == is_steady


def test_cost_adds_up_the_requests_of_all_electors_and_takes_the_median_of_their_memory() -> None:
    metrics = f"""# TYPE raftq_api_requests_total counter
raftq_api_requests_total{{code="200",method="GET"}} 7
raftq_api_requests_total{{code="200",method="PUT"}} 5
process_resident_memory_bytes {50 << 20}
"""
    after = [outcomes.usage(metrics), Usage(4, 0, 40), Usage(4, 0, 90)]
    assert outcomes.cost([Usage(2, 1, 0)] * 3, after, 30) == Cost(28, 4, 50)


def test_memory_includes_the_proxy() -> None:
    assert outcomes.cost([], [Usage(0, 0, 60, 40)] * 3, 30) == Cost(0, 0, 100, 40)


def test_table_with_all_events_and_large_figures_fits_80_columns() -> None:
    report = Report("", "", {name: command._heading(name) for name in command.CONTENDERS})
    found = [Outcome(10, 10, 100, 10), Outcome(120, 120, 3000, 120), Outcome(20, 20, 500, 20)]
    for name, event in EVENTS.items():
        crash = Crash(20, 500) if event.is_crash else None
        rounds = [dict.fromkeys(RAFTQ_ROUTES, Round(each, crash)) for each in found]
        report.events[name] = EventResult(event.title, event.first_figure)
        report.events[name].add(dict.fromkeys(report.contenders, rounds))
    report.events["node"] = EventResult("Node lost", "", left_out="no faults")
    report.add_idle(dict.fromkeys(report.contenders, Cost(100, 60, 63)))
    lines = table(report).splitlines()
    assert max(map(len, lines)) <= 80
    assert [cell.strip() for cell in lines[5].split("|")[2:5]] == ["20.0, 120.0 s"] * 3
    assert sum("Lease 4/3/1" in line for line in lines) == 1
    assert sum("successor answers in" in line for line in lines) == 2
    assert lines[-1] == "Node lost: left out (no faults)"


def test_table_tells_an_impossible_event_from_a_failed_one() -> None:
    result = EventResult("Transfer", "moved", no_such_event=["one-replica"], error="timed out")
    found = Round(Outcome(1, 0, 0), disconnections=2, instance_changes=1, leader_changes=["silent", "silent"])
    result.add({"raftq": [dict.fromkeys(RAFTQ_ROUTES, found)]})
    text = table(Report("", "", {name: name for name in ("raftq", "one-replica", "lease")}, {"transfer": result}))
    rows = cells(text)
    assert ["Transfer", "1x", "no such event", "not measured"] in rows
    assert ["- disconnections", "2", "", ""] in rows
    assert ["- changes of instance", "1", "", ""] in rows
    assert text.endswith("Transfer: raftq's leader changes: 2x silent\nTransfer: incomplete (timed out)")


@pytest.mark.parametrize(("values", "cell"), [([1], "1.0 s"), ([4, 1], "4.0/1.0 s"), ([4, 1, 2], "2.0, 4.0 s")])
def test_table_has_a_median_only_from_three_rounds_on(values: list[float], cell: str) -> None:
    result = EventResult("Transfer", "moved")
    result.add({"lease": [{MAIN_ROUTE: Round(Outcome(value, 0, 0))} for value in values]})
    assert ["- moved", cell] in cells(table(Report("", "", {"lease": "Lease"}, {"transfer": result})))


def test_connection_that_still_hangs_is_reported_as_a_bound_and_never_as_a_wait() -> None:
    def lost(seconds: float, still_hangs: bool) -> Round:
        return Round(Outcome(2, 2, 50, 2), open_wait=OpenWait(seconds, still_hangs))

    result = EventResult("Node lost", "moved")
    rounds = [(lost(14.9, True), lost(3, False)), (lost(360, True), lost(360, True))]
    result.add({"raftq": [{MAIN_ROUTE: main, LOCAL_ROUTE: local} for main, local in rounds]})
    rows = cells(table(Report("", "", {"raftq": "raftq"}, {"node": result})))
    assert [row[1] for row in rows[rows.index(["raftq-leader", "2x"]) :]] == [
        *("2x", "2.0/2.0 s", "14 to 360 s (2x)", "0/0"),
        *("2x", "2.0/2.0 s", "3.0 s (1x)", "360 s (1x)", "0/0"),
    ]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--events", "kill,reboot"], "unknown name: 'reboot' (choose from idle, transfer,"),
        (["--contenders", ""], "unknown name: '' (choose from raftq,"),
        (["--rounds", "0"], "at least 1"),
        (["--raftq-crashes", "0"], "at least 1"),
        (["--raftq-lost-nodes", "0"], "at least 1"),
        (["--busy-seconds", "0"], "at least 1"),
        (["--toleration-seconds", "-1"], "not be negative"),
        (["--output", "."], "--output must"),
        (["--output", f"{__file__}/result.json"], "--output must"),
    ],
)
def test_bad_arguments_are_refused(arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        command._parse(arguments)
    assert message in capsys.readouterr().err


def test_missing_kubeconfig_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    assert command.main([]) == 1
    assert "KUBECONFIG is not set" in capsys.readouterr().err


def test_cluster_that_cannot_load_images_needs_the_option_image(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def cannot_build() -> None:
        raise images.CannotBuild

    monkeypatch.setattr(command.cluster_access, "unreachable", lambda: None)
    monkeypatch.setattr(images, "current", cannot_build)
    assert command.main([]) == 1
    assert "pass --image NAME" in capsys.readouterr().err


def test_call_fails_if_the_connection_to_the_client_pod_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeouts, "CONDITION_S", 0.01)
    with (
        processes.Popen(["sleep", "3600"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, timeout=3600) as silent,
        closing(Client(silent)) as client,
        pytest.raises(BenchmarkFailed, match="lost the client pod"),
    ):
        client.call("now")


def test_preparation_of_a_round_gives_up_if_no_suitable_pod_ever_leads() -> None:
    contender: Any = SimpleNamespace(name="lease", wait_settled=lambda other_than=None: ("lease-0", None))
    with pytest.raises(BenchmarkFailed, match="no pod that suits"):
        change_leader(contender, lambda *_: None, until=lambda pod: False)


def test_pod_that_remembers_a_handover_is_replaced_before_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    pods = {name: SimpleNamespace(name=name, address=name) for name in ("raftq-0", "raftq-1", "raftq-2")}
    remembering = {"raftq-1", "raftq-2"}
    client = SimpleNamespace(call=lambda method, address: address in remembering)
    contender: Any = SimpleNamespace(name="raftq", wait_settled=lambda: None, pods=lambda: pods, client=client)
    monkeypatch.setattr(events, "replace", lambda _, pod: remembering.remove(pod.name))
    events._wait_without_back_off(contender)
    assert not remembering


def test_only_raftq_runs_more_crashes_on_request() -> None:
    raftq, lease = SimpleNamespace(name="raftq"), SimpleNamespace(name="lease")
    both: Any = [raftq, lease]
    options = command._parse(["--rounds", "4", "--raftq-crashes", "20"])
    assert command._plan(EVENTS["crash"], both, options) == [([raftq], 20), ([lease], 4)]
    assert command._plan(EVENTS["node"], both, options) == [(both, 2)]
    assert command._plan(EVENTS["busy"], both, options) == [(both, 1)]


def test_image_that_cannot_be_pulled_ends_the_wait_with_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeouts, "INSTALL_S", 0)
    container = {"name": "client", "state": {"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}}
    pod = {"metadata": {"name": "client", "uid": "1"}, "spec": {}, "status": {"containerStatuses": [container]}}
    access: Any = SimpleNamespace(get=lambda path: pod)
    with pytest.raises(BenchmarkFailed, match=r"cannot pull its image \(not found\)"):
        installation._wait_for_client_pod(access, "shop")
