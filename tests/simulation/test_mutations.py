"""Tests that the simulator detects deliberate bugs, and reduces the fault plan that exposes a bug.

For each invariant, these tests use at least one mutation that is exposed within a few seeds. `python -m simulator
--mutations` checks all mutations.
"""

import pytest

from simulator import workload
from simulator.faults import swarm_plan
from simulator.invariants import Invariant
from simulator.mutations import MUTATIONS, apply_mutation
from simulator.mutations.registry import places
from simulator.runner import run_mutation, shrink_plan
from simulator.simulation import simulate

MAX_SEEDS = 10
QUICK = (
    "half-is-enough",
    "rewrite-own-tail",
    "forget-the-term",
    "count-old-terms",
    "apply-twice",
    "persist-after-sending",
    "answer-when-proposed",
    "learner-votes",
    "forwarded-twice",
    "reply-not-kept",
    "refusal-period-ignored",
    "never-campaign",
    "quorum-counted-too-long",
    "next-program-does-not-wait",
    "write-ignores-term",
    "ineligible-reports-leadership",
    "one-member-diverges",
)
"""At least one mutation for each invariant."""

FIRST_SEED = 17
"""First seed known to expose `two-votes-a-term`. After a change to the protocol, a later seed may be needed."""


@pytest.mark.parametrize("name", QUICK)
@pytest.mark.slow
def test_mutation_is_caught(name: str) -> None:
    assert run_mutation(name, max_seeds=MAX_SEEDS).caught_by is not None


@pytest.mark.parametrize(
    "name",
    [
        "ineligible-blocks-election",
        "no-offer-to-lead",
        "eligibility-ignored",
        "period-lowered-too-early",
        "period-never-lowered",
        "one-member-diverges",
        "checksum-not-restored",
    ],
)
def test_plan_violates_the_targeted_invariant_only_with_the_mutation(name: str) -> None:
    mutation = MUTATIONS[name]
    result = run_mutation(name, max_seeds=MAX_SEEDS)
    assert result.caught_by is mutation.target
    assert simulate(mutation.plan(result.seed)).violation is None


def test_abandoned_search_fails_a_simulation_but_proves_no_violation(monkeypatch) -> None:
    monkeypatch.setattr(workload, "is_explained_by_log_order", lambda operations: False)
    monkeypatch.setattr(workload, "is_linearizable", lambda operations: None)
    assert simulate(swarm_plan(0, duration=1_000.0)).violation.invariant is Invariant.NO_EXCEPTION


def test_every_invariant_has_two_mutations_and_one_is_tested_here() -> None:
    targets = [mutation.target for mutation in MUTATIONS.values()]
    invariants = set(Invariant) - {Invariant.NO_EXCEPTION}
    assert {target for target in targets if targets.count(target) >= 2} == invariants
    assert {MUTATIONS[name].target for name in QUICK} == invariants


@pytest.mark.parametrize("name", MUTATIONS)
def test_mutation_replaces_something_and_ends_with_its_context(name: str) -> None:
    mutation = MUTATIONS[name]
    where = [place for original, _ in mutation.replacements for place in places(original)]
    before = [getattr(owner, attribute) for owner, attribute in where]
    assert len(where) >= len(mutation.replacements)
    assert mutation.plan(seed=0).faults
    with apply_mutation(mutation):
        assert all(getattr(owner, name) is not old for (owner, name), old in zip(where, before, strict=True))
    assert [getattr(owner, attribute) for owner, attribute in where] == before


def test_plan_of_a_violation_is_shrunk() -> None:
    with apply_mutation(MUTATIONS["two-votes-a-term"]):
        plan, found = next(
            (plan, found)
            for plan in (swarm_plan(seed, duration=8_000.0) for seed in range(FIRST_SEED, FIRST_SEED + 60))
            if (found := simulate(plan).violation) is not None and len(plan.faults) > 12
        )
        smaller, smallest = shrink_plan(plan, found)
        assert smallest.invariant == found.invariant
        assert len(smaller.faults) < len(plan.faults) / 2
        assert simulate(smaller).violation == smallest
    assert simulate(smaller).violation is None
