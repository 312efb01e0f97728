"""Reaps orphans, which are processes whose parent has exited.

The kernel makes orphans children of PID 1, which is the agent when it runs in a container. Hooks and `kubectl exec` can
leave orphans behind. Without reaping, each call of such a hook would add a zombie to the process table.
"""

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Final

from raftq_k8s.util.processes import children

_INTERVAL_S: Final = 1.0


async def reap_orphans() -> None:
    """Reap zombie child processes once a second, until cancelled.

    A child is reaped only if it was already a zombie a second earlier. This gives the event loop time to collect the
    exit codes of the processes that it started.
    """
    ended: set[int] = set()
    while True:
        earlier, ended = ended, set(filter(_has_ended, children()))
        _reap(earlier & ended)
        await asyncio.sleep(_INTERVAL_S)


def _reap(children: set[int]) -> None:
    for child in children:
        with contextlib.suppress(ChildProcessError):
            os.waitpid(child, os.WNOHANG)


def _has_ended(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return False
