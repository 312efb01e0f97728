"""Tests of which responses pass a singleton's health check, and when the program counts as hung."""

import asyncio
import re
import socket
import sys
import threading

import pytest

from raftq_k8s.run.program_health import FIRST_TRIES, TRIES, HealthWatch, parse_health_check
from tests.support import processes
from tests.support.programs.fake_agent import FakeAgent
from tests.support.programs.untrusted_server import untrusted_server


@pytest.fixture
def program():
    made = FakeAgent()
    yield made
    made.close()


@pytest.mark.parametrize(("status", "is_healthy"), [(200, True), (302, True), (404, False), (500, False)])
def test_status_from_200_to_399_is_healthy(program, status, is_healthy):
    program.status = status
    found = parse_health_check(f"http://localhost:{program.port}/healthz?deep=1").find_problem(5.0)
    assert found is None if is_healthy else str(status) in found.replace(str(program.port), "")
    assert program.requests[0][0] == "healthz?deep=1"


@pytest.mark.parametrize(("status", "is_healthy"), [(200, True), (503, False)])
async def test_https_is_checked_without_verifying_the_certificate(tmp_path, status, is_healthy):
    async with untrusted_server(tmp_path) as port:
        check = parse_health_check(f"HTTPS://localhost:{port}/{status}")
        found = await asyncio.to_thread(check.find_problem, 20.0)
    assert found is None if is_healthy else str(status) in found.replace(check.target, "")


def test_https_check_does_not_fall_back_to_http(program):
    assert parse_health_check(f"https://localhost:{program.port}/").find_problem(0.5) is not None
    assert not program.requests
    assert parse_health_check("https://localhost").port == 443


def test_http_check_does_not_load_openssl(program):
    code = f"""
import sys
from raftq_k8s.run.command import parse_health_check
print(parse_health_check("http://localhost:{program.port}").find_problem(20.0), "_ssl" in sys.modules)
"""
    assert processes.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == "None False\n"
    assert program.requests[0][2]["Host"] == f"localhost:{program.port}"


@pytest.mark.parametrize(
    ("response", "is_healthy"),
    [
        (b"HTTP/1.0 200\n\n", True),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\nA: b\r\n\r\n", True),
        (b"HTTP/1.1 2000 OK\r\n\r\n", False),
        (b"", False),
    ],
)
def test_status_is_read_from_the_final_response(response, is_healthy):
    def respond():
        with server.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        responding = threading.Thread(target=respond)
        responding.start()
        found = parse_health_check(f"http://127.0.0.1:{server.getsockname()[1]}").find_problem(20.0)
        responding.join()
    assert (found is None) == is_healthy


def test_server_that_does_not_respond_is_unhealthy_unless_a_connection_is_enough():
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        address = f"127.0.0.1:{frozen.getsockname()[1]}"
        assert parse_health_check(address).find_problem(5.0) is None
        problem = parse_health_check(f"http://{address}").find_problem(0.05)
    assert f"http://{address}" in problem
    assert "0.05" in problem
    assert "Connection refused" in parse_health_check(address).find_problem(5.0)


def test_server_that_speaks_no_http_is_unhealthy():
    with socket.create_server(("127.0.0.1", 0)) as server:
        check = parse_health_check(f"http://127.0.0.1:{server.getsockname()[1]}")
        answering = threading.Thread(target=lambda: server.accept()[0].sendall(b"-ERR unknown command\r\n"))
        answering.start()
        assert "-ERR unknown command" in check.find_problem(5.0)
        answering.join()


@pytest.mark.parametrize(
    "target",
    [
        "http://192.0.2.1/",
        "orders:80",
        "ftp://localhost/",
        "localhost",
        "localhost:80/healthz",
        "http://localhost:many",
        "http://localhost/a b",
        "/healthz",
    ],
)
def test_target_that_cannot_be_asked_is_refused(target, snapshot):
    with pytest.raises(ValueError, match=re.escape(target)) as raised:
        parse_health_check(target)
    snapshot(str(raised.value))


@pytest.mark.parametrize(
    ("answers", "checks"),
    [
        ([], FIRST_TRIES),  # it may start slowly
        ([None], 1 + TRIES),
        ([None] + (["hangs"] * (TRIES - 1) + [None]) * 5, 1 + TRIES * 5 + TRIES),
    ],
)
def test_program_is_replaced_after_failures_in_a_row(answers, checks):
    """The program gives these `answers` and then hangs."""
    asked, asked_until_failure, failed = [], [], threading.Event()

    def find_problem(timeout_s):
        asked.append(timeout_s)
        return answers[len(asked) - 1] if len(asked) <= len(answers) else "hangs"

    def fail():
        asked_until_failure.append(len(asked))
        failed.set()

    watch = HealthWatch(find_problem, fail, interval_s=0.0)
    assert failed.wait(30.0)
    watch.end()
    assert asked_until_failure[0] == checks
    assert "hangs" in watch.problem


def test_program_that_answers_again_has_no_problem():
    failed, answers, has_answered = threading.Event(), [], threading.Event()

    def find_problem(_):
        if not failed.is_set():
            return "hangs"
        answers.append(None)
        if len(answers) == 2:  # the first one was taken into account
            has_answered.set()
        return None

    watch = HealthWatch(find_problem, failed.set, interval_s=0.0)
    assert has_answered.wait(30.0)
    assert watch.problem is None
    watch.end()


def test_check_that_has_begun_delays_nothing():
    asked, answer = threading.Event(), threading.Event()
    watch = HealthWatch(lambda _: asked.set() or answer.wait(30.0) or None, lambda: None)
    assert asked.wait(30.0)
    watch.end()
    assert watch.problem is None
    answer.set()
