"""Tests of exec probes, with real processes."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftq_k8s.wrapper import watchdog
from raftq_k8s.wrapper.exec_probe import attempt
from tests.support import processes
from tests.support.timeouts import CONDITION_S
from tests.support.waiting import eventually

LEAVES_AN_ORPHAN = "(setsid sleep 600 & echo $! > orphan); echo $$ > command"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(script, timeout_s=CONDITION_S, is_cancelled=lambda: False):
    return attempt(["sh", "-c", script], {}, timeout_s, is_cancelled)


def has_started():
    return Path("command").exists() and Path("command").read_text().endswith("\n")


def is_reaped(name):
    return not Path("/proc", Path(name).read_text().strip()).exists()


def test_failure_has_the_exit_code_and_the_last_line_but_not_the_arguments():
    reason, has_run = run(": hunter2; head -c 300000 /dev/zero; echo; echo no heartbeat >&2; exit 3")
    assert has_run
    assert "code 3" in reason
    assert "no heartbeat" in reason
    assert "hunter2" not in reason


def test_missing_command_has_not_run():
    reason, has_run = attempt(["/nowhere"], {}, CONDITION_S, lambda: False)
    assert not has_run
    assert "/nowhere" in reason


def test_command_that_outlasts_its_timeout_fails_and_is_killed():
    reason, has_run = run("echo $$ > command; exec sleep 600", timeout_s=0.05)
    assert has_run
    assert "0.05 s" in reason
    eventually(lambda: not has_started() or is_reaped("command"))


def test_cancelled_command_is_killed_with_its_descendants():
    run(f"{LEAVES_AN_ORPHAN}; exec sleep 600", timeout_s=600, is_cancelled=has_started)
    eventually(lambda: is_reaped("command") and is_reaped("orphan"))


def test_command_is_killed_with_its_descendants_when_the_candidate_is_killed():
    code = "import sys; from raftq_k8s.wrapper.exec_probe import attempt; attempt(sys.argv[1:], {}, 600, bool)"
    with processes.Popen([sys.executable, "-c", code, "sh", "-c", f"{LEAVES_AN_ORPHAN}; exec sleep 600"]) as candidate:
        try:
            eventually(has_started)
        finally:
            candidate.kill()
    eventually(lambda: is_reaped("command") and is_reaped("orphan"))


def test_command_inherits_no_signal_settings_and_no_descriptors():
    ignored = signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
    try:
        assert attempt(["cp", "/proc/self/status", "status"], {}, CONDITION_S, lambda: False) == ("", True)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        signal.signal(signal.SIGUSR1, ignored)
    status = dict(line.split(":", 1) for line in Path("status").read_text().splitlines())
    # No program can reset the two signals that glibc reserves, and they are ignored in the children of GNU make.
    for mask in (int(status["SigBlk"], 16), int(status["SigIgn"], 16)):
        assert [number for number in signal.valid_signals() if mask >> (number - 1) & 1] == []
    assert run("exec ls /proc/self/fd > descriptors") == ("", True)
    assert Path("descriptors").read_text().split() == ["0", "1", "2", "3"]  # the last one is the listed directory


CONTROLLER = f"""
import json, os, socket, sys
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.exec_probe import attempt
watchdog = socket.socket(fileno=int(sys.argv[-1]))
later = boottime() + 600_000
watchdog.send(json.dumps(dict(start=1, terminate_at=later, kill_at=later, environment=dict(RAFTQ_TERM="7"))).encode())
assert json.loads(watchdog.recv(65536))["running"]
print(attempt(["sh", "-c", "env > probe; {LEAVES_AN_ORPHAN}"], dict(RAFTQ_TERM="7"), 60, bool))
os.close(os.open("exit", os.O_WRONLY))
print(watchdog.recv(65536).decode())
"""


def test_probe_has_the_environment_of_the_program_and_leaves_nothing_to_the_watchdog():
    os.mkfifo("exit")
    given = {
        "command": ["sh", "-c", "env > program; exec cat exit"],
        "controller": [sys.executable, "-c", CONTROLLER],
        "controller_environment": {"_RAFTQ_CONTAINER": "a", "OPENSSL_CONF": os.devnull},
    }
    done = processes.run(
        [sys.executable, "-I", "-S", watchdog.__file__, json.dumps(given)],
        env={"PATH": os.environ["PATH"], "OPENSSL_CONF": "/image.cnf"},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    result, report = done.stdout.splitlines()
    assert result == str(("", True))
    assert json.loads(report) == {"start": 1, "running": False, "exit": 0, "asked": False}  # no background processes
    assert is_reaped("orphan")
    variables = set(Path("probe").read_text().splitlines())
    assert variables == set(Path("program").read_text().splitlines())
    assert {"OPENSSL_CONF=/image.cnf", "RAFTQ_TERM=7"} <= variables
