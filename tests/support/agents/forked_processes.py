"""Python programs as forks of one process that has imported what agents and commands need.

Tests start hundreds of them, and each would spend half a second of CPU on the same imports. A fork runs the same
command line, in a session of its own, as a child of the test's process; only its imports are done already. Commands
that do not begin with Python and a module or file, or that have other packages, are started as usual.

Run as a program, this file is the process that forks: its argument is the socket from which it takes commands.
"""

import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

from raftq_k8s.run.watchdog import die_with_parent
from tests.support import processes

_PR_SET_CHILD_SUBREAPER = 36
_REQUEST_BYTES = 1 << 17
_LIFETIME_S = 24 * 3600.0
"""The forking process serves a whole run of pytest."""


class ForkedProcess:
    """Child of this process that `subprocess` did not start, with the methods of `Popen` that the tests use."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def wait(self, timeout: float = 60.0) -> int:
        deadline = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
            time.sleep(0.002)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkingProcess:
    """The process whose forks become children of this one. It ends with this one."""

    def __init__(self) -> None:
        self._socket, other = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with other:
            command = [sys.executable, __file__, str(other.fileno())]
            die = die_with_parent(os.getpid())
            self._process = processes.Popen(command, pass_fds=[other.fileno()], preexec_fn=die, timeout=_LIFETIME_S)

    def popen(
        self,
        command: Sequence[str],
        *,
        stdout: BinaryIO,
        stderr: BinaryIO,
        env: Mapping[str, str],
        cwd: Path | None = None,
        **options: Any,
    ) -> "ForkedProcess | processes.Popen":
        """Like `subprocess.Popen`, for the options with which `LocalAgent` and `run_command` call it."""
        runs_module_or_file = command[0] == sys.executable and (command[1] == "-m" or command[1].endswith(".py"))
        if not runs_module_or_file or env.get("PYTHONPATH") != os.environ.get("PYTHONPATH"):
            options |= {"env": env, "cwd": cwd, "timeout": processes.SHARED_TIMEOUT_S}
            return processes.Popen(command, stdout=stdout, stderr=stderr, **options)
        folder = str(cwd or Path.cwd())
        request = json.dumps({"command": command, "env": dict(env), "cwd": folder, "parent": os.getpid()})
        # The fork is an orphan at first, and goes to the nearest process that asks for orphans.
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1)
        try:
            socket.send_fds(self._socket, [request.encode()], [stdout.fileno(), stderr.fileno()])
            pid = int(self._socket.recv(64))
            assert self._socket.recv(64) == b"orphaned"
        finally:
            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 0)
        forked = ForkedProcess(pid)
        processes.kill_group_after(forked, processes.SHARED_TIMEOUT_S)
        return forked

    def close(self) -> None:
        self._socket.close()
        self._process.wait()


def _wait_for_command(requests: socket.socket) -> dict[str, Any]:
    """Returns in a new process for each command, whose output goes to the files that came with it."""
    while True:
        request, files, _, _ = socket.recv_fds(requests, _REQUEST_BYTES, 2)
        if not request:
            sys.exit()
        if between := os.fork():
            os.waitpid(between, 0)
            for file in files:
                os.close(file)
            requests.send(b"orphaned")
            continue
        between = os.getpid()
        if pid := os.fork():
            requests.send(str(pid).encode())
            os._exit(0)
        while os.getppid() == between:
            time.sleep(0.0005)
        requests.close()
        for number, file in enumerate(files, 1):
            os.dup2(file, number)
            os.close(file)
        asked: dict[str, Any] = json.loads(request)
        return asked


def _become(command: list[str], env: dict[str, str], cwd: str, parent: int) -> None:
    """Do what Python does with this command line."""
    die_with_parent(parent)()
    os.setsid()
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    sys.orig_argv[:] = command
    if command[1] == "-m":
        sys.argv[:] = command[2:]
        sys.path[0] = cwd
        runpy.run_module(command[2], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = command[1:]
        sys.path[0] = str(Path(command[1]).parent)
        runpy.run_path(command[1], run_name="__main__")


if __name__ == "__main__":
    import uvloop  # noqa: F401

    import raftq_k8s.agent.agent
    import raftq_k8s.agent.main  # noqa: F401
    from raftq_k8s.cli.app import load_application

    load_application()  # imports the modules of all commands

    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    gc.freeze()
    _become(**_wait_for_command(socket.socket(fileno=int(sys.argv[1]))))
