"""Tests of which responses pass a singleton's health check, and when the program counts as hung."""

import re
import socket
import threading

import pytest

from raftq_k8s.run.program_health import FIRST_TRIES, TRIES, HealthWatch, parse_health_check
from tests.support.programs.fake_agent import FakeAgent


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
        "https://localhost/",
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
