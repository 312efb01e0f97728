"""Tests of the watchdog as a real process."""

import contextlib
import fcntl
import json
import os
import signal
import subprocess
import sys
import termios
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper import watchdog
from raftq_k8s.wrapper.watchdog import Watchdog
from raftq_k8s.wrapper.watchdog_state import Order, WatchdogState
from tests.support import processes
from tests.support.agents.kubelet_container import prefix
from tests.support.agents.run_cluster import children
from tests.support.prerequisites import USER_NAMESPACES
from tests.support.running_process import alive
from tests.support.waiting import eventually

COMMAND = "setsid sleep 60 & echo $$ $! > {pids}; wait"
SOURCE = """
import json, os, socket, sys, time
watchdog = socket.socket(fileno=int(sys.argv[-1]))
now = time.clock_gettime(time.CLOCK_BOOTTIME) * 1000
watchdog.send(json.dumps({"start": 1, "terminate_at": now + 60000, "kill_at": now + 60000}).encode())
assert watchdog.recv(65536)
match sys.stdin.readline().strip():
    case "end it":
        watchdog.send(json.dumps({"start": 0, "stop": 5, "kill_at": now + 60000}).encode())
        print(watchdog.recv(65536).decode(), flush=True)
    case "close":
        watchdog.close()
    case "exit":
        if os.fork():  # the child still has the socket
            sys.exit()
    case _:
        watchdog.send(b"no order")
sys.stdin.read()
"""


def watchdog_command(command, controller, **rules):
    given = {
        "command": command,
        "controller": [sys.executable, "-c", controller],
        "controller_environment": {},
        **rules,
    }
    return [sys.executable, "-I", "-S", watchdog.__file__, json.dumps(given)]


@pytest.fixture
def family(tmp_path):
    """Provide a watchdog, its COMMAND, and a child of COMMAND that has left the process group."""
    pids = tmp_path / "pids"
    command = ["sh", "-c", COMMAND.format(pids=pids)]
    process = processes.Popen(
        watchdog_command(command, SOURCE), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )
    eventually(lambda: pids.exists() and len(pids.read_text().split()) == 2)
    yield process, [int(pid) for pid in pids.read_text().split()]
    process.kill()
    process.communicate()


def test_failing_watchdog_kills_all_processes(family):
    process, pids = family
    process.stdin.write(b"\n")
    process.stdin.flush()
    assert process.wait(30.0) == 1
    eventually(lambda: not any(map(alive, pids)))


@pytest.mark.parametrize("loss", [b"close\n", b"exit\n"])
def test_command_ends_when_its_controller_is_lost(family, loss):
    process, pids = family
    process.stdin.write(loss)
    process.stdin.flush()
    eventually(lambda: not any(map(alive, pids)))


def test_watchdog_cannot_be_suspended(family):
    process, pids = family
    process.send_signal(signal.SIGTSTP)
    process.stdin.write(b"end it\n")
    process.stdin.flush()
    eventually(lambda: not any(map(alive, pids)))


def test_suspended_command_is_continued_so_that_it_can_stop(family):
    process, pids = family
    os.kill(pids[0], signal.SIGSTOP)
    process.stdin.write(b"end it\n")
    process.stdin.flush()
    eventually(lambda: not any(map(alive, pids)))


def test_end_is_reported_when_nothing_is_left_of_the_command():
    watch = object.__new__(Watchdog)  # without processes
    watch._state, watch._command_exit, watch._orders, watch._advice = WatchdogState(), 0, None, None
    watch._exits_after_command = False
    watch._state.apply_order(Order(1, 1e12, 1e12, {}))
    watch._state.started()
    watch._tree = SimpleNamespace(is_empty=lambda: False)
    watch._act()
    assert watch._state.running
    watch._tree.is_empty = lambda: True
    watch._act()
    assert not watch._state.running


def test_stop_order_is_answered_after_all_processes_ended(family):
    process, pids = family
    process.stdin.write(b"end it\n")
    process.stdin.flush()
    assert json.loads(process.stdout.readline()) == {"start": 1, "running": False, "exit": 143, "asked": True}
    assert not any(map(alive, pids))


RELAY = """
import os, select, signal, socket, sys
watchdog = socket.socket(fileno=int(sys.argv[-1]))
signal.signal(signal.SIGTERM, lambda number, frame: os.write(1, b"controller: SIGTERM\\n"))
os.write(1, b"controller: ready\\n")
while True:
    ready, _, _ = select.select([0, watchdog], [], [])
    if watchdog in ready:
        os.write(1, watchdog.recv(65536) + b"\\n")
    if 0 in ready:
        line = os.read(0, 65536)
        if not line:
            break
        watchdog.send(line)
"""


class Run:
    """A watchdog whose controller is the test.

    Its output has the lines that COMMAND prints and the watchdog's reports.
    """

    def __init__(self, *command, prefix=(), rules=None, **options):
        words = [*prefix, *watchdog_command(command, RELAY, **rules or {})]
        self.process = processes.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)
        self.line("controller: ready")

    def order(self, **order):
        self.process.stdin.write(json.dumps(order))
        self.process.stdin.flush()

    def start(self):
        later = boottime() + 60_000
        self.order(start=1, terminate_at=later, kill_at=later)

    def stop(self, within_ms=60_000):
        self.order(start=0, stop=1, kill_at=boottime() + within_ms)

    def line(self, beginning):
        """Return the next line of output that starts with `beginning`."""
        for line in self.process.stdout:
            if line.startswith(beginning):
                return line.strip()
        raise AssertionError(f"no line {beginning!r}")

    def end(self):
        """Return the watchdog's exit report."""
        return json.loads(self.line('{"start": 1, "running": false'))


@pytest.fixture
def run():
    """Provide a function that starts a `Run`."""
    started = []

    def start(*command, **options):
        started.append(Run(*command, **options))
        return started[-1]

    yield start
    for each in started:
        with contextlib.suppress(BrokenPipeError):
            each.stop(within_ms=0)
        each.process.communicate()


WORKER = "trap 'echo worker: SIGTERM; exit' TERM; echo worker: ready; while :; do sleep 0.1; done"
COUNTING = """
import os, signal
numbers = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
os.write(1, b"COMMAND: ready\\n")
while True:
    os.write(1, f"COMMAND: {signal.sigwait(numbers):d}\\n".encode())
"""
"""Script that prints each line with a single write, because the controller writes to the same pipe."""


def test_command_gets_signals_as_they_come(run):
    watched = run(sys.executable, "-c", COUNTING)
    watched.start()
    watched.line("COMMAND: ready")
    forwarded = ("HUP", "QUIT", "USR1", "USR2", "WINCH", "ALRM", "CONT", "TSTP", "URG", "IO", "PWR", "RTMIN", "RTMAX")
    for number in [getattr(signal, f"SIG{name}") for name in forwarded]:
        watched.process.send_signal(number)
        assert watched.line("COMMAND:") == f"COMMAND: {number:d}"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_end_of_raftq_run_is_ordered_by_the_controller(run, number):
    watched = run(sys.executable, "-c", COUNTING)
    watched.start()
    watched.line("COMMAND: ready")
    watched.process.send_signal(number)
    assert watched.line("co") == "controller: SIGTERM"
    watched.stop()
    assert watched.line("COMMAND:") == f"COMMAND: {signal.SIGTERM:d}"
    assert watched.line("COMMAND:") == f"COMMAND: {signal.SIGCONT:d}"
    watched.process.send_signal(signal.SIGINT)
    assert watched.line("COMMAND:") == f"COMMAND: {signal.SIGINT:d}"


def test_interrupt_from_a_terminal_reaches_command_once(run):
    ours, terminal = os.openpty()

    def control_terminal():
        fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)

    watched = run(sys.executable, "-c", COUNTING, start_new_session=True, preexec_fn=control_terminal)
    watched.start()
    watched.line("COMMAND: ready")
    os.write(ours, b"\x03")
    assert watched.line("co") == "controller: SIGTERM"
    watched.stop()
    assert [watched.line("COMMAND:") for _ in range(2)] == ["COMMAND: 15", "COMMAND: 18"]
    os.close(ours)
    os.close(terminal)


def test_stop_signal_shuts_down_and_stops_command_even_in_a_background_job(run):
    def ignore_sigquit():
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)

    program = "trap 'exit 5' QUIT; echo COMMAND: ready; while :; do sleep 0.05; done"
    watched = run("sh", "-c", program, rules={"stop_signal": signal.SIGQUIT}, preexec_fn=ignore_sigquit)
    watched.start()
    watched.line("COMMAND: ready")
    watched.process.send_signal(signal.SIGQUIT)
    assert watched.line("co") == "controller: SIGTERM"
    watched.stop()
    assert watched.end() == {"start": 1, "running": False, "exit": 5, "asked": True}


def test_command_that_lost_its_lease_gets_its_stop_signal(run):
    watched = run(sys.executable, "-c", COUNTING, rules={"stop_signal": signal.SIGUSR1})
    watched.start()
    watched.line("COMMAND: ready")
    watched.order(start=2, terminate_at=0, kill_at=0)  # only the next run has a lease
    assert watched.line("COMMAND:") == f"COMMAND: {signal.SIGUSR1:d}"


def test_resize_of_a_terminal_is_not_the_stop_signal_sigwinch(run):
    ours, terminal = os.openpty()

    def control_terminal():
        fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)

    rules = {"stop_signal": signal.SIGWINCH}
    watched = run(sys.executable, "-c", COUNTING, rules=rules, start_new_session=True, preexec_fn=control_terminal)
    watched.start()
    watched.line("COMMAND: ready")
    termios.tcsetwinsize(ours, (50, 100))
    for _ in range(2):  # signals with lower numbers are handled first
        watched.process.send_signal(signal.SIGRTMAX)
        assert watched.line(("COMMAND:", "controller:")) == f"COMMAND: {signal.SIGRTMAX:d}"
    os.close(ours)
    os.close(terminal)


@pytest.fixture
def run_in_pod(run, tmp_path):
    """Provide a function that starts a `Run` as PID 1 of a container, and also returns its process ID on the node."""

    def start(*command):
        watched = run(*command, prefix=prefix(tmp_path), rules={"candidacy": "pod"})
        return watched, children(watched.process.pid)[0]

    return start


@pytest.mark.parametrize("number", [signal.SIGQUIT, signal.SIGWINCH, signal.SIGUSR1])
@USER_NAMESPACES.mark
def test_standby_in_a_pod_shuts_down_on_the_signal_of_the_runtime(run_in_pod, number):
    watched, first_process = run_in_pod("true")
    os.kill(first_process, number)
    assert watched.line("co") == "controller: SIGTERM"


@USER_NAMESPACES.mark
def test_holder_in_a_pod_forwards_the_signal_of_the_runtime_and_shuts_down_after_command(run_in_pod):
    watched, first_process = run_in_pod(sys.executable, "-c", COUNTING)
    watched.start()
    watched.line("COMMAND: ready")
    for _ in range(2):
        os.kill(first_process, signal.SIGUSR1)
        assert watched.line(("COMMAND:", "controller:")) == f"COMMAND: {signal.SIGUSR1:d}"
    watched.stop(within_ms=0)
    assert watched.line("co") == "controller: SIGTERM"


@USER_NAMESPACES.mark
def test_exit_on_the_signal_of_the_runtime_is_reported_as_signalled_and_without_advice(run_in_pod):
    watched, first_process = run_in_pod("sh", "-c", "trap 'exit 0' USR1; sleep 600 & echo ready; wait")
    watched.start()
    watched.line("ready")
    os.kill(first_process, signal.SIGUSR1)
    assert watched.end() == {"start": 1, "running": False, "exit": 0, "asked": False, "signalled": True}


@USER_NAMESPACES.mark
def test_signal_from_inside_a_pod_is_not_taken_for_the_stop_signal(run_in_pod):
    watched, _ = run_in_pod("sh", "-c", "trap exit USR1; kill -USR1 1; while :; do sleep 0.05; done")
    watched.start()
    assert "controller" not in watched.line(('{"start": 1, "running": false', "controller"))
    watched.stop()
    assert json.loads(watched.line("")) == {"start": 0, "stop": 1}


def test_signal_before_the_watchdog_handles_any_is_not_lost():
    def receive_sigterm():
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        os.kill(os.getpid(), signal.SIGTERM)

    command = watchdog_command(["true"], "import signal; signal.pause()")
    assert processes.run(command, preexec_fn=receive_sigterm, timeout=60).returncode == 128 + signal.SIGTERM


def test_command_inherits_ignored_signals_and_no_blocked_ones(run):
    def prepare():
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())

    watched = run("grep", "-E", "SigIgn|SigBlk", "/proc/self/status", preexec_fn=prepare)
    watched.start()
    assert watched.line("SigBlk").split()[1] == f"{0:016x}"
    ignored = int(watched.line("SigIgn").split()[1], 16)
    assert [number for number in signal.valid_signals() if ignored >> (number - 1) & 1] == [signal.SIGHUP]


def test_adopted_processes_are_reaped(run):
    watched = run("sh", "-c", "(true & echo COMMAND: $!); exec sleep 60")
    watched.start()
    orphan = watched.line("COMMAND:").split()[1]
    eventually(lambda: not Path("/proc", orphan).exists())


def test_workers_get_sigterm_after_the_end_of_command_alone(run):
    watched = run(
        "sh", "-c", f"trap 'sleep 0.3; echo COMMAND: ends; exit 5' TERM; ({WORKER}) & while :; do sleep 0.1; done"
    )
    watched.start()
    watched.line("worker: ready")
    watched.stop()
    assert [watched.line(("COMMAND", "worker")) for _ in range(2)] == ["COMMAND: ends", "worker: SIGTERM"]
    assert watched.end() == {"start": 1, "running": False, "exit": 5, "asked": True}


def test_program_that_goes_to_the_background_is_ended_with_a_line_for_the_log(run):
    watched = run("sh", "-c", f"setsid sh -c '{WORKER.replace(chr(39), chr(34))}' & sleep 0.1")
    watched.start()
    watched.line("worker: SIGTERM")
    end = watched.end()
    assert (end["exit"], end["asked"]) == (0, False)
    assert watchdog._WENT_TO_BACKGROUND in end["error"]


FORKING = {
    "chain": """
while time.monotonic() < until:
    if os.fork():
        os._exit(0)
    os.setsid()
""",
    "tree": """
for _ in range(6):
    if not os.fork():
        os.setsid()
time.sleep(30)
""",
}


@pytest.mark.parametrize("manner", FORKING)
def test_program_that_forks_without_end_is_killed_before_its_end_is_reported(run, tmp_path, manner):
    code = f"import os, time\nuntil = time.monotonic() + 30\nprint('COMMAND: ready', flush=True)\n{FORKING[manner]}"
    watched = run(sys.executable, "-c", code, str(tmp_path))
    watched.start()
    watched.line("COMMAND: ready")
    watched.stop(within_ms=50)
    watched.end()
    assert not [each for each in Path("/proc").glob("[0-9]*/cmdline") if is_command(each, code)]


def test_program_that_forks_until_it_is_killed_gets_a_line_for_the_log(run):
    watched = run("sh", "-c", "trap 'echo asked' TERM; echo COMMAND: ready; while :; do sleep 60 & sleep 0.1; done")
    watched.start()
    watched.line("COMMAND: ready")
    watched.stop()
    watched.line("asked")
    watched.stop(within_ms=0)
    end = watched.end()
    assert end["exit"] == 128 + signal.SIGKILL
    assert end["error"] == f"sh {watchdog._WAS_KILLED}"


def is_command(cmdline, code):
    try:
        return cmdline.read_bytes().split(b"\0")[2:3] == [code.encode()]
    except OSError:
        return False


ORDER_ONE_START = """
import json, socket, sys, time
watchdog = socket.socket(fileno=int(sys.argv[-1]))
later = time.clock_gettime(time.CLOCK_BOOTTIME) * 1000 + 60000
watchdog.send(json.dumps({"start": 1, "terminate_at": later, "kill_at": later}).encode())
print(watchdog.recv(65536).decode())
"""


def test_watchdog_goes_on_while_nobody_reads_its_errors(tmp_path):
    command = tmp_path / "command"
    command.touch()  # not executable
    reader, full = os.pipe()
    os.write(full, b"x" * fcntl.fcntl(full, fcntl.F_GETPIPE_SZ))
    try:
        done = processes.run(
            watchdog_command([str(command)], ORDER_ONE_START), stdout=subprocess.PIPE, stderr=full, timeout=60
        )
    finally:
        os.close(full)
        os.close(reader)
    error = f"{command}: Permission denied"
    assert json.loads(done.stdout) == {"start": 1, "running": False, "exit": 126, "asked": False, "error": error}
