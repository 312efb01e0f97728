"""What the reports of the programs of one election prove: whether two ever ran at once, what storage that checks tokens
does with their writes, and how long nobody ran."""

import math
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations, pairwise
from typing import NamedTuple

from tests.support.cluster.program_reports import Run

RESUMED_S = 1.0
"""A program that was frozen may go on for so long after it resumes. Only its token protects against it meanwhile."""
_SILENT_S = 0.3
"""A program that has reported nothing for so long does not work: it has ended, or was frozen."""


class Interval(NamedTuple):
    """On the monotonic clock."""

    begin: float
    end: float


class FencedStorage:
    """Storage that keeps the highest token, and rejects writes with a lower one."""

    def __init__(self) -> None:
        self.accepted = 0
        self.rejected: Counter[Run] = Counter()
        self.mixed: set[tuple[Run, Run]] = set()
        """Programs whose writes were accepted after those of another one with the same token."""
        self._last: Run | None = None

    def write(self, run: Run) -> None:
        if self._last and run.term < self._last.term:
            self.rejected[run] += 1
            return
        if self._last and run != self._last and run.term == self._last.term:
            self.mixed.add((self._last, run))
        self._last = run
        self.accepted += 1


class ProgramHistory:
    """Reports of the programs of one election. One thread adds them, and others may read."""

    def __init__(self) -> None:
        self.runs: dict[Run, float] = {}
        """The last moment of each program."""
        self.storage = FencedStorage()
        self._latest: Run | None = None
        self._last = 0.0
        self._pauses: list[Interval] = []
        """When nobody worked, with the short ones between two programs."""
        self._frozen: list[tuple[str, list[float]]] = []
        """Pods with the first and last moment of their freezes."""

    def add(self, run: Run, moment: float) -> None:
        resumed = moment if run in self.runs else run.started
        if self._last and (run not in self.runs or resumed - self._last > _SILENT_S):
            self._pauses.append(Interval(self._last, resumed))
        self.runs[run] = moment
        self._latest, self._last = run, max(self._last, moment)
        self.storage.write(run)

    @contextmanager
    def frozen(self, pod: str) -> Iterator[None]:
        """All processes of the pod are frozen at some time in this context."""
        moments = [time.monotonic(), math.inf]
        self._frozen.append((pod, moments))
        try:
            yield
        finally:
            moments[1] = time.monotonic()

    def working(self) -> Run | None:
        """The program that works now."""
        return self._latest if time.monotonic() - self._last < _SILENT_S else None

    def pause_since(self, moment: float) -> float:
        """Seconds of the longest pause that ended later. What was before does not count."""
        pauses = [*self._pauses, Interval(self._last, time.monotonic())]
        return max(pause.end - max(pause.begin, moment) for pause in pauses if pause.end >= moment)

    def last_pause_ended(self) -> float:
        return self._pauses[-1].end if self._pauses else 0.0

    def problems(self) -> dict[tuple[str, Run, Run], str]:
        """Each broken promise once, with what happened."""
        found = {}
        ordered = sorted(self.runs.copy().items(), key=lambda item: item[0].started)
        for (first, first_last), (second, second_last) in combinations(ordered, 2):
            together = Interval(second.started, min(first_last, second_last))
            if together.end >= together.begin and not self._is_excused(together, first, second):
                text = f"two programs at once for at least {together.end - together.begin:.3f} s"
                found["at once", first, second] = f"{text}: {first}, {second}"
            if second.term == first.term:
                found["token", first, second] = f"two programs with one token: {first}, {second}"
        for (first, _), (second, second_last) in pairwise(ordered):
            if second.term < first.term and not self._is_excused(Interval(second.started, second_last), second):
                found["token", first, second] = f"a later program with a lower token: {first}, {second}"
        for first, second in self.storage.mixed.copy():
            found["write", first, second] = f"writes of both are accepted: {first}, {second}"
        return found

    def _is_excused(self, interval: Interval, *runs: Run) -> bool:
        """Whether one of these programs was frozen, or had just resumed, during all of the interval."""
        pods = {run.pod for run in runs}
        return any(
            pod in pods and begin <= interval.begin and interval.end <= end + RESUMED_S
            for pod, (begin, end) in self._frozen
        )
