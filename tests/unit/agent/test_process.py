import errno
import json
import logging
import os
import socket
import sys
from typing import Any

import aiodns
import pycares
import pytest

from raftq_k8s.agent.process import ListenAddress, RecentLog, check_ports_free, configure_logging, run_work
from raftq_k8s.api.agent import OperationRefused
from raftq_k8s.config.settings import ConfigError
from raftq_k8s.raft.output import LeadershipState
from tests.support import processes


@pytest.fixture
def taken():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        yield listener.getsockname()[1]


@pytest.mark.parametrize("host", ["127.0.0.1", ""])
def test_port_in_use_is_rejected(taken, host):
    with pytest.raises(ConfigError, match=str(taken)) as refusal:
        check_ports_free(ListenAddress("peers", host, taken))
    assert "peers" in str(refusal.value)
    assert os.strerror(errno.EADDRINUSE) in str(refusal.value)


def test_address_of_another_machine_is_rejected():
    with pytest.raises(ConfigError, match="HTTP") as refusal:
        check_ports_free(ListenAddress("HTTP", "192.0.2.1", 7480))
    assert all(named in str(refusal.value) for named in ("192.0.2.1", "7480"))


def test_port_with_a_connection_in_time_wait_is_free(taken):
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        port = listener.getsockname()[1]
        client = socket.create_connection(("127.0.0.1", port))
        server, _ = listener.accept()
        server.close()  # first: its side of the connection stays in TIME_WAIT
        client.close()
    check_ports_free(ListenAddress("peers", "127.0.0.1", port))


@pytest.fixture
def free():
    with socket.socket() as trial:
        trial.bind(("127.0.0.1", 0))
        return trial.getsockname()[1]


@pytest.mark.parametrize(
    ("raft_host", "http_host"),
    [("127.0.0.1", "127.0.0.1"), ("", "127.0.0.1"), ("127.0.0.1", ""), ("", ""), ("0.0.0.0", "127.1")],
)
def test_raft_and_http_need_different_ports(free, raft_host, http_host):
    with pytest.raises(ConfigError, match=str(free)) as refusal:
        check_ports_free(ListenAddress("peers", raft_host, free), ListenAddress("HTTP", http_host, free))
    assert all(named in str(refusal.value) for named in ("HTTP", "peers", os.strerror(errno.EADDRINUSE)))


def test_same_port_on_two_addresses_is_allowed(free):
    check_ports_free(ListenAddress("peers", "127.0.0.1", free), ListenAddress("HTTP", "127.0.0.2", free))
    check_ports_free(
        ListenAddress("peers", "127.0.0.1", free), ListenAddress("HTTP", "127.0.0.2", free)
    )  # and nothing of it is left


def test_address_listed_twice_is_checked_once(free, monkeypatch):
    found = socket.getaddrinfo("127.0.0.1", free, type=socket.SOCK_STREAM)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found * 2)
    check_ports_free(ListenAddress("peers", "localhost", free))


@pytest.mark.parametrize("host", ["a..b", "a" * 64 + ".example"])
def test_invalid_host_is_rejected(host):
    with pytest.raises(ConfigError, match="HTTP") as refusal:
        check_ports_free(ListenAddress("HTTP", host, 7480))
    assert host in str(refusal.value)


@pytest.fixture(autouse=True)
def root_as_before():
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers, root.level = handlers, level


def test_json_format(capsys):
    log_filter = configure_logging("raftq-0", "json", "info")
    logging.getLogger("a.part").info("begins")
    log_filter.leadership = lambda: LeadershipState("leader", 3, "raftq-0", True)
    logging.getLogger("a.part").warning("a line\nand another")
    before, after = map(json.loads, capsys.readouterr().err.splitlines())
    assert before["member"] == "raftq-0"
    assert "term" not in before
    assert (after["level"], after["logger"], after["term"], after["role"]) == ("WARNING", "a.part", 3, "leader")
    assert after["message"] == "a line\nand another"


def test_text_format(capsys):
    configure_logging("raftq-0", "plain", "info").leadership = lambda: LeadershipState("follower", 3, None, False)
    logging.getLogger("a.part").info("no leader")
    assert capsys.readouterr().err.endswith(" INFO    raftq-0 term 3 follower · no leader\n")


def test_lower_severities_are_not_logged(capsys):
    configure_logging("raftq-0", "plain", "warning")
    logging.getLogger("a.part").info("not this")
    assert capsys.readouterr().err == ""


async def test_resolver_without_inotify_instance_is_not_logged(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Many pods of a node share a few of them, and the resolver works without. There is a new one for each query."""

    def create(**options: Any) -> pycares.Channel:
        if "sock_state_cb" not in options:
            raise pycares.AresError("Failed to initialize c-ares channel")
        return channel(**options)

    channel = pycares.Channel
    monkeypatch.setattr(pycares, "Channel", create)
    configure_logging("raftq-0", "plain", "info")
    await aiodns.DNSResolver().close()
    assert capsys.readouterr().err == ""


def test_recent_log_keeps_the_latest_lines() -> None:
    recent = RecentLog()
    for number in range(10_000):
        recent.emit(logging.LogRecord("raftq", logging.INFO, "", 0, f"line {number}", None, None))
    assert len(recent.lines()) < 1000
    assert recent.lines()[-1].endswith("INFO    - · line 9999")


def test_wrong_log_call_fails_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    RecentLog().handle(logging.LogRecord("raftq", logging.INFO, "", 0, "%d members", ("no number",), None))
    assert "Logging error" in capsys.readouterr().err


def test_recent_log_keeps_the_end_of_a_long_traceback() -> None:
    """The last line says what went wrong."""
    recent = RecentLog()
    record = logging.LogRecord("raftq", logging.ERROR, "", 0, "stopping", None, None)
    record.exc_text = "Traceback:\n" + "  File\n" * 10_000 + "ValueError: a bug"
    recent.handle(record)
    [line] = recent.lines()
    assert len(line) < 3000
    assert "stopping\nTraceback:" in line
    assert line.endswith("ValueError: a bug")


def test_cancelled_recovery_is_logged_with_its_reason_and_without_a_traceback(caplog: pytest.LogCaptureFixture) -> None:
    refusal = OperationRefused("raftq-1 leads")

    def refuse() -> None:
        raise refusal

    run_work(refuse)
    assert [(record.args, record.exc_info) for record in caplog.records] == [((refusal,), None)]


ADOPTER = """
import asyncio, ctypes, sys
from pathlib import Path
import uvloop
from raftq_k8s.agent.process import reap_orphans
from raftq_k8s.util import processes

PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1) == 0

processes._TASKS = Path(sys.argv[1])

def children():
    return {child for thread in Path("/proc/self/task").glob("*/children") for child in thread.read_text().split()}

async def main():
    reaper = asyncio.create_task(reap_orphans())
    # The kernel cuts a process's name after 15 bytes, even inside a character.
    script = "(printf ääääääää > /proc/self/comm; sleep 0.1; true) & exit 3"
    hook = await asyncio.create_subprocess_exec("sh", "-c", script)
    assert await hook.wait() == 3
    async with asyncio.timeout(30):
        while children():
            await asyncio.sleep(0.02)

uvloop.run(main())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")
@pytest.mark.parametrize("tasks", ["/proc/self/task", "/nowhere"])
def test_orphans_are_reaped(tasks: str) -> None:
    """Orphans are reaped even on kernels that provide no list of children."""
    processes.run([sys.executable, "-c", ADOPTER, tasks], check=True)
