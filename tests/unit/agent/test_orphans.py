"""Tests of reaping in a process that adopts orphans, as PID 1 of a container does."""

import sys

import pytest

from tests.support import processes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")

ADOPTER = """
import asyncio, ctypes, sys
from pathlib import Path
import uvloop
from raftq_k8s.agent.orphans import reap_orphans
from raftq_k8s.util import processes

PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1) == 0

processes._TASKS = Path(sys.argv[1])

def children():
    return {child for thread in Path("/proc/self/task").glob("*/children") for child in thread.read_text().split()}

async def main():
    reaper = asyncio.create_task(reap_orphans())
    hook = await asyncio.create_subprocess_exec("sh", "-c", "sleep 0.1 & exit 3")
    assert await hook.wait() == 3
    async with asyncio.timeout(30):
        while children():
            await asyncio.sleep(0.02)

uvloop.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("tasks", ["/proc/self/task", "/nowhere"])
def test_orphans_are_reaped(tasks: str) -> None:
    """Orphans are reaped even on kernels that provide no list of children."""
    processes.run([sys.executable, "-c", ADOPTER, tasks], check=True)
