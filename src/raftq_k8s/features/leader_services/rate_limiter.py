"""Limits the combined rate at which the controllers of all leader Services reconcile.

The controllers share a process with Raft. A thousand simultaneous reconciliations would delay the heartbeats for so
long that another member would be elected.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Final

_ROUNDS_PER_S: Final = 1000
"""Maximum average number of periodic reconciliations per second, summed over all leader Services.

At this rate, probing uses 25% of a CPU core.
"""
_PAUSE_S: Final = 0.002
"""Minimum seconds between two reconciliations that are triggered by changes. All leader Services share this limit.

These take several times as long as a periodic probe.
"""


class RateLimiter:
    def __init__(self, controllers: Callable[[], int]) -> None:
        """Create the rate limiter. `controllers` returns the current number of controllers."""
        self._controllers = controllers
        self._lock = asyncio.Lock()

    async def acquire(self) -> None:
        async with self._lock:
            await asyncio.sleep(_PAUSE_S)

    def min_probe_delay_s(self) -> float:
        """Return the minimum seconds between one leader Service's periodic probes.

        With many controllers, pods are probed less often than `decision.py` specifies. The delay is randomized,
        because otherwise all controllers would stay synchronized after a pause of the process.
        """
        return self._controllers() / _ROUNDS_PER_S * random.uniform(0.75, 1.25)
