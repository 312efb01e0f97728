"""Judges PodDisruptionBudgets, for `raftq sidecar`, `raftq doctor` and `raftq adopt`."""

from collections.abc import Iterable, Mapping, Sequence
from math import ceil
from typing import Any, Final

from raftq_k8s.kube.rules.label_selectors import selects

BUDGET_REMEDY: Final = "give the pods one PodDisruptionBudget with maxUnavailable: 1"
DEFAULT_MAX_VOTERS: Final = 5


def find_budget_problem(
    budgets: Iterable[Mapping[str, Any]], pods: Sequence[Mapping[str, str]], replicas: int, max_voters: str = ""
) -> str | None:
    """Return why evictions can cost the agents their quorum, in words that follow the StatefulSet's name.

    `pods` are the labels of the agents' pods, and `max_voters` is the text of that setting, if the agents have it.
    """
    voters = min(replicas, int(max_voters) if max_voters.isdecimal() else DEFAULT_MAX_VOTERS)
    tolerated = (voters - 1) // 2
    if tolerated < 1:
        return None  # no budget that lets a node be drained would help
    consequence = "so a drain of nodes can cost the agents their quorum, and stop the leader's Services"
    for budget in budgets:
        selector = (budget.get("spec") or {}).get("selector")
        if selector is not None and all(selects(selector, labels) for labels in pods):
            try:
                allowed = evictable(budget["spec"], replicas)
            except ValueError:  # such as a placeholder that a later step fills in
                return None
            if allowed <= tolerated:
                return None
            name = budget["metadata"]["name"]
            return f"has the PodDisruptionBudget {name}, which allows {allowed} evictions at once, {consequence}"
    return f"has no PodDisruptionBudget, {consequence}"


def evictable(budget: Mapping[str, Any], pods: int) -> int:
    """Return how many simultaneous evictions a PodDisruptionBudget allows. `pods` is the total number of pods."""

    def count(value: int | str) -> int:
        return ceil(int(value.rstrip("%")) * pods / 100) if isinstance(value, str) else value

    if budget.get("maxUnavailable") is not None:
        return count(budget["maxUnavailable"])
    return pods - count(1 if budget.get("minAvailable") is None else budget["minAvailable"])
