"""Tests the fault `redeliver`, and the plans with many elections that use it."""

from collections import Counter
from copy import replace

import pytest

from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from simulator.faults import (
    FAULT_KINDS,
    MANY_ELECTIONS_KINDS,
    Fault,
    FaultPlan,
    calm_plan,
    plan_for_seed,
    with_many_elections,
)
from simulator.machine import SimulatedMachine
from simulator.mutations import MUTATIONS, apply_mutation
from simulator.runner import run_mutation
from simulator.simulation import simulate


def with_faults(plan: FaultPlan, *faults: Fault) -> FaultPlan:
    return replace(plan, faults=faults)


def without_redelivery(plan: FaultPlan) -> FaultPlan:
    return with_faults(plan, *(fault for fault in plan.faults if fault.kind != "redeliver"))


@pytest.mark.parametrize("name", ["old-vote-counts", "old-request-gets-vote", "old-acknowledgement-counts"])
def test_plan_violates_an_invariant_only_if_the_check_of_the_term_is_missing(name: str) -> None:
    result = run_mutation(name, max_seeds=10)
    assert result.seed is not None
    assert simulate(MUTATIONS[name].plan(result.seed)).violation is None


@pytest.mark.parametrize("name", ["old-vote-counts", "old-acknowledgement-counts"])
def test_old_responses_go_unnoticed_without_redelivery(name: str) -> None:
    mutation = MUTATIONS[name]
    with apply_mutation(mutation):
        assert simulate(without_redelivery(mutation.plan(mutation.seed))).violation is None


def test_message_arrives_a_second_time_only_in_a_later_term(monkeypatch: pytest.MonkeyPatch) -> None:
    arrivals = []
    receive = SimulatedMachine.receive

    def record(machine, sender, messages):
        arrivals.extend((message, machine.raft.term) for message in messages)
        receive(machine, sender, messages)

    monkeypatch.setattr(SimulatedMachine, "receive", record)
    assert simulate(with_many_elections(calm_plan(0, clients=2, duration=6000.0))).violation is None

    counts = Counter()
    redelivered = set()
    for message, term in arrivals:
        counts[id(message)] += 1
        if counts[id(message)] > 1:
            assert message.term < term
            redelivered.add(type(message))
    assert max(counts.values()) == 2
    assert redelivered >= {VoteRequest, VoteResponse, AppendEntries, AppendResponse, TimeoutNow}
    assert redelivered >= {ReadIndexRequest, ReadIndexResponse}


@pytest.mark.parametrize(
    ("stream", "duration", "redelivers"), [(False, 4000.0, True), (True, 4000.0, False), (False, 1900.0, False)]
)
def test_only_datagrams_are_redelivered_and_only_during_the_fault(
    stream: bool, duration: float, redelivers: bool
) -> None:
    calm = replace(calm_plan(0, duration=4000.0), stream=stream)
    resignations = [Fault("transfer", at, amount=1.0) for at in (2000.0, 3000.0)]
    result = simulate(with_faults(calm, Fault("redeliver", 0.0, duration, amount=1.0), *resignations))
    assert (result.violation, result.elections) == (None, 3)
    assert (result.redeliveries > 0) == redelivers


def test_some_random_plans_have_many_elections_and_redeliver_throughout() -> None:
    plans = [plan_for_seed(seed, tuple(FAULT_KINDS), 20_000.0) for seed in range(30)]
    throughout = [
        plan for plan in plans if any(each.kind == "redeliver" and each.duration == 20_000.0 for each in plan.faults)
    ]
    assert 0 < len(throughout) < len(plans) / 2
    for plan in throughout:
        kinds = Counter(fault.kind for fault in plan.faults)
        assert not plan.stream
        assert kinds["redeliver"] == 1
        assert kinds["transfer"] > 10


@pytest.mark.parametrize("left_out", MANY_ELECTIONS_KINDS)
def test_plans_with_many_elections_add_no_kind_that_was_not_selected(left_out: str) -> None:
    kinds = tuple(kind for kind in MANY_ELECTIONS_KINDS if kind != left_out)
    plans = [plan_for_seed(seed, kinds, 20_000.0) for seed in range(30)]
    assert {fault.kind for plan in plans for fault in plan.faults} == set(kinds)
