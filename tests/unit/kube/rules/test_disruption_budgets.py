"""A PodDisruptionBudget must keep a quorum of the agents."""

import pytest

from raftq_k8s.config.loader import load_config
from raftq_k8s.kube.rules.disruption_budgets import DEFAULT_MAX_VOTERS, find_budget_problem

PODS = [{"app": "store", "role": "leader"}, {"app": "store", "role": "follower"}]


def budget(labels=None, **spec):
    return {"metadata": {"name": "own"}, "spec": {"selector": {"matchLabels": labels or {"app": "store"}}, **spec}}


@pytest.mark.parametrize(
    ("spec", "replicas", "max_voters", "is_enough"),
    [
        ({"maxUnavailable": 1}, 3, "", True),
        ({"maxUnavailable": 2}, 3, "", False),
        ({"maxUnavailable": "34%"}, 3, "", False),
        ({"minAvailable": "51%", "maxUnavailable": None}, 3, "", True),
        ({"minAvailable": 1}, 3, "", False),
        ({"minAvailable": 2}, 4, "", False),
        ({"maxUnavailable": 2}, 5, "", True),
        ({"maxUnavailable": 3}, 7, "", False),
        ({"maxUnavailable": 3}, 7, "7", True),
        ({"minAvailable": "${LEAST}"}, 3, "", True),
    ],
)
def test_budget_may_allow_only_the_evictions_that_the_voters_tolerate(spec, replicas, max_voters, is_enough):
    assert (find_budget_problem([budget(**spec)], PODS, replicas, max_voters) is None) == is_enough


@pytest.mark.parametrize("budgets", [[], [budget({"app": "web"})], [budget({"role": "leader"})], [{"spec": {}}]])
def test_budget_must_select_all_pods(budgets):
    assert find_budget_problem(budgets, PODS, 3)
    assert find_budget_problem(budgets, PODS, 0) is None


def test_default_number_of_voters_is_that_of_the_agent():
    assert load_config((), {"RAFTQ_NAME": "a-0"}).max_voters == DEFAULT_MAX_VOTERS
