"""Tests of how the agent reacts to the results of the application's health checks."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftq_k8s.features.application.application_controller import ApplicationController
from raftq_k8s.features.application.health_watch import PermanentApplicationWatch, StartedApplicationWatch
from raftq_k8s.raft.types import Term


class Application:
    """An application that runs in every pod, and its watch, which tolerates failures for one second."""

    def __init__(self) -> None:
        self.problem: str | None = None
        self.now = 0.0
        self.failures: list[float] = []
        self.watch = PermanentApplicationWatch(self, 1000.0, clock=lambda: self.now)
        self.watch.subscribe(lambda: self.failures.append(self.now))

    async def find_problem(self) -> str | None:
        return self.problem

    async def check(self, problem: str | None, *moments: float) -> None:
        self.problem = problem
        for self.now in moments:
            await self.watch.check()


async def test_application_is_not_healthy_before_its_first_check() -> None:
    application = Application()
    assert (application.watch.is_healthy, application.watch.has_failed) == (False, False)
    await application.check(None, 0.0)
    assert application.watch.is_healthy


async def test_failure_is_reported_once_when_the_tolerance_has_passed() -> None:
    application = Application()
    await application.check("connection refused", 0.0, 999.0)
    assert (application.watch.is_healthy, application.watch.has_failed) == (False, False)
    await application.check("connection refused", 1000.0, 2000.0)
    assert (application.watch.has_failed, application.failures) == (True, [1000.0])
    await application.check(None, 3000.0)
    assert not application.watch.has_failed


async def test_successful_check_starts_the_tolerance_again() -> None:
    application = Application()
    await application.check("connection refused", 0.0)
    await application.check(None, 900.0)
    await application.check("connection refused", 1000.0, 1900.0)
    assert not application.watch.has_failed


class StartedApplication:
    """The part of `ApplicationController` that the watch uses. Its application serves in term 7."""

    def __init__(self) -> None:
        self.healthy = True
        self.reports: list[bool] = []

    def promoted_in(self) -> Term:
        return Term(7)

    def state(self) -> Any:
        return SimpleNamespace(healthy=self.healthy)

    def report_health(self, healthy: bool) -> None:
        self.healthy = healthy
        self.reports.append(healthy)


class EndOfTest(Exception):
    pass


async def reports(application: StartedApplication, *problems: str | None) -> list[bool]:
    """Return what the watch reports when successive checks find these problems."""
    found = iter(problems)

    class Check:
        async def find_problem(self) -> str | None:
            try:
                return next(found)
            except StopIteration:
                raise EndOfTest from None

    with pytest.raises(EndOfTest):
        await StartedApplicationWatch(cast(ApplicationController, application), Check(), interval_s=0.0).run()
    return application.reports


async def test_changes_of_the_health_are_reported_once() -> None:
    assert await reports(StartedApplication(), None, "dead", "dead", None, None) == [False, True]


async def test_successful_check_does_not_contradict_the_application() -> None:
    application = StartedApplication()
    application.healthy = False
    assert await reports(application, None, None) == []
