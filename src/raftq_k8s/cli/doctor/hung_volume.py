"""Finds out whether the agent's volume hangs, before `raftq doctor` itself touches it.

A child process goes first. A thread would not do: no signal ends a call that waits for a frozen file system, so the
command could not exit, and `kubectl exec` would never return.
"""

import asyncio
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from raftq_k8s.status.node import DISK_STALLED_S

_READ = "import os, sys; os.path.isfile(sys.argv[1]) and open(sys.argv[1], 'rb').read(1)"  # leaves a pipe unread
_WRITE = """
import os, sys, tempfile
with tempfile.TemporaryFile(dir=sys.argv[1], buffering=0) as file:
    file.write(b"0")
    os.fsync(file.fileno())
os.statvfs(sys.argv[1])
"""


async def does_reading_hang(file: Path | None) -> bool:
    return file is not None and await asyncio.to_thread(_hangs, _READ, file)


async def does_writing_hang(folder: Path) -> bool:
    return await asyncio.to_thread(_hangs, _WRITE, folder)


def _hangs(program: str, path: Path) -> bool:
    """Return whether the program still runs after `DISK_STALLED_S`. Later checks report any error that ends it."""
    command = [sys.executable, "-I", "-S", "-c", program, str(path)]
    try:
        child = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
    except OSError:
        return False
    with suppress(subprocess.TimeoutExpired):
        child.wait(DISK_STALLED_S)
        return False
    child.kill()
    with suppress(subprocess.TimeoutExpired):
        child.wait(1.0)
    return True
