"""Finds the processes in `/proc`, and ties child processes to their parent."""

import contextlib
import ctypes
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

_TASKS = Path("/proc/self/task")
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

_libc = ctypes.CDLL(None) if sys.platform == "linux" else None


def children() -> set[int]:
    """Return the process IDs of this process's children, including zombies.

    A child disappears from the list only when this process reaps it. As long as it reaps none, the result includes
    every child that existed when the call began. An empty result therefore proves that there are no descendants.
    """
    lists = [*_TASKS.glob("*/children")]
    if not lists:  # a kernel without CONFIG_PROC_CHILDREN
        return {process for process in process_ids() if parent_of(process) == os.getpid()}
    found: set[int] = set()
    for each in lists:
        with contextlib.suppress(OSError):
            found.update(map(int, each.read_text().split()))
    return found


def process_ids() -> list[int]:
    """Return the IDs of all visible processes, usually with parents before their children. Empty without `/proc`."""
    if not Path("/proc/self").exists():
        return []
    return sorted(int(entry.name) for entry in os.scandir("/proc") if entry.name.isdecimal())


def parent_of(process: int) -> int | None:
    """Return the ID of a process's parent, or `None` if the process no longer exists."""
    return _read_state_and_parent(process)[1]


def is_zombie(process: int) -> bool:
    return _read_state_and_parent(process)[0] == b"Z"


def _read_state_and_parent(process: int) -> tuple[bytes | None, int | None]:
    try:
        state, parent, *_ = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None, None
    return state, int(parent)


def die_with_parent(parent: int) -> Callable[[], None]:
    """Return a `preexec_fn` that makes the kernel kill the child when its parent thread exits. Works only on Linux.

    `parent` is the caller's process ID. It is needed because the caller may exit before the child runs the function.
    """

    def request_parent_death_signal() -> None:
        if _libc is not None:
            _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            if os.getppid() != parent:
                os.kill(os.getpid(), signal.SIGKILL)

    return request_parent_death_signal


def adopt_orphans() -> None:
    """Make this process the parent of every descendant whose own parent exits. Works only on Linux."""
    if _libc is not None:
        _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1)
