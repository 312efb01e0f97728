"""Measures how late the event loop runs timers, and warns of stalls.

Heartbeats, votes and responses all wait for the event loop, and a leader whose loop stalls for an election timeout is
replaced. As an early warning, a delay of more than 25% of the minimum election timeout is counted as a stall. Stalls
are logged at most once every 10 seconds.

To avoid waking an idle process too often, the monitor's timer fires only twice per minimum election timeout. It can
therefore miss a stall that is shorter than 75% of that timeout. The thread's CPU time suggests whether the agent
itself kept the loop busy, or whether the process was frozen, throttled or starved of CPU.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from raftq_k8s.node.histograms import Histogram
from raftq_k8s.raft.types import Milliseconds
from raftq_k8s.util import log_markers

_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
_LOG_INTERVAL_S = 10.0

log = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class LoopMonitor:
    minimum_election_timeout: Milliseconds
    clock: Callable[[], float] = time.monotonic
    cpu_clock: Callable[[], float] = time.thread_time
    """Returns the CPU time of the event loop's thread. Both clocks return seconds."""
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep

    def __post_init__(self) -> None:
        self._limit_s = self.minimum_election_timeout / 4 / 1000.0
        self._next_log = 0.0
        self._not_logged = 0
        self.lag = Histogram(_BUCKETS_S)
        self.stalls = 0
        self._stalled_at: float | None = None

    @property
    def stalled_s_ago(self) -> float | None:
        """Seconds since the latest stall ended, or `None` if there has been none."""
        return None if self._stalled_at is None else round(self.clock() - self._stalled_at, 1)

    async def run(self) -> None:
        while True:
            due, cpu_s = self.clock() + 2 * self._limit_s, self.cpu_clock()
            await self.sleep(2 * self._limit_s)
            now = self.clock()
            self._observe(max(0.0, now - due), self.cpu_clock() - cpu_s, now)

    def _observe(self, lag_s: float, cpu_s: float, now: float) -> None:
        self.lag.observe(lag_s)
        if lag_s <= self._limit_s:
            return
        self.stalls += 1
        self._stalled_at = now
        if now < self._next_log:
            self._not_logged += 1
            return
        cause = (
            "the agent was probably busy with a long computation or a high load"
            if cpu_s > lag_s / 2
            else "the process was probably frozen, throttled or starved of CPU"
        )
        more = f"; other stalls since the previous warning: {self._not_logged}" if self._not_logged else ""
        log.warning(
            "%s for %.0f ms (%.0f ms CPU time): %s%s", log_markers.LOOP_STALLED, lag_s * 1000, cpu_s * 1000, cause, more
        )
        self._next_log = now + _LOG_INTERVAL_S
        self._not_logged = 0
