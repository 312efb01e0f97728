"""Counts the starts and failures of singletons for the metrics. No election depends on these counts.

A singleton that crashes in every pod has neither a holder nor a candidate while Kubernetes delays the restarts. Only
its failed exit distinguishes it from a singleton that was removed on purpose.
"""

from collections import Counter
from typing import Final

from raftq_k8s.raft.types import Instant, Milliseconds
from raftq_k8s.state.elections import MAX_ELECTIONS

RESTART_WITHIN: Final[Milliseconds] = 360_000.0
"""Milliseconds for which a failed singleton is expected to return. The kubelet delays a restart by up to 5 minutes."""


class RunCounts:
    def __init__(self) -> None:
        self.starts: Counter[str] = Counter()
        """Number of starts that this member has allowed, by election."""
        self.failures: Counter[str] = Counter()
        """Number of failed exits that this member has recorded, by election."""
        self._failed_at: dict[str, Instant] = {}
        """Time of each election's last exit, if that was a failure. The oldest comes first."""

    def record_exit(self, name: str, now: Instant, *, failed: bool) -> None:
        self._failed_at.pop(name, None)
        if failed:
            self.failures[name] += 1
            self._failed_at[name] = now
            if len(self._failed_at) > MAX_ELECTIONS:  # clients choose the names
                self._discard(next(iter(self._failed_at)))

    def has_failed_recently(self, name: str, now: Instant) -> bool:
        return name in self._failed_at and now < self._failed_at[name] + RESTART_WITHIN

    def forget(self, name: str, now: Instant) -> None:
        """Discard the counts of an unused election, unless its singleton is expected to return."""
        if not self.has_failed_recently(name, now):
            self._discard(name)

    def _discard(self, name: str) -> None:
        for values in (self.starts, self.failures, self._failed_at):
            values.pop(name, None)
