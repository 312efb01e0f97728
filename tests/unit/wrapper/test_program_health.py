"""Tests of the threads that run a singleton's probes."""

import queue
import threading

import pytest

from raftq_k8s.wrapper import network_probe
from raftq_k8s.wrapper.health_record import Health
from raftq_k8s.wrapper.probes import Exec, Failure, Probe, Probes, TcpSocket
from raftq_k8s.wrapper.program_health import HealthWatch
from tests.support.running_process import alive
from tests.support.timeouts import CONDITION_S
from tests.support.waiting import eventually


def probe(name, action=None, delay_s=0.0):
    return Probe(name, action or TcpSocket(name, 1), delay_s, 0.001, CONDITION_S, 1, 1, grace_s=0.0)


class Scene:
    """A watch whose network probes block until the test gives them a result."""

    def __init__(self):
        self.results = {name: queue.Queue() for name in ("startup", "liveness", "readiness")}
        self.timeouts = {}
        self._changes = threading.Semaphore(0)
        self.watch = None

    def start(self, probes, **environment):
        self.watch = HealthWatch(probes, self._changes.release, environment)
        return self.watch

    def attempt(self, action, timeout_s):
        self.timeouts[action.host] = timeout_s
        return self.results[action.host].get()

    def await_change(self):
        assert self._changes.acquire(timeout=CONDITION_S)

    def answer(self, name, result):
        self.results[name].put(result)
        self.await_change()


@pytest.fixture
def scene(monkeypatch):
    others = set(threading.enumerate())
    made = Scene()
    monkeypatch.setattr(network_probe, "attempt", made.attempt)
    yield made
    made.watch.end()
    for each in made.results.values():
        each.put(None)
    # A thread that outlived its test could begin its attempt in the next test's scene, and take a result from it.
    for thread in set(threading.enumerate()) - others:
        if thread.name in made.results:
            thread.join(CONDITION_S)
            assert not thread.is_alive()


def test_program_without_probes_is_ready_at_once(scene):
    watch = scene.start(Probes())
    assert (watch.verdict.health, watch.verdict.reason, watch.verdict.problem) == (Health.READY, "", None)


def test_each_change_is_announced_while_another_probe_is_blocked(scene):
    watch = scene.start(Probes(probe("startup"), probe("liveness"), probe("readiness")))
    scene.answer("startup", Failure("it loads"))
    assert (watch.verdict.health, "it loads" in watch.verdict.reason) == (Health.STARTING, True)
    assert scene.timeouts == {"startup": CONDITION_S}
    scene.answer("startup", None)
    assert (watch.verdict.health, watch.verdict.reason, watch.verdict.problem) == (Health.WAITING, "", None)
    scene.answer("readiness", None)
    assert watch.verdict.health is Health.READY
    scene.answer("liveness", Failure("it hangs"))
    assert "it hangs" in watch.verdict.problem
    scene.answer("liveness", None)
    assert watch.verdict.problem is None


def test_end_of_the_initial_delay_is_announced_before_the_first_result(scene):
    watch = scene.start(Probes(readiness=probe("readiness", delay_s=0.01)))
    scene.await_change()
    assert watch.verdict.health is Health.WAITING


def test_attempt_that_has_begun_neither_delays_the_end_nor_counts(scene):
    others = set(threading.enumerate())
    watch = scene.start(Probes(liveness=probe("liveness")))
    (thread,) = [each for each in set(threading.enumerate()) - others if each.name == "liveness"]
    eventually(lambda: scene.timeouts, every_s=0.001)
    watch.end()
    scene.results["liveness"].put(Failure("it has stopped"))
    thread.join(CONDITION_S)
    assert (thread.is_alive(), watch.verdict.problem) == (False, None)


def test_exec_probe_gets_the_environment_and_is_killed_at_the_end(scene, tmp_path):
    file = tmp_path / "pid"
    action = Exec(("sh", "-c", 'echo $$ > "$FILE"; exec sleep 600'))
    watch = scene.start(Probes(liveness=probe("liveness", action)._replace(timeout_s=600)), FILE=str(file))
    pid = int(eventually(lambda: file.exists() and file.read_text()))
    watch.end()
    eventually(lambda: not alive(pid))
