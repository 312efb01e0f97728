"""Tests of how the wrapper judges a run, and of when its pod is ready."""

import json
import socket
from contextlib import ExitStack, closing
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.wrapper.election_client import CandidateState
from raftq_k8s.wrapper.health_record import Health, HealthRecord
from raftq_k8s.wrapper.pod_readiness import PodReadiness, ReadinessServer, TrialFile
from raftq_k8s.wrapper.probes import Failure, parse_probes
from raftq_k8s.wrapper.trial import Readiness, TrialState

STARTING, WAITING, READY, UNREADY = Health.STARTING, Health.WAITING, Health.READY, Health.UNREADY
RECORDS = [{"revision": "jobs-1", "token": 7, "outcome": "passed"}]
PASSED = {"trials": RECORDS, "outcome": "passed"}


@pytest.mark.parametrize(
    ("history", "outcome"),
    [
        ({0: READY, 29: READY}, "running"),
        ({0: READY, 30: READY}, "passed"),
        ({0: READY, 30: READY, 90: UNREADY}, "passed"),
        ({0: READY, 20: UNREADY, 21: READY, 50: READY}, "running"),
        ({0: WAITING, 59: WAITING}, "running"),
        ({0: WAITING, 60: WAITING}, "failed"),
        ({0: WAITING, 59: READY, 88: READY}, "running"),
        ({0: WAITING, 59: READY, 70: UNREADY}, "failed"),
        ({0: WAITING, 60: WAITING, 100: READY, 130: READY}, "passed"),
        ({0: STARTING, 600: STARTING, 601: WAITING, 660: WAITING}, "running"),
    ],
)
def test_run_passes_after_it_has_been_healthy_without_a_break(history, outcome):
    trial = TrialState(30_000.0)
    for second, health in history.items():
        trial.observe(health, second * 1000.0)
    assert trial.report()["outcome"] == outcome


def outcomes(probes, passes, seconds):
    """Return the outcome of a default trial by second. `passes(kind, second)` is the result of a probe."""
    parsed = parse_probes(json.dumps({f"{kind}Probe": {"tcpSocket": {"port": 80}, **probes[kind]} for kind in probes}))
    record, trial, found = HealthRecord(parsed, 0.0), TrialState(30_000.0, None, 1000 * parsed.patience_s), []
    for now in range(seconds):
        for each in record.active:
            if each.due_at <= now:
                record.add(each, None if passes(each.probe.name.split()[0], now) else Failure("no"), now, now)
        verdict = record.verdict(now)
        trial.observe(verdict.health, now * 1000.0, is_failing=verdict.is_failing)
        found.append(trial.report()["outcome"])
    return found


@pytest.mark.parametrize(
    ("probes", "passes"),
    [
        ({"liveness": {}}, lambda kind, second: second == 0),
        ({"liveness": {}, "readiness": {}}, lambda kind, second: second < 12),
        ({"liveness": {"initialDelaySeconds": 15}, "readiness": {}}, lambda kind, second: kind == "readiness"),
    ],
    ids=["hangs", "fails later", "only ready"],
)
def test_run_does_not_pass_while_its_failures_are_below_the_threshold(probes, passes):
    assert set(outcomes(probes, passes, 100)) == {"running", "failed"}


@pytest.mark.parametrize(
    ("probes", "passes"),
    [
        ({"liveness": {"failureThreshold": 30}}, lambda kind, second: second >= 70),
        ({"readiness": {"successThreshold": 3, "periodSeconds": 30}}, lambda kind, second: second >= 1),
        ({"readiness": {}}, lambda kind, second: second != 30),
    ],
    ids=["slow start", "several successes", "one lost attempt"],
)
def test_run_that_is_within_the_limits_of_its_probes_passes(probes, passes):
    assert set(outcomes(probes, passes, 120)) == {"running", "passed"}


def test_holder_that_never_becomes_ready_makes_its_pod_unready():
    trial = TrialState(30_000.0)
    trial.answered(PASSED)
    assert [trial.observe(WAITING, now) or trial.readiness.is_ready for now in (0, 59_000, 60_000)] == [
        True,
        True,
        False,
    ]


@pytest.mark.parametrize("outcome", [None, "running", "failed"])
def test_pod_is_unready_until_its_revision_has_passed(outcome):
    trial = TrialState(30_000.0)
    assert not trial.readiness.is_ready
    trial.answered({"trials": [], "outcome": outcome})
    assert not trial.readiness.is_ready
    trial.answered(PASSED)
    trial.answered({"trials": [], "outcome": outcome})
    assert trial.readiness.is_ready


def test_holder_is_unready_only_while_its_started_program_fails_the_probe():
    trial = TrialState(30_000.0)
    trial.answered(PASSED)
    ready = [trial.observe(health, 0.0) or trial.readiness.is_ready for health in (STARTING, WAITING, READY, UNREADY)]
    assert ready == [True, True, True, False]
    trial.end_run()
    assert trial.readiness.is_ready


def test_outcome_of_a_run_is_not_reported_for_the_next():
    state = CandidateState({"namespace": ""}, "key", 10_000, 30_000.0, 0.0, trial=TrialState(1000.0))
    join = state.next_request(0.0)
    assert join.body["hold_ms"] == 0
    state.answered(join, {"namespace": "", "token": 7, "previous": None, **PASSED}, 0.0)
    state.trial.observe(READY, 0.0)
    state.trial.observe(READY, 1000.0)
    assert state.next_request(0.0).trial_report == PASSED
    state.ended()
    state.answered(state.next_request(0.0), {}, 0.0)
    join = state.next_request(0.0)
    assert (join.body["hold_ms"], join.trial_report) == (5000.0, {"trials": RECORDS, "outcome": "running"})


@pytest.fixture
def served():
    (port,) = free_ports(1)
    with closing(ReadinessServer(port, Readiness(False, "not yet"))) as server:
        yield server, port


def probe(port):
    try:
        response = build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/ready", timeout=30)
    except HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def test_restarted_container_is_ready_without_an_agent(served, tmp_path):
    server, port = served
    readiness = PodReadiness(TrialState(1000.0), server, TrialFile("uid/main/1", tmp_path))
    assert probe(port) == (503, "not yet\n")
    readiness.trial.answered(PASSED)
    readiness.publish()
    assert probe(port)[0] == 200
    restarted = TrialState(1000.0, TrialFile("uid/main/2", tmp_path).read())
    assert (restarted.readiness.is_ready, restarted.report()["trials"]) == (True, RECORDS)
    assert TrialFile("other/main/1", tmp_path).read() is None


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"trials": 1, "has_passed": true}'])
def test_damaged_file_counts_as_missing(tmp_path, content):
    file = TrialFile("uid/main/1", tmp_path)
    file.path.write_bytes(content)
    assert file.read() is None


def test_folder_that_cannot_be_written_is_logged_once_and_leaves_the_pod_ready(served, tmp_path, capsys):
    server, port = served
    readiness = PodReadiness(TrialState(1000.0), server, TrialFile("uid/main/1", tmp_path / "missing"))
    readiness.trial.answered(PASSED)
    readiness.publish()
    readiness.publish()
    assert probe(port)[0] == 200
    assert capsys.readouterr().err.count("/dev/shm") == 1


def test_silent_connections_do_not_block_the_probe(served):
    _, port = served
    with ExitStack() as stack:
        for _ in range(50):
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30)).send(b"GET /")
        assert probe(port)[0] == 503
