"""The results of the benchmarks on Kubernetes: one figure for each quantity, with the values of all rounds."""

from collections.abc import Sequence
from statistics import median

import msgspec


class Figure(msgspec.Struct):
    """One row of the result."""

    what: str
    unit: str
    goal: str
    median: float
    worst: float
    values: list[float]

    def __str__(self) -> str:
        many = f" (median of {len(self.values)}, worst {self.worst:g})" if len(self.values) > 1 else ""
        goal = f"; goal: {self.goal}" if self.goal else ""
        return f"{self.what}: {self.median:g} {self.unit}{many}{goal}"


def figure(what: str, unit: str, goal: str, values: Sequence[float]) -> Figure:
    rounded = [round(value, 3) for value in values]
    return Figure(what, unit, goal, round(median(rounded), 3), max(rounded), rounded)
