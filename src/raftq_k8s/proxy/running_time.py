"""Measures time without the periods in which the proxy did not run. This module reads no clock.

While the proxy is frozen or starved of CPU time, it cannot hear the agents, so their silence proves nothing.
"""

TICK_S = 0.25
"""The owner must read the time at least this often."""
MAX_STEP_S = 2 * TICK_S


class RunningTime:
    def __init__(self, now: float) -> None:
        self._last = now
        self._elapsed_s = 0.0

    def read(self, now: float) -> float:
        """Return the seconds since the start. A longer gap between two calls counts as `MAX_STEP_S`."""
        self._elapsed_s += min(now - self._last, MAX_STEP_S)
        self._last = now
        return self._elapsed_s
