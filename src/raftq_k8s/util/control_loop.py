"""Helpers that the controllers share: waking up, backing off after failures, and suppressing repeated log messages.

A controller compares the current state with the desired state, acts, and then waits until something may have changed.
It acts on the state that it finds, not on the events that woke it, so a lost event or a crash only causes a delay.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

_RESTART_DELAY_S = 1.0

_log = logging.getLogger(__name__)


def backoff(failures: int, first: float, maximum: float) -> float:
    """Return the retry delay, which is `first` after one failure and doubles with each further one up to `maximum`."""
    return min(maximum, first * 2.0 ** min(failures - 1, 16))


class ControlLoop:
    """Helps one controller to sleep until it is woken, back off after failures, and avoid repeated log messages."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self.is_queued = False
        self._waiter: asyncio.Future[None] | None = None
        self._failures = 0
        self._problems: dict[str, str] = {}

    def enqueue(self) -> None:
        """Wake the controller from `wait`. If it is not in `wait` now, its next call to `wait` returns immediately."""
        self.is_queued = True
        self._end_wait()

    def dequeue(self) -> None:
        """Discard earlier calls to `enqueue`. Call this before each reconciliation reads any state."""
        self.is_queued = False

    async def wait(self, seconds: float | None) -> bool:
        """Sleep until `enqueue` is called or `seconds` have passed. Return whether `enqueue` was called.

        If `seconds` is `None`, there is no timeout.
        """
        if not self.is_queued:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            # Cheaper than a timeout that cancels this task: there may be thousands of calls per second.
            timer = None if seconds is None else loop.call_later(seconds, self._end_wait)
            try:
                await self._waiter
            finally:
                if timer is not None:
                    timer.cancel()
        return self.is_queued

    def _end_wait(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def retry_delay(self, first_s: float, maximum_s: float) -> float:
        """Count a failure, and return the seconds to wait: the `backoff`, reduced by a random amount of up to 25%."""
        self._failures += 1
        return backoff(self._failures, first_s, maximum_s) * random.uniform(0.75, 1.0)

    def succeeded(self) -> None:
        """Reset the back-off, so that the next failure gets the shortest delay."""
        self._failures = 0

    def report(self, problem: str, detail: object = None, *, source: str = "") -> None:
        """Log `problem` and `detail` as a warning. If `problem` was logged last and is still unresolved, do nothing.

        Repetitions are tracked separately for each value of `source`.
        """
        if self._problems.get(source) != problem:
            self._problems[source] = problem
            self._log.warning("%s%s", problem, "" if detail is None else f": {detail}")

    def resolved(self, message: str | None = None, *, source: str = "") -> None:
        """Mark the problem that was last reported for `source` as resolved. If there was one, log `message`."""
        if self._problems.pop(source, None) is not None and message is not None:
            self._log.info("%s", message)


def loop_time() -> float:
    """Return the time on the event loop's clock, in seconds."""
    return asyncio.get_running_loop().time()


async def all_completed(calls: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run the calls concurrently, and wait for all of them. If any failed, raise the first error in list order.

    A failure does not cancel the other calls, because a cancelled write has an unknown outcome.
    """
    calls = [*calls]
    if len(calls) == 1:  # avoid the cost of creating a task
        await calls[0]
        return
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if result is not None:
            raise result


async def run_with_restarts(name: str, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a controller until cancelled. If `run` returns or raises an exception, call it again after one second."""
    while True:
        try:
            await run()
        except Exception:
            _log.exception("unexpected error in the controller '%s'; restarting that controller", name)
        await asyncio.sleep(_RESTART_DELAY_S)
