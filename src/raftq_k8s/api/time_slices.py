"""Limits the time that HTTP requests take in one iteration of the event loop, however many are ready to run.

Left alone, the loop runs every ready task before it serves a timer or a socket. Hundreds of requests that arrive
together, or whose reads one heartbeat has confirmed, would then delay Raft for longer than an election timeout.

A *step* is what a coroutine does from one `await` that suspends it to the next. A step runs at once while the slice of
the current iteration has time left. Otherwise it waits for a later slice, in the order of arrival. Nothing can
interrupt a step, so a handler must still divide long work with `asyncio.sleep(0)`.

A heartbeat and its acknowledgement pass through several tasks, and each needs an iteration. The loop therefore gets a
few iterations between two slices. Otherwise, a round trip would last as long as about ten slices.
"""

import asyncio
import types
from collections import OrderedDict
from collections.abc import Awaitable, Generator
from itertools import islice
from time import perf_counter
from typing import Any, Final

SLICE_S: Final = 0.005
"""Seconds after the first step of an iteration within which further steps may begin."""
_WOKEN_PER_SLICE: Final = 64
"""Number of waiting steps that are woken for each slice. Those that come too late keep their place."""
_RESTING_ITERATIONS: Final = 8
"""Iterations without steps after a slice that was used up. They end early once other work has taken `SLICE_S`."""


class TimeSlices:
    def __init__(self) -> None:
        self._ends_at: float | None = None
        """End of the current slice, or `None` before its first step."""
        self._waiting: OrderedDict[asyncio.Event, None] = OrderedDict()
        self._is_renewal_due = False

    async def wait(self) -> None:
        """Return when the caller may take a step."""
        if self._waiting or not self._has_time():
            await self._wait_in_line()

    @types.coroutine
    def run[T](self, work: Awaitable[T]) -> Generator[Any, None, T]:
        """Await `work`, and wait for a slice before each of its steps."""
        steps = work.__await__()
        error: BaseException | None = None
        try:
            while True:
                if self._waiting or not self._has_time():
                    try:
                        yield from self._wait_in_line().__await__()
                    except asyncio.CancelledError as cancelled:
                        error = cancelled
                try:
                    awaited = steps.send(None) if error is None else steps.throw(error)
                except StopIteration as finished:
                    result: T = finished.value
                    return result
                error = None
                try:
                    yield awaited
                except (Exception, asyncio.CancelledError) as raised:  # the awaited future failed, or the task ends
                    error = raised
        finally:
            error = None  # its traceback refers to this frame, and the cycle would keep the handler's data
            steps.close()

    async def _wait_in_line(self) -> None:
        woken = asyncio.Event()
        self._waiting[woken] = None
        try:
            await woken.wait()
            while not self._has_time():
                woken.clear()
                await woken.wait()
        finally:
            del self._waiting[woken]

    def _has_time(self) -> bool:
        """Return whether a step may begin now. The first call of an iteration starts the slice."""
        if self._ends_at is not None:
            return perf_counter() < self._ends_at
        self._ends_at = perf_counter() + SLICE_S
        self._renew_soon()
        return True

    def _renew_soon(self) -> None:
        if not self._is_renewal_due:
            self._is_renewal_due = True
            asyncio.get_running_loop().call_soon(self._end_slice)

    def _end_slice(self) -> None:
        now = perf_counter()
        is_used_up = self._ends_at is not None and now >= self._ends_at
        self._renew(_RESTING_ITERATIONS if is_used_up and self._waiting else 0, now + SLICE_S)

    def _renew(self, after_iterations: int, latest_at: float) -> None:
        if after_iterations and perf_counter() < latest_at:
            asyncio.get_running_loop().call_soon(self._renew, after_iterations - 1, latest_at)
            return
        self._ends_at = None
        self._is_renewal_due = False
        if self._waiting:
            for woken in islice(self._waiting, _WOKEN_PER_SLICE):
                woken.set()
            self._renew_soon()
