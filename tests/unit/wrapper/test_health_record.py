"""Tests of when probes are due, and of what their results mean."""

import json

import pytest

from raftq_k8s.wrapper.health_record import Health, HealthRecord, Verdict
from raftq_k8s.wrapper.probes import FIRST_TRIES, TRIES, Failure, Probes, parse_probes, probes_of_health_check

HANGS = Failure("it hangs")


def probes(**kinds):
    return parse_probes(json.dumps({f"{kind}Probe": {"tcpSocket": {"port": 1}, **kinds[kind]} for kind in kinds}))


class Run:
    """A program that starts at time 0. `answer` gets a probe's name and the time, and returns the attempt's result."""

    def __init__(self, given, answer, takes_s=0.0):
        self.record = HealthRecord(given, 0.0)
        self.attempts = []
        self._answer = answer
        self._takes_s = takes_s
        self._now = 0.0

    def at(self, time):
        """Make all attempts that begin until `time`, and return the verdict."""
        while due := [each for each in self.record.active if max(each.due_at, self._now) <= time]:
            first = min(due, key=lambda each: each.due_at)
            began_at, name = max(first.due_at, self._now), first.probe.name.split()[0]
            self._now = began_at + self._takes_s
            self.attempts.append((name, began_at))
            self.record.add(first, self._answer(name, began_at), began_at, self._now)
        return self.record.verdict(time)

    def times(self, name):
        return [time for each, time in self.attempts if each == name]


def passes(*spans):
    return lambda name, time: None if any(first <= time < end for first, end in spans) else HANGS


def test_program_without_probes_is_ready():
    assert HealthRecord(Probes(), 0.0).verdict(0.0) == Verdict(Health.READY)


def test_program_with_only_a_startup_probe_is_ready_when_that_probe_has_passed():
    run = Run(probes(startup={}), passes((10, 11)))
    assert run.at(9).health is Health.STARTING
    assert "startup" in run.at(9).reason
    assert run.at(1000) == Verdict(Health.READY)
    assert run.times("startup")[-1] == 10


def test_other_probes_wait_for_the_startup_probe_and_count_their_delay_from_the_start():
    given = probes(startup={}, liveness={"initialDelaySeconds": 5}, readiness={"initialDelaySeconds": 45})
    run = Run(given, passes((20, 1000)))
    assert [run.at(time).health for time in (19, 44, 45)] == [Health.STARTING, Health.STARTING, Health.READY]
    assert (run.times("liveness"), run.times("readiness")) == ([20, 30, 40], [45])


def test_program_waits_from_the_end_of_the_initial_delay():
    record = HealthRecord(probes(readiness={"initialDelaySeconds": 5}, liveness={"initialDelaySeconds": 50}), 100.0)
    assert [record.verdict(time).health for time in (104, 105)] == [Health.STARTING, Health.WAITING]


@pytest.mark.parametrize("kind", ["startup", "liveness"])
@pytest.mark.parametrize("threshold", [1, 3])
def test_program_that_never_answers_gets_the_longest_time_that_the_kubelet_gives(kind, threshold):
    run = Run(
        probes(**{kind: {"initialDelaySeconds": 5, "periodSeconds": 60, "failureThreshold": threshold}}), passes()
    )
    assert run.at(5 + 60 * threshold - 1).problem is None
    verdict = run.at(5 + 60 * threshold)
    assert kind in verdict.problem
    assert HANGS.reason in verdict.problem
    assert verdict.health is (Health.STARTING if kind == "startup" else Health.WAITING)


def test_long_period_does_not_delay_the_first_success_and_is_kept_afterwards():
    run = Run(probes(liveness={"periodSeconds": 60}), passes((5, 70)))
    assert run.at(6) == Verdict(Health.READY)
    run.at(200)
    assert run.times("liveness") == [0, 3, 6, 66, 126, 186]


def test_only_failures_in_a_row_stop_the_program_and_a_success_clears_the_problem():
    run = Run(probes(liveness={}), passes((0, 1), (30, 31), (80, 81)))
    assert (run.at(59).health, run.at(59).problem) == (Health.READY, None)
    assert HANGS.reason in run.at(59).reason
    assert (run.at(60).health, bool(run.at(60).problem)) == (Health.UNREADY, True)
    assert run.at(80) == Verdict(Health.READY)


def test_startup_probe_that_passes_late_clears_its_problem():
    run = Run(probes(startup={}), passes((40, 41)))
    assert run.at(39).problem is not None
    assert run.at(40) == Verdict(Health.READY)


def test_readiness_follows_both_thresholds_and_never_stops_the_program():
    run = Run(probes(readiness={"successThreshold": 2, "failureThreshold": 2}), passes((0, 1), (50, 61), (90, 1000)))
    verdicts = [run.at(time) for time in range(0, 101, 10)]
    expected = [Health.WAITING] * 6 + [Health.READY] * 2 + [Health.UNREADY] * 2 + [Health.READY]
    assert [(each.health, each.problem) for each in verdicts] == [(each, None) for each in expected]


def test_readiness_probe_decides_the_health_and_liveness_probe_the_problem():
    verdict = Run(probes(liveness={}, readiness={}), lambda name, time: HANGS if name == "liveness" else None).at(30)
    assert (verdict.health, verdict.reason) == (Health.READY, "")
    assert "liveness" in verdict.problem


@pytest.mark.parametrize(("takes_s", "times"), [(4, [0, 10, 20, 30]), (15, [0, 15, 30])])
def test_slow_attempt_postpones_the_next_only_if_it_outlasts_the_period(takes_s, times):
    run = Run(probes(liveness={"timeoutSeconds": 20}), passes((0, 1000)), takes_s)
    assert run.at(30) == Verdict(Health.READY)
    assert run.times("liveness") == times


def test_attempts_that_were_missed_during_a_pause_are_not_made_up_for():
    record = HealthRecord(probes(liveness={}), 0.0)
    (liveness,) = record.active
    record.add(liveness, None, 0.0, 0.0)
    record.add(liveness, HANGS, 995.0, 995.0)
    assert (liveness.due_at, record.verdict(995.0).problem) == (1000.0, None)


@pytest.mark.parametrize(("kind", "stops"), [("liveness", False), ("startup", True)])
def test_command_that_cannot_be_started_stops_only_a_starting_program(kind, stops):
    verdict = Run(probes(**{kind: {}}), lambda name, time: Failure("it is missing", has_run=False)).at(100)
    assert (verdict.problem is not None) == stops
    assert "it is missing" in verdict.reason


@pytest.mark.parametrize(("spans", "tries", "last_at"), [([], FIRST_TRIES, 297), ([(0, 1)], TRIES, 30)])
def test_health_check_allows_more_failures_before_its_first_success(spans, tries, last_at):
    run = Run(probes_of_health_check("localhost:1"), passes(*spans))
    assert run.at(last_at - 1).problem is None
    assert run.at(last_at).problem == f"its health check has failed {tries} times in a row: it hangs"
    assert sorted(set(run.times("health"))) == list(range(0, last_at + 1, 3))
