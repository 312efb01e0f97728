"""One event loop for each process, on which synchronous code runs coroutines.

The loop runs in a daemon thread, so it does not keep the process from exiting. A forked process has lost that thread,
and starts its own loop. There is no lock that a fork could copy while it is held.
"""

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

_T = TypeVar("_T")

_loops: dict[int, asyncio.AbstractEventLoop] = {}
"""The loops by process ID. A parent's loop is kept, because closing it would unregister the parent's sockets."""


def run_in_background(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Run a coroutine with the caller's context variables, and wait for its result. Cancel it after an interruption."""
    future = asyncio.run_coroutine_threadsafe(coroutine, _own_loop())
    try:
        return future.result()
    finally:
        future.cancel()


def _own_loop() -> asyncio.AbstractEventLoop:
    if (loop := _loops.get(os.getpid())) is None:
        new = asyncio.new_event_loop()
        loop = _loops.setdefault(os.getpid(), new)
        if loop is new:
            threading.Thread(target=loop.run_forever, name="raftq-state", daemon=True).start()
        else:  # another thread was faster
            new.close()
    return loop
