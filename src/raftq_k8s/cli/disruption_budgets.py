"""Judges PodDisruptionBudgets."""

from collections.abc import Mapping
from math import ceil
from typing import Any


def evictable(budget: Mapping[str, Any], pods: int) -> int:
    """Return how many simultaneous evictions a PodDisruptionBudget allows. `pods` is the total number of pods."""

    def count(value: int | str) -> int:
        return ceil(int(value.rstrip("%")) * pods / 100) if isinstance(value, str) else value

    if budget.get("maxUnavailable") is not None:
        return count(budget["maxUnavailable"])
    return pods - count(budget.get("minAvailable", 1))
