"""The process that `forked_processes.py` forks. Its argument is the socket from which it reads commands.

It also runs with the package of the latest release, so it may rely only on modules that this release has too.
"""

import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

_PR_SET_PDEATHSIG = 1
_REQUEST_BYTES = 1 << 17


def run_as_python(command: list[str]) -> None:
    """Run a Python command line in this process. It names a module (`-m`), a script (`-c`) or a file."""
    sys.orig_argv[:] = command
    match command[1:]:
        case ["-m", module, *_]:
            sys.argv[:] = command[2:]
            sys.path[0] = str(Path.cwd())
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", script, *arguments]:
            sys.argv[:] = ["-c", *arguments]
            sys.path[0] = ""
            exec(script, {"__name__": "__main__"})
        case _:
            sys.argv[:] = command[1:]
            sys.path[0] = str(Path(command[1]).parent)
            runpy.run_path(command[1], run_name="__main__")


def _wait_for_command(requests: socket.socket) -> dict[str, Any]:
    """Return in a new process for each command. Its standard streams are the files that came with the command."""
    while True:
        request, files, _, _ = socket.recv_fds(requests, _REQUEST_BYTES, 3)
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
        for number, file in zip((1, 2, 0), files, strict=False):  # standard input is optional
            os.dup2(file, number)
            os.close(file)
        asked: dict[str, Any] = json.loads(request)
        return asked


def _become(command: list[str], env: dict[str, str], cwd: str, parent: int) -> None:
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it has exited already
        os._exit(1)
    os.setsid()
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    run_as_python(command)


def _warm_up_typer() -> None:
    """Parse an option once. Typer then imports its validators, which takes longer than a whole command."""
    import typer

    application = typer.Typer()

    @application.command()
    def nothing(number: int = 0) -> None:
        pass

    application(["--number", "1"], standalone_mode=False)


if __name__ == "__main__":
    import uvloop  # noqa: F401

    import raftq_k8s.agent.main

    with suppress(ImportError):  # early releases lack them
        import raftq_k8s.agent.agent  # noqa: F401
        from raftq_k8s.cli.app import load_application

        load_application()  # imports the modules of all commands
        _warm_up_typer()

    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    gc.freeze()
    _become(**_wait_for_command(socket.socket(fileno=int(sys.argv[1]))))
