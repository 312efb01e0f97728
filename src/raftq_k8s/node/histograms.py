"""Histograms of write, commit and failover durations, for the Prometheus metrics.

Recording a duration costs one binary search and two additions, so it is cheap enough to do for every write.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence

_WRITE_BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
_ELECTION_BUCKETS_S = (0.025, 0.05, 0.1, 0.2, 0.3, 0.5, 0.75, 1.0, 2.0, 4.0, 8.0, 30.0, 120.0)


class Histogram:
    """A histogram of durations in seconds.

    `bounds` are the upper bounds of the buckets in ascending order. A final, unbounded bucket is added.
    """

    __slots__ = ("_bounds", "_counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = tuple(bounds)
        self._counts = [0] * (len(bounds) + 1)
        self.total = 0.0
        """Sum of all observed durations, in seconds."""

    def observe(self, seconds: float) -> None:
        self._counts[bisect_left(self._bounds, seconds)] += 1
        self.total += seconds

    @property
    def count(self) -> int:
        return sum(self._counts)

    def cumulative(self) -> Iterator[tuple[float, int]]:
        """Yield each upper bound with the number of durations that do not exceed it. The last bound is infinity."""
        count = 0
        for bound, more in zip((*self._bounds, float("inf")), self._counts, strict=True):
            count += more
            yield bound, count


class NodeHistograms:
    def __init__(self) -> None:
        self.persist = Histogram(_WRITE_BUCKETS_S)
        """Durations of writes to the volume. Each includes the time until the event loop has received the result."""
        self.commit = Histogram(_WRITE_BUCKETS_S)
        """Durations of the `Raftq.submit` calls on this node. Calls that raise an exception are not counted."""
        self.election = Histogram(_ELECTION_BUCKETS_S)
        """Durations of failovers, from the last contact with the previous leader until the new leader is known."""
