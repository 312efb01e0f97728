"""A limit on the request rate of each client or namespace. This module does no I/O."""

from typing import Final

from raftq_k8s.raft.types import Instant, Milliseconds

BURST: Final[Milliseconds] = 5000.0
"""A sender that has been idle may send the requests of this many milliseconds at once.

All candidates send a request at the same moment after a change of the Raft leader, and must not be refused for that.
"""
_ROUNDING: Final[Milliseconds] = 1e-4
_PRUNE_FROM: Final = 1024


class RateLimit:
    """Limits the rate of each sender's requests, with the generic cell rate algorithm (a form of token bucket)."""

    def __init__(self, per_s: float) -> None:
        """Allow each sender `per_s` requests per second. The value 0 allows any number."""
        self.per_s = per_s
        self._paid_until: dict[str, Instant] = {}
        """For each sender, the time at which its admitted requests would all have been sent at the allowed rate."""
        self._prune_at = _PRUNE_FROM

    def admits(self, sender: str, now: Instant) -> bool:
        """Return whether `sender` may send a request now, and count the request if so."""
        if not self.per_s:
            return True
        paid_until = max(self._paid_until.get(sender, now), now) + 1000 / self.per_s
        if paid_until > now + BURST + _ROUNDING:
            return False
        self._paid_until[sender] = paid_until
        if len(self._paid_until) > self._prune_at:
            self._paid_until = {each: until for each, until in self._paid_until.items() if until > now}
            self._prune_at = max(_PRUNE_FROM, 2 * len(self._paid_until))
        return True
