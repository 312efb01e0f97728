"""Commands, files, locks and waiting."""

import fcntl
import json
import os
import shlex
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.cluster.layout import HOME, LOGS, Node

PATH = f"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{os.environ.get('PATH', '')}"
_STARTED = time.monotonic()


class Failure(Exception):
    """An error that the command line prints without a traceback."""


def say(text: str) -> None:
    print(f"[{time.monotonic() - _STARTED:5.0f} s] {text}\n", end="", file=sys.stderr, flush=True)


def inside(node: Node | None, *words: object) -> list[str]:
    """Return the command that runs `words` in a node's network namespace, or on this machine if `node` is `None`."""
    return [*(("nsenter", f"--net=/run/netns/{node.name}", "--") if node else ()), *map(str, words)]


def sh(
    *words: object, node: Node | None = None, check: bool = True, env: Mapping[str, str] | None = None, **options: Any
) -> str:
    """Run a command, and return its output. Raises `Failure` with that output if `check` is set and it fails."""
    command = inside(node, *words)
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} | options
    done = subprocess.run(command, text=True, env={**os.environ, "PATH": PATH, **(env or {})}, **options)
    output: str = done.stdout or ""
    if check and done.returncode:
        raise Failure(f"{shlex.join(command)[:300]} exited with code {done.returncode}\n{output[-3000:]}")
    return output


def together(*tasks: Callable[[], object]) -> None:
    """Run functions in parallel, and raise the first error when all have finished."""
    with ThreadPoolExecutor() as pool:
        for future in [pool.submit(task) for task in tasks]:
            future.result()


def wait(what: str, condition: Callable[[], object], timeout_s: float = 60.0, every_s: float = 0.05) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout_s:g} s while waiting for {what}; the logs are in {LOGS}")
        time.sleep(every_s)


def is_listening(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), 0.2).close()
    except OSError:
        return False
    return True


@contextmanager
def lock(name: str) -> Iterator[None]:
    """Exclude all other processes that use the lock of this name."""
    HOME.mkdir(parents=True, exist_ok=True)
    with (HOME / f"{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def write(path: Path, content: object, mode: int = 0o644) -> Path:
    """Replace a file atomically. Anything but a string is written as JSON."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{os.getpid()}.{threading.get_ident()}.new")
    temporary.write_text(content if isinstance(content, str) else json.dumps(content, indent=1))
    temporary.chmod(mode)
    return temporary.rename(path)
