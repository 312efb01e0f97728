"""The rules of the reconcile loop, and how the manager starts and stops controllers."""

import asyncio
import logging
from collections import deque

import pytest

from raftq_k8s.kube import runtime
from raftq_k8s.kube.errors import KubeBusy, KubeConflict, KubeError, KubeForbidden, KubeUnauthorized, KubeUnreachable
from raftq_k8s.kube.runtime import Manager, Reconciler, Result, RetryDelays
from raftq_k8s.util import control_loop
from tests.support.waiting import until

DELAYS = RetryDelays(retry=1.0, retry_cap=4.0, rejected=10.0, rejected_cap=20.0)


class Scripted(Reconciler):
    """A reconciler that returns or raises the given outcomes in turn, and afterwards waits for `enqueue`."""

    def __init__(self, *outcomes):
        super().__init__(logging.getLogger("scripted"), DELAYS)
        self.outcomes = deque(outcomes)
        self.runs = 0
        self.during = lambda: None

    async def reconcile(self):
        self.runs += 1
        self.during()
        outcome = self.outcomes.popleft() if self.outcomes else Result()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def describe_recovery(self):
        return "recovered"


@pytest.fixture(autouse=True)
def no_jitter(monkeypatch):
    monkeypatch.setattr(control_loop.random, "uniform", lambda low, high: high)


@pytest.fixture
async def manager():
    manager = Manager()
    running = asyncio.create_task(manager.run())
    yield manager
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def delays_of(reconciler):
    """Run a reconciler until its outcomes are used up, and return the waits between its runs, which take no time."""
    delays = []

    async def wait(seconds):
        delays.append(seconds)
        if not reconciler.outcomes:
            raise asyncio.CancelledError

    reconciler._loop.wait = wait
    with pytest.raises(asyncio.CancelledError):
        await reconciler.run()
    return delays


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


async def test_reconciler_runs_again_when_it_asks_to():
    assert await delays_of(Scripted(Result(7.0), Result(0.0), Result())) == [7.0, 0.0, None]


async def test_failures_back_off_until_a_success():
    away = KubeUnreachable()
    delays = await delays_of(Scripted(away, away, away, away, Result(9.0), away, KubeForbidden()))
    assert delays == [1.0, 2.0, 4.0, 4.0, 9.0, 1.0, 20.0]


async def test_problem_and_recovery_are_logged_once(caplog):
    caplog.set_level(logging.INFO)
    await delays_of(Scripted(Result(), KubeUnreachable("a"), KubeUnreachable("b"), Result(), Result()))
    assert [each.levelname for each in caplog.records] == ["WARNING", "INFO"]


@pytest.mark.parametrize("outdated", [KubeConflict(), Result(requeue=True)])
async def test_outdated_decision_is_retried_soon_and_is_no_failure(outdated, caplog):
    reconciler = Scripted(outdated, outdated)
    assert await delays_of(reconciler) == [0.01, 0.02]
    assert (reconciler.metrics.errors, caplog.records) == (0, [])


async def test_enqueue_ends_a_back_off(manager):
    reconciler = manager.add("a", Scripted(KubeForbidden()))
    await settle()
    reconciler.enqueue()
    await settle()
    assert reconciler.runs == 2


async def test_enqueue_does_not_end_the_wait_for_retry_after(manager):
    busy = KubeBusy()
    busy.retry_after_s = 600.0
    reconciler = manager.add("a", Scripted(busy))
    await settle()
    reconciler.enqueue()
    await settle()
    assert reconciler.runs == 1


async def test_wait_for_retry_after_ends_when_the_reconciler_becomes_urgent(manager):
    busy = KubeBusy()
    busy.retry_after_s = 600.0
    reconciler = manager.add("a", Scripted(busy))
    await settle()
    reconciler.is_urgent = lambda: True
    reconciler.enqueue()
    await settle()
    assert reconciler.runs == 2


async def test_unfinished_reconciliation_backs_off_like_a_failure():
    unfinished = Result(9.0, is_unfinished=True)
    assert await delays_of(Scripted(unfinished, unfinished, Result(9.0))) == [1.0, 2.0, 9.0]


async def test_events_during_a_reconciliation_cause_exactly_one_more(manager):
    reconciler = Scripted()
    reconciler.during = lambda: [reconciler.enqueue() for _ in range(3) if reconciler.runs == 1]
    manager.add("a", reconciler)
    await settle()
    assert reconciler.runs == 2


async def test_controllers_with_the_same_name_share_their_metrics(manager, monkeypatch):
    clock = iter(range(100))
    monkeypatch.setattr(runtime, "time", type("Clock", (), {"perf_counter": lambda: next(clock)}))
    for name, outcome in (("a", Result()), ("a", KubeForbidden()), ("b", Result())):
        manager.add(name, Scripted(outcome))
    await settle()
    found = {name: (each.count, each.errors, each.seconds) for name, each in manager.metrics.items()}
    assert found == {"a": (2, 1, 2.0), "b": (1, 0, 1.0)}


async def test_bug_restarts_only_its_own_controller(manager, monkeypatch):
    monkeypatch.setattr(control_loop, "_RESTART_DELAY_S", 0.0)
    broken, healthy = manager.add("a", Scripted(ZeroDivisionError())), manager.add("b", Scripted())
    await until(lambda: broken.runs == 2, "the restart")
    assert (healthy.runs, broken.metrics.errors) == (1, 1)


async def test_controller_that_is_added_later_starts_and_a_removed_one_stops(manager):
    await settle()
    reconciler = manager.add("a", Scripted())
    await settle()
    manager.remove(reconciler)
    reconciler.enqueue()
    await settle()
    assert (reconciler.runs, manager.find(Scripted)) == (1, None)


async def test_cancelled_manager_waits_until_its_controllers_have_stopped():
    stopped = []

    class SlowToStop:
        async def run(self):
            try:
                await asyncio.Event().wait()
            finally:
                await settle()
                stopped.append(self)

    manager = Manager()
    removed, kept = manager.add("a", SlowToStop()), manager.add("a", SlowToStop())
    running = asyncio.create_task(manager.run())
    await settle()
    manager.remove(removed)
    running.cancel()
    await asyncio.wait([running])
    assert set(stopped) == {removed, kept}


@pytest.mark.parametrize(("error", "longest_s"), [(KubeUnreachable(), 0.8), (None, 0.8), (KubeForbidden(), 10.0)])
def test_rejected_requests_are_repeated_less_often(error: KubeError | None, longest_s: float) -> None:
    loop, delays = control_loop.ControlLoop(logging.getLogger()), RetryDelays()
    last_s = [delays.after_failure(loop, error) for _ in range(9)][-1]
    assert 0.75 * longest_s <= last_s <= longest_s


@pytest.mark.parametrize(("error", "first_s"), [(KubeForbidden(), 1.0), (KubeUnauthorized(), 0.1)])
def test_long_delays_can_be_limited_to_one_kind_of_rejection(error: KubeError, first_s: float) -> None:
    delay_s = RetryDelays(rejection=KubeForbidden).after_failure(control_loop.ControlLoop(logging.getLogger()), error)
    assert 0.75 * first_s <= delay_s <= first_s
