"""Random numbers and virtual time: everything in a simulation follows from its seed."""

from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import Any

from raftq_k8s.raft import config
from raftq_k8s.raft.types import Instant, Milliseconds

_SEED_FACTOR = 0xD1342543DE82EF95
_STREAM_FACTOR = 0xA0761D6478BD642F


class SimulationRng(config.SplitMix64):
    """Random number generator of one stream of a seed.

    Streams of a seed are independent: drawing from one does not change the numbers of the others.
    """

    __slots__ = ()

    def __init__(self, seed: int, stream: int = 0) -> None:
        super().__init__((seed * _SEED_FACTOR) ^ (stream * _STREAM_FACTOR))
        self.uniform(0.0, 1.0)

    def chance(self, probability: float) -> bool:
        return self.uniform(0.0, 1.0) < probability

    def integer_below(self, bound: int) -> int:
        return int(self.uniform(0.0, bound))

    def choice[T](self, options: Sequence[T]) -> T:
        return options[self.integer_below(len(options))]

    def sample[T](self, options: Sequence[T], count: int) -> list[T]:
        left = list(options)
        return [left.pop(self.integer_below(len(left))) for _ in range(count)]


class EventRecorder:
    """Events in the order of their virtual time. Events of the same instant run in the order in which they were
    scheduled."""

    __slots__ = ("_heap", "_scheduled", "now", "steps")

    def __init__(self) -> None:
        self.now: Instant = 0.0
        self.steps = 0
        """Events that have run."""
        self._scheduled = 0
        self._heap: list[tuple[Instant, int, Callable[..., None], tuple[Any, ...]]] = []

    def at(self, instant: Instant, action: Callable[..., None], *arguments: Any) -> None:
        self._scheduled += 1
        heappush(self._heap, (instant, self._scheduled, action, arguments))

    def after(self, delay: Milliseconds, action: Callable[..., None], *arguments: Any) -> None:
        self._scheduled += 1
        heappush(self._heap, (self.now + delay, self._scheduled, action, arguments))

    def run_until(self, end: Instant, condition: Callable[[], bool] | None = None) -> bool:
        """Run all events that are due by `end`, or until `condition` holds. Returns whether it did."""
        heap = self._heap
        while heap and heap[0][0] <= end:
            self.now, _, action, arguments = heappop(heap)
            self.steps += 1
            action(*arguments)
            if condition is not None and condition():
                return True
        self.now = max(self.now, end)
        return False
