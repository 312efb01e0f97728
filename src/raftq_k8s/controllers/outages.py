"""Measures for how long no Ready pod has the leader label, so that Services that select the label have no endpoint.

Every agent watches all pods, so the time does not depend on which pod leads, and a handover between unready pods does
not restart it. This module reads no clock.
"""

from collections.abc import Sequence

from raftq_k8s.models.outage import Outage


class OutageTimer:
    def __init__(self) -> None:
        self._had_endpoint = False
        self._since: float | None = None
        self._at_least = True

    def observe(self, endpoints: Sequence[str] | None, now: float) -> None:
        """Record the Ready pods with the leader label, or `None` if they are unknown. `now` is in seconds."""
        if endpoints is None or endpoints:
            self._since = None
        elif self._since is None:
            self._since, self._at_least = now, not self._had_endpoint
        self._had_endpoint = bool(endpoints)

    def current(self, now: float) -> Outage | None:
        """Return the outage that is going on, or `None` if there is none or the pods are unknown."""
        return None if self._since is None else Outage(round(now - self._since, 3), self._at_least)
