"""Health checks against real servers on loopback."""

import re
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from aiohttp import web

from raftq_k8s.features.application.health_check import ApplicationHealthCheck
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
