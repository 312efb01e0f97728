"""Makes one attempt of an exec probe, in a short-lived process that supervises the probe's command.

The watchdog adopts all orphans in the container, and regards them as part of the program. If the candidate started the
command itself, a process that the command leaves behind would delay the report of the program's exit. The supervisor
therefore adopts the command's orphans itself, and kills and reaps all of them before it exits. As a descendant of the
candidate, it is invisible to the watchdog.

The supervisor runs this file as a script. It reads one line of JSON from a socket, and answers with the result. It also
kills the command when that socket is closed, which happens when the program stops or the candidate exits.
"""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from threading import Thread
from typing import Any

if __name__ == "__main__":  # when run as a script, the interpreter has only the standard library on its path
    sys.path.append(str(Path(__file__).parents[2]))

from raftq_k8s.util.processes import adopt_orphans, die_with_parent
from raftq_k8s.wrapper import watchdog
from raftq_k8s.wrapper.process_tree import ExecFailed, ProcessTree
from raftq_k8s.wrapper.signal_reader import SignalReader

_SUPERVISOR_S = 10.0
"""Seconds that the supervisor gets to start and to clean up, in addition to the probe's timeout."""
_POLL_S = 0.1
_MAX_WAIT_S = 3600.0
_READ_BYTES = 65536
_KEPT_BYTES = 4096
_QUOTED_CHARACTERS = 200

type Result = tuple[str, bool]
"""Why the command failed, or an empty string if it passed, and whether it could be started."""


def attempt(
    command: Sequence[str], environment: Mapping[str, str], timeout_s: float, is_cancelled: Callable[[], bool]
) -> Result:
    """Run the command once, with the variables that the program inherits and those in `environment`.

    As soon as `is_cancelled` returns true, the command is killed, and the result has no meaning. May raise `OSError` if
    the supervisor cannot be started.
    """
    order = {"command": command, "environment": dict(environment), "timeout_s": timeout_s}
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            supervisor = subprocess.Popen(
                [sys.executable, "-I", "-S", __file__, str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        answer = _exchange(ours, json.dumps(order).encode() + b"\n", timeout_s + _SUPERVISOR_S, is_cancelled)
    try:
        supervisor.wait(_POLL_S)
    except subprocess.TimeoutExpired:  # a process that waits for a disk cannot be killed, and must not delay the result
        Thread(target=supervisor.wait, name="probe cleanup", daemon=True).start()
    if answer.endswith(b"\n"):
        reason, has_run = json.loads(answer)
        return reason, has_run
    if supervisor.returncode is None:
        return _timed_out(command, timeout_s), True
    return f"{command[0]} has no result, because the process that supervised it was killed or has failed", False


def _exchange(channel: socket.socket, order: bytes, limit_s: float, is_cancelled: Callable[[], bool]) -> bytes:
    """Send the order, and return what the supervisor answers until it exits or `limit_s` seconds have passed."""
    deadline = time.monotonic() + limit_s
    answer = b""
    with contextlib.suppress(OSError):
        channel.settimeout(_SUPERVISOR_S)
        channel.sendall(order)
        channel.settimeout(_POLL_S)
        while not is_cancelled() and time.monotonic() < deadline:
            with contextlib.suppress(TimeoutError):
                if not (received := channel.recv(_READ_BYTES)):
                    break
                answer += received
    return answer


def _timed_out(command: Sequence[str], timeout_s: float) -> str:
    return f"{command[0]} did not finish within {timeout_s:g} s"


class _Supervisor:
    """Runs a probe's command as a child of this process, which must have no other children and no threads."""

    def __init__(self, channel: socket.socket, command: Sequence[str]) -> None:
        self._channel = channel
        self._command = command
        self._tree = ProcessTree(command)
        self._exit_code: int | None = None
        adopt_orphans()
        signal.signal(signal.SIGCHLD, lambda number, frame: None)  # an inherited SIG_IGN would discard exit codes
        self._exits = SignalReader({signal.SIGCHLD})

    def run(self, environment: dict[str, str], timeout_s: float) -> Result:
        """Start the command, and wait until it exits, its time is over or the channel is closed."""
        reader, writer = os.pipe()  # `writer` stays open, so that `reader` is readable only if there is output
        die = die_with_parent(os.getpid())

        def prepare() -> None:
            for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            die()

        try:
            self._tree.start(environment, prepare, output=writer)
        except ExecFailed as failure:
            return f"cannot run {failure}", False
        deadline = time.monotonic() + timeout_s
        output = b""
        sources: list[Any] = [self._channel, self._exits, reader]
        while self._exit_code is None:
            left_s = deadline - time.monotonic()
            ready = select.select(sources, [], [], max(0.0, min(left_s, _MAX_WAIT_S)))[0]
            self._reap()
            if select.select([reader], [], [], 0)[0]:
                output = (output + os.read(reader, _READ_BYTES))[-_KEPT_BYTES:]
            if self._exit_code is None and (left_s <= 0 or self._channel in ready):
                return _timed_out(self._command, timeout_s), True
        return _describe_exit(self._command[0], self._exit_code, output), True

    def kill_all(self) -> None:
        """Kill the command and all of its descendants, and wait until they have exited."""
        while not self._tree.is_empty():
            self._tree.kill()
            select.select([self._exits], [], [], 1.0)
            self._reap()

    def _reap(self) -> None:
        self._exits.read()
        with contextlib.suppress(ChildProcessError):
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if exited[0] == self._tree.pid:
                    self._exit_code = os.waitstatus_to_exitcode(exited[1])
                    self._tree.reaped(self._exit_code)


def _describe_exit(program: str, code: int, output: bytes) -> str:
    """Return why a command failed, with the last line of its output. Return an empty string for exit code 0."""
    if code == 0:
        return ""
    how = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
    lines = output.decode(errors="replace").strip().splitlines()
    return f"{program} {how}" + (f" after it printed {lines[-1][:_QUOTED_CHARACTERS]!r}" if lines else "")


def _supervise(channel: socket.socket) -> None:
    with channel.makefile("rb") as orders:
        line = orders.readline()
    if not line.endswith(b"\n"):  # the candidate has exited
        return
    order = json.loads(line)
    watchdog.drop_controller_environment()
    supervisor = _Supervisor(channel, order["command"])
    try:
        result = supervisor.run(order["environment"], order["timeout_s"])
        with contextlib.suppress(OSError):
            channel.sendall(json.dumps(result).encode() + b"\n")
    finally:
        supervisor.kill_all()


if __name__ == "__main__":
    _supervise(socket.socket(fileno=int(sys.argv[1])))
