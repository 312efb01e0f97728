"""Tests of when `raftq run --election` sends requests, and what it logs. Time passes only while it waits."""

import json
import math
from itertools import pairwise
from types import SimpleNamespace

import pytest

from raftq_k8s.wrapper import candidate
from raftq_k8s.wrapper.agents import AgentUnavailable, ElectionRequestRefused
from raftq_k8s.wrapper.candidate import RunCandidate
from raftq_k8s.wrapper.election_client import KEEPS_MS, CandidateState
from raftq_k8s.wrapper.health_record import Health, Verdict
from raftq_k8s.wrapper.probes import Probes

LEASE = 10_000
PLACE = {"container": "", "pod": "orders-a", "namespace": ""}
AWAY = AgentUnavailable("no answer")


class FakeWatchdog:
    """Socket to a watchdog whose program needs `stop_ms` to stop."""

    def __init__(self, stop_ms):
        self.stop_ms = stop_ms
        self.report = {"start": 1, "running": False, "exit": 0, "asked": True}
        self.order = None
        self.due_at = math.inf
        """Time at which the program exits."""


class FakeAgents:
    """A fake `AgentsClient` that responds with `answers`, by action. An answer that is an exception is raised."""

    def __init__(self, lease_ms):
        self.answers = {
            "join": {"token": 7, "previous": None, "namespace": ""},
            "renew": {"lease_ms": 0.9 * lease_ms, "stop": False},
            "stopped": {},
        }
        self.due_at = math.inf
        """Time at which the response arrives."""
        self.searches = 0
        self.size, self.failures = 1, 0
        self.cluster = None

    def has_response(self):
        return True

    @property
    def begins_round(self):
        return self.failures % self.size == 0

    def drop(self):
        self.due_at = math.inf

    def search(self):
        self.searches += 1


class Scene:
    def __init__(self, lease_ms, stop_ms, probes=None):
        self.now = 0.0
        self.requests = []
        """Time and action of each request."""
        self.urgent = []
        """Whether each request was urgent."""
        self.events = []
        """Other scheduled events, with their times."""
        self.agents, self.watchdog = FakeAgents(lease_ms), FakeWatchdog(stop_ms)
        self.agents.send, self.agents.receive = self._ask, self._answer
        self.watchdog.send, self.watchdog.recv = self._order, self._report
        wrapper = CandidateState(PLACE, "key", lease_ms, stop_timeout_ms=30_000.0, began_at=0.0)
        self.named = [None]
        """The keys that were written to the termination log, in order."""
        self.candidate = RunCandidate(wrapper, self.agents, self.watchdog, probes, termination_log=self)

    def at(self, time, event):
        self.events.append((time, event))

    def sent(self, action):
        """Return the times at which requests with this action were sent."""
        return [at for at, sent in self.requests if sent == action]

    def run(self, until=math.inf):
        """Run the candidate until it exits or the time `until` is reached, and return its exit code."""
        self.at(until, self._interrupt)
        try:
            return self.candidate.run()
        except InterruptedError:
            return None

    def name_start(self, key):
        if key != self.named[-1]:
            self.named.append(key)

    def _interrupt(self):
        raise InterruptedError

    def select(self, sockets, _, __, timeout_s):
        """Let time pass until something happens."""
        due = {each: each.due_at for each in (self.agents, self.watchdog) if each in sockets}
        self.events.sort(key=lambda event: event[0])
        self.now = max(self.now, min(self.now + timeout_s * 1000, self.events[0][0], *due.values()))
        while self.events[0][0] <= self.now:
            self.events.pop(0)[1]()
        return {each for each, at in due.items() if at <= self.now}, [], []

    def _ask(self, request, *, urgent):
        self.requests.append((self.now, request.action))
        self.urgent.append(urgent)
        answer = self.agents.answers[request.action]
        if isinstance(answer, Exception):
            self.agents.failures += 1
            raise answer
        self._answered = answer
        if request.action == "stopped":
            self.agents.answers["join"] = {"token": None, "previous": None, "namespace": ""}  # others wait, too
        is_held = answer.get("stop") is False or answer.get("token", 0) is None
        self.agents.due_at = self.now + (request.body["hold_ms"] if is_held else 0.0)
        return self.agents

    def _answer(self):
        self.agents.due_at = math.inf
        return self._answered

    def _order(self, packet):
        self.watchdog.order = json.loads(packet)
        if self.watchdog.order["start"] == 0:
            self.watchdog.due_at = min(self.watchdog.due_at, self.now + self.watchdog.stop_ms)

    def _report(self, size):
        self.watchdog.due_at = math.inf
        return json.dumps(self.watchdog.report).encode()


@pytest.fixture
def scene(monkeypatch):
    """Provide a function that creates a scene."""

    def create(lease_ms=LEASE, stop_ms=0.0, probes=None):
        made = Scene(lease_ms, stop_ms, probes)
        monkeypatch.setattr(candidate, "boottime", lambda: made.now)
        monkeypatch.setattr(candidate, "select", made)
        monkeypatch.setattr(
            candidate, "signal", SimpleNamespace(SIGTERM=15, signal=lambda *_: None, set_wakeup_fd=lambda _: None)
        )
        return made

    return create


def move(scene):
    scene.agents.answers["renew"] = {**scene.agents.answers["renew"], "stop": True}


def terminate(scene):
    scene.candidate._end(15, None)


def lose_agents(scene):
    scene.agents.answers = dict.fromkeys(scene.agents.answers, AWAY)


def test_moved_program_is_renewed_ten_times_in_a_lease(scene):
    made = scene(stop_ms=20_000.0)
    made.at(4500.0, lambda: move(made))
    made.run(until=15_000.0)
    assert made.sent("renew") == [0.0, *(1000.0 * second for second in range(15))]


def test_end_of_a_moved_program_is_reported_at_once(scene):
    made = scene(stop_ms=20_200.0)
    made.at(4500.0, lambda: move(made))
    made.run(until=30_000.0)
    assert made.sent("stopped") == [25_200.0]  # asked to stop after 5 s


def test_program_that_the_agents_do_not_know_has_one_second_to_stop(scene):
    made = scene(stop_ms=math.inf)
    made.at(4500.0, lambda: made.agents.answers.update(renew={"lease_ms": None, "stop": False}))
    made.run(until=7000.0)
    assert made.watchdog.order["kill_at"] == 7000.0  # answered after 6 s


@pytest.mark.parametrize(("lease_ms", "limit_ms"), [(LEASE, 5000.0), (KEEPS_MS, 600_000.0)])
def test_end_is_reported_until_an_agent_hears_of_it_or_time_is_over(scene, lease_ms, limit_ms):
    made = scene(lease_ms)
    made.at(4500.0, lambda: lose_agents(made))
    made.at(9500.0, lambda: terminate(made))
    assert made.run(until=1e9) == 0
    assert made.now == 9500.0 + limit_ms
    assert made.sent("stopped")[-1] >= made.now - 1000.0


def test_termination_log_names_the_start_until_its_end_is_reported(scene):
    made = scene()
    made.at(1500.0, lambda: terminate(made))
    made.run(until=10_000.0)
    assert made.named == [None, "key-0", None]


def test_termination_log_names_the_start_before_the_program_runs(scene):
    made = scene()
    made.agents.answers["renew"] = AWAY
    made.run(until=1000.0)
    assert (made.watchdog.order, made.named[-1]) == (None, "key-0")


def test_termination_log_names_the_start_for_ever_if_nobody_hears_of_its_end(scene):
    """The kubelet's termination record then proves the exit."""
    made = scene()
    made.at(4500.0, lambda: lose_agents(made))
    made.at(9500.0, lambda: terminate(made))
    made.run(until=1e9)
    assert made.named == [None, "key-0"]


def test_renewals_of_a_program_and_the_report_of_its_end_are_urgent(scene):
    """Urgent requests do not wait for a DNS lookup."""
    made = scene()
    made.at(1500.0, lambda: terminate(made))
    made.run(until=10_000.0)
    sent = [(action, urgent) for (_, action), urgent in zip(made.requests, made.urgent, strict=True)]
    assert sent == [("join", False), ("renew", False), ("renew", True), ("renew", True), ("stopped", True)]


def test_process_that_goes_on_only_to_report_an_end_says_so(scene, capsys):
    made = scene(KEEPS_MS)
    made.at(500.0, lambda: lose_agents(made))
    made.at(1500.0, lambda: terminate(made))
    made.run(until=9000.0)
    assert capsys.readouterr().err.count(candidate._REPORTS_ON) == 1


def test_standby_that_exits_during_an_outage_does_not_advise_a_release(scene, capsys):
    made = scene(KEEPS_MS)

    def connect_until_terminated(request, *, urgent):
        terminate(made)
        raise AWAY

    made.agents.send = connect_until_terminated
    assert made.run(until=9000.0) == 0
    assert candidate._REPORTS_ON not in capsys.readouterr().err


def test_program_that_keeps_running_is_not_stopped_by_an_outage(scene):
    made = scene(KEEPS_MS)
    made.at(4500.0, lambda: lose_agents(made))
    made.run(until=3_600_000.0)
    assert made.watchdog.order["terminate_at"] > 10**11
    assert made.sent("renew")[-1] >= made.now - 1000.0
    assert made.agents.searches  # the `--server` name may resolve to a new address by now


def test_only_a_program_that_keeps_running_has_names_looked_up(scene):
    made = scene()
    made.at(4500.0, lambda: lose_agents(made))
    made.run(until=8000.0)
    assert made.agents.searches == 0


def test_candidate_waits_again_when_its_token_belongs_to_another_start(scene):
    """After the loss of all volumes, a fencing token may be issued again."""
    made = scene()
    made.agents.answers["renew"] = {"lease_ms": None, "stop": False}
    made.agents.answers["stopped"] = ElectionRequestRefused("this is not the key of that start", 409)
    made.run(until=2500.0)
    assert made.requests == [(0.0, "join"), (0.0, "renew"), (1000.0, "stopped"), (2000.0, "join"), (2000.0, "renew")]


class FakeHealth:
    """The health watch of one start, which fails when the test tells it to."""

    def __init__(self, probes, on_failure, environment):
        self.verdict, self.has_ended, self.on_failure = Verdict(Health.READY), False, on_failure

    def end(self):
        self.has_ended = True

    def fail(self):
        self.verdict = Verdict(Health.UNREADY, problem="it hangs")
        self.on_failure()


@pytest.fixture
def watches(monkeypatch):
    """Provide the health watches of all starts."""
    made = []
    monkeypatch.setattr(candidate, "HealthWatch", lambda *found: made.append(FakeHealth(*found)) or made[-1])
    return made


def test_program_that_hangs_is_stopped_and_its_end_reported(scene, watches, capsys):
    made = scene(stop_ms=20_000.0, probes=Probes())
    made.at(4500.0, lambda: watches[0].fail())
    assert made.run(until=60_000.0) == 1  # although the program exits with 0, so that a supervisor restarts the wrapper
    assert made.watchdog.order["start"] == 0
    assert made.sent("stopped") == [24_500.0]  # renewed until then
    assert "it hangs" in capsys.readouterr().err


def test_program_that_hangs_is_not_stopped_while_no_agent_answers(scene, watches):
    """No other pod could take over during the outage."""
    made = scene(KEEPS_MS, probes=Probes())
    answers = made.agents.answers
    made.at(4500.0, lambda: lose_agents(made))
    made.at(6500.0, lambda: watches[0].fail())
    made.at(20_500.0, lambda: setattr(made.agents, "answers", answers))
    made.run(until=20_000.0)
    assert made.watchdog.order["start"] == 1
    assert made.run(until=60_000.0) == 1


def test_program_that_stops_is_not_asked_for_its_health(scene, watches):
    made = scene(stop_ms=20_000.0, probes=Probes())
    made.at(4500.0, lambda: move(made))
    made.at(6000.0, lambda: watches[0].fail())
    made.run(until=60_000.0)
    assert watches[0].has_ended
    assert len(watches) == 1
    assert made.sent("join")[-1] > 50_000.0  # it waits again


def test_pod_that_waits_is_not_asked_for_its_health(scene, watches):
    made = scene(probes=Probes())
    made.agents.answers["join"] = {"token": None, "previous": None, "namespace": ""}
    made.run(until=60_000.0)
    assert watches == []


@pytest.mark.parametrize(
    "report",
    [
        {"exit": 3},
        {"exit": 0},
        {"exit": 127, "error": "/app: No such file or directory"},
        {"exit": 126, "error": "/app: Exec format error"},
        {"exit": 126, "error": "/app: Permission denied"},
    ],
    ids=["failed", "succeeded", "ENOENT", "ENOEXEC", "EACCES"],
)
def test_end_of_a_program_is_logged_with_what_to_change(scene, capsys, report, snapshot):
    made = scene()
    made.watchdog.report = {"start": 1, "running": False, "asked": False, **report}
    made.at(4500.0, lambda: setattr(made.watchdog, "due_at", made.now))
    assert made.run(until=60_000.0) == report["exit"]
    snapshot(capsys.readouterr().err)


def test_early_exit_after_the_images_stop_signal_gets_no_hint(scene, capsys):
    made = scene()
    made.watchdog.report = {"start": 1, "running": False, "exit": 0, "asked": False, "signalled": True}
    made.at(4500.0, lambda: setattr(made.watchdog, "due_at", made.now))
    assert made.run(until=60_000.0) == 0
    assert " 4.5 s\n" in capsys.readouterr().err


def test_program_that_was_killed_while_it_stopped_is_logged(scene, capsys):
    made = scene()
    made.watchdog.report = {"start": 1, "running": False, "exit": 137, "asked": True, "error": "app did not stop"}
    made.at(4500.0, lambda: setattr(made.watchdog, "due_at", made.now))
    made.run(until=5000.0)
    assert "raftq run: app did not stop\n" in capsys.readouterr().err


def test_refusal_is_logged_once_and_repeated_every_second(scene, capsys):
    made = scene()
    made.agents.answers["join"] = ElectionRequestRefused("use another name")
    made.run(until=9500.0)
    assert made.sent("join") == [1000.0 * second for second in range(10)]
    assert capsys.readouterr().err == "raftq run: use another name; retrying\n"


def test_next_agent_is_asked_at_once_after_a_refusal(scene):
    made = scene()
    made.agents.size = 3
    made.agents.answers["join"] = ElectionRequestRefused("its key is not known")
    made.run(until=1500.0)
    assert made.sent("join") == [0.0, 0.0, 0.0, 1000.0, 1000.0, 1000.0]


def test_refused_standby_waits_as_long_as_it_is_told_plus_a_random_time(scene):
    made = scene()
    made.agents.size = 3
    made.agents.answers["join"] = ElectionRequestRefused("the limit is reached", 429, retry_after_ms=4000.0)
    made.run(until=120_000.0)
    pauses = [round(later - former) for former, later in pairwise(made.sent("join"))]
    assert 4000 <= min(pauses) < max(pauses) <= 6000


@pytest.mark.parametrize(
    "failure", [AWAY, ElectionRequestRefused("the limit is reached", 429)], ids=["away", "refused"]
)
def test_renewal_is_retried_until_just_before_the_program_must_stop(scene, failure):
    made = scene(5000)
    made.at(1200.0, lambda: made.agents.answers.update(renew=failure))
    made.run(until=10_000.0)
    terminate_at = made.watchdog.order["terminate_at"]
    assert any(terminate_at - 100 <= at < terminate_at for at in made.sent("renew"))


def test_change_of_the_cluster_is_logged_with_both_ids(scene, capsys):
    made = scene()
    for at, cluster in ((500.0, "id-1"), (1500.0, None), (2500.0, "id-1"), (3500.0, "id-2")):
        made.at(at, lambda cluster=cluster: setattr(made.agents, "cluster", cluster))
    made.run(until=9000.0)
    (line,) = [each for each in capsys.readouterr().err.splitlines() if "id-1" in each]
    assert "id-2" in line
