"""Measures for how long no Ready pod has the leader label, which empties most Services that select the label.

Every agent watches all pods, so the time does not depend on which pod leads, and a handover between unready pods does
not restart it. This module reads no clock.
"""

import math
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftq_k8s.status.routing import Outage

MAX_PERIODS: Final = 50
MIN_PERIOD_S: Final = 1.0
"""No pod has the label for a moment whenever it moves. The bridge covers that gap, so `history` leaves it out."""


class OutageHistory(NamedTuple):
    """The outages that one agent remembers. All times are seconds before now."""

    observed_s: float
    """When the agent first read the pods. It knows nothing of earlier outages."""
    periods: Sequence[tuple[float, float]]
    """When each of the latest outages began and ended, oldest first."""
    unknown: Sequence[tuple[float, float]] = ()
    """The latest periods since then in which the agent could not read the pods, in the same form."""


class _Periods:
    """The latest periods in which a condition has held."""

    def __init__(self) -> None:
        self.since: float | None = None
        self._ended: deque[tuple[float, float]] = deque(maxlen=MAX_PERIODS)

    def observe(self, now: float, *, holds: bool) -> None:
        if not holds:
            self._ended.extend(self._ongoing(now))
            self.since = None
        elif self.since is None:
            self.since = now

    def before(self, now: float) -> list[tuple[float, float]]:
        return [(now - start, now - end) for start, end in (*self._ended, *self._ongoing(now))]

    def _ongoing(self, now: float) -> list[tuple[float, float]]:
        return [] if self.since is None or now - self.since < MIN_PERIOD_S else [(self.since, now)]


class OutageTimer:
    def __init__(self) -> None:
        self._observed_since = math.inf
        self._had_endpoint = False
        self._at_least = True
        self._outages = _Periods()
        self._unknown = _Periods()

    def observe(self, endpoints: Sequence[str] | None, now: float) -> None:
        """Record the Ready pods with the leader label, or `None` if they are unknown. `now` is in seconds."""
        if endpoints is not None:
            self._observed_since = min(self._observed_since, now)
        if self._outages.since is None:
            self._at_least = not self._had_endpoint
        self._outages.observe(now, holds=endpoints is not None and not endpoints)
        self._unknown.observe(now, holds=endpoints is None and self._observed_since <= now)
        self._had_endpoint = bool(endpoints)

    def current(self, now: float) -> Outage | None:
        """Return the outage that is going on, or `None` if there is none or the pods are unknown."""
        since = self._outages.since
        return None if since is None else Outage(round(now - since, 3), self._at_least)

    def history(self, now: float) -> OutageHistory:
        observed_s = max(0.0, now - self._observed_since)
        return OutageHistory(observed_s, self._outages.before(now), self._unknown.before(now))
