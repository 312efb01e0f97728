"""Measures for how long no Ready pod has the leader label, so that Services that select the label have no endpoint.

Every agent watches all pods, so the time does not depend on which pod leads, and a handover between unready pods does
not restart it. This module reads no clock.
"""

import math
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftq_k8s.models.outage import Outage

MAX_PERIODS: Final = 50
MIN_PERIOD_S: Final = 1.0
"""No pod has the label for a moment whenever it moves. The bridge covers that gap, so `history` leaves it out."""


class OutageHistory(NamedTuple):
    """The outages that one agent remembers. All times are seconds before now."""

    observed_s: float
    """When the agent first read the pods. It knows nothing of earlier outages."""
    periods: Sequence[tuple[float, float]]
    """When each of the latest outages began and ended, oldest first."""


class OutageTimer:
    def __init__(self) -> None:
        self._observed_since = math.inf
        self._had_endpoint = False
        self._since: float | None = None
        self._at_least = True
        self._ended: deque[tuple[float, float]] = deque(maxlen=MAX_PERIODS)

    def observe(self, endpoints: Sequence[str] | None, now: float) -> None:
        """Record the Ready pods with the leader label, or `None` if they are unknown. `now` is in seconds."""
        if endpoints is not None:
            self._observed_since = min(self._observed_since, now)
        if endpoints is None or endpoints:
            self._ended.extend(self._ongoing(now))
            self._since = None
        elif self._since is None:
            self._since, self._at_least = now, not self._had_endpoint
        self._had_endpoint = bool(endpoints)

    def current(self, now: float) -> Outage | None:
        """Return the outage that is going on, or `None` if there is none or the pods are unknown."""
        return None if self._since is None else Outage(round(now - self._since, 3), self._at_least)

    def history(self, now: float) -> OutageHistory:
        periods = [(now - start, now - end) for start, end in (*self._ended, *self._ongoing(now))]
        return OutageHistory(max(0.0, now - self._observed_since), periods)

    def _ongoing(self, now: float) -> list[tuple[float, float]]:
        return [] if self._since is None or now - self._since < MIN_PERIOD_S else [(self._since, now)]
