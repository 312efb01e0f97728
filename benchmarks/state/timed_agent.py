"""Runs `raftq` with a finer monitor of the event loop: `python -m benchmarks.state.timed_agent FILE agent …`.

Each stall is appended to `FILE`, in milliseconds of processor time. Elapsed time would also count the other agents,
which share the machine's cores.
"""

import asyncio
import sys
import time
from pathlib import Path

from raftq_k8s.agent.loop_monitor import LoopMonitor
from raftq_k8s.cli.main import main

_TICK_S = 0.002


async def _record_stalls(path: Path) -> None:
    loop = asyncio.get_running_loop()

    def tick(previous: float) -> None:  # a task would wake one turn of the loop later, and add two stalls up
        now = time.thread_time()
        if now - previous > _TICK_S:
            with path.open("a") as file:
                print(round((now - previous) * 1000), file=file)
        loop.call_later(_TICK_S, tick, now)

    tick(time.thread_time())
    await loop.create_future()


if __name__ == "__main__":
    _path = Path(sys.argv.pop(1))
    _path.touch()
    LoopMonitor.run = lambda self: _record_stalls(_path)  # type: ignore[method-assign]
    main()
