"""Tests that the simulated applications write late, and that each check of invariant 14 detects a late write."""

from copy import replace

import pytest

from simulator.faults import FAULT_KINDS, Fault, calm_plan, plan_for_seed
from simulator.invariants import Violation
from simulator.mutations import MUTATIONS, apply_mutation
from simulator.simulation import Simulation

TRANSFERS = tuple(Fault("transfer", 1000.0 * turn, node=turn % 2) for turn in range(2, 12))
PLAN = replace(calm_plan(0, duration=12_000.0), applications=True, faults=TRANSFERS)
"""Two members lead in turn, so that late writes reach both a follower and the leader of a later term."""


def test_ordinary_runs_have_applications() -> None:
    assert plan_for_seed(0, tuple(FAULT_KINDS), 1000.0).applications


def test_applications_read_in_many_terms_and_have_writes_applied_and_refused() -> None:
    simulation = Simulation(PLAN)
    assert simulation.run().violation is None
    history = simulation.cluster.term_history
    outcomes = simulation.cluster.observer.logs.outcomes
    assert len({read.term for read in history.reads}) > 5
    assert {outcomes[write.command] for write in history.writes} >= {"applied", "refused"}


@pytest.mark.parametrize("name", ["write-ignores-term", "write-checks-only-role"])
def test_each_check_detects_a_late_write(name: str) -> None:
    simulation = Simulation(PLAN)
    with apply_mutation(MUTATIONS[name]):
        simulation.run()
    with pytest.raises(Violation):
        simulation.cluster.term_history.check_no_write_after_later_read()
    with pytest.raises(Violation):
        simulation.cluster.term_history.check_receivers_led()
