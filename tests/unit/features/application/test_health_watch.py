"""Tests of the application's health checks against real servers on loopback, and of how the agent reacts to them."""

import re
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from aiohttp import web

from raftq_k8s.features.application.application_controller import ApplicationController
from raftq_k8s.features.application.health_watch import (
    ApplicationHealthCheck,
    PermanentApplicationWatch,
    StartedApplicationWatch,
)
from raftq_k8s.raft.types import Term
from tests.support.kube.closed_port import closed_port
from tests.support.programs.untrusted_server import untrusted_server

GENEROUS_S = 20.0


@pytest.fixture
async def port() -> AsyncIterator[int]:
    """Provide the port of a web server that responds to `/STATUS` with that status."""

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.Response(status=int(request.path[1:]), headers={"Location": "/500"})

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


@pytest.mark.parametrize(("status", "is_healthy"), [(200, True), (302, True), (404, False), (503, False)])
async def test_status_of_the_response_decides(port: int, status: int, is_healthy: bool) -> None:
    url = f"http://localhost:{port}/{status}"
    problem = await ApplicationHealthCheck(url, GENEROUS_S).find_problem()
    assert (problem is None) == is_healthy
    if not is_healthy:
        assert url in problem
        assert str(status) in problem.replace(url, "")


async def test_https_is_checked_without_verifying_the_certificate(tmp_path: Path) -> None:
    async with untrusted_server(tmp_path) as port:
        assert await ApplicationHealthCheck(f"https://localhost:{port}/200", GENEROUS_S).find_problem() is None


async def test_accepted_connection_is_enough_without_a_url(port: int) -> None:
    assert await ApplicationHealthCheck(f"127.0.0.1:{port}", GENEROUS_S).find_problem() is None


@pytest.mark.parametrize("target", ["127.0.0.1:{port}", "http://127.0.0.1:{port}/"])
async def test_dead_application_is_unhealthy(target: str) -> None:
    with closed_port() as unused:
        problem = await ApplicationHealthCheck(target.format(port=unused), GENEROUS_S).find_problem()
    assert problem is not None
    assert str(unused) in problem


async def test_frozen_application_is_unhealthy() -> None:
    """The kernel accepts connections even for a frozen process."""
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        url = f"http://127.0.0.1:{frozen.getsockname()[1]}/"
        problem = await ApplicationHealthCheck(url, 0.05).find_problem()
    assert url in problem
    assert "0.05" in problem


@pytest.mark.parametrize(
    "target",
    [
        "localhost",
        "ftp://localhost/",
        "http://",
        "localhost:99999",
        "localhost:80/path",
        "http://other.example/",
        "192.0.2.2:80",
    ],
)
def test_invalid_targets_are_rejected(target: str, snapshot: Callable[..., None]) -> None:
    with pytest.raises(ValueError, match=re.escape(target)) as raised:
        ApplicationHealthCheck(target, 1.0, ["192.0.2.1"])
    snapshot(str(raised.value))


@pytest.mark.parametrize("target", ["localhost:80", "[::1]:80", "https://127.0.0.1/", "http://192.0.2.1:8080/healthz"])
def test_addresses_of_the_pod_are_accepted(target: str) -> None:
    ApplicationHealthCheck(target, 1.0, ["192.0.2.1", "2001:db8::1"])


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
