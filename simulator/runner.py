"""Runs seeds in parallel, reduces the fault plan of a violation, and checks that each mutation is detected."""

import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from copy import replace
from functools import partial
from multiprocessing import get_context

import msgspec

from raftq_k8s.raft.types import Milliseconds
from simulator.faults import FaultPlan, plan_for_seed
from simulator.invariants import Invariant
from simulator.mutations import MUTATIONS, apply_mutation
from simulator.simulation import FoundViolation, SimulationResult, simulate

SEEDS_PER_TASK = 4
MAX_MUTATION_SEEDS = 2000
"""A mutation must be caught within this number of seeds."""
MAX_SHRINK_RUNS = 150
SHRINK_MARGIN: Milliseconds = 1.0
"""Time that a shrunk plan continues after the violation."""


class ViolationReport(msgspec.Struct, frozen=True):
    """A violation and the smallest plan found that reproduces it. A replay file holds it as JSON."""

    violation: FoundViolation
    """The violation in the original run."""
    smallest: FoundViolation
    """The violation in the run with the reduced plan."""
    plan: FaultPlan


class MutationResult(msgspec.Struct, frozen=True):
    name: str
    description: str
    caught_by: Invariant | None
    seed: int | None


class SimulationSummary:
    """Totals of many simulations."""

    def __init__(self) -> None:
        self.seeds = 0
        self.simulated_ms: Milliseconds = 0.0
        self.steps = 0
        self.elections = 0
        self.commits = 0
        self.reads = 0
        self.lease_reads = 0
        self.snapshots = 0
        self.installed_snapshots = 0
        self.runs_with_checksums = 0
        self.redeliveries = 0
        self.faults: dict[str, int] = {}
        self.violations: list[SimulationResult] = []

    def add(self, result: SimulationResult) -> None:
        self.seeds += 1
        self.simulated_ms += result.simulated_ms
        self.steps += result.steps
        self.elections += result.elections
        self.commits += result.commits
        self.reads += result.reads
        self.lease_reads += result.lease_reads
        self.snapshots += result.snapshots
        self.installed_snapshots += result.installed_snapshots
        self.runs_with_checksums += result.has_compared_checksums
        self.redeliveries += result.redeliveries
        for kind, count in result.faults.items():
            self.faults[kind] = self.faults.get(kind, 0) + count
        if result.violation is not None:
            self.violations.append(result)


def run_seeds(seeds: Sequence[int], kinds: tuple[str, ...], duration: Milliseconds) -> Iterator[SimulationResult]:
    """Yield each seed's result, in order. A single seed runs in this process, so that patches and debuggers work."""
    run = partial(_run_seed, kinds=kinds, duration=duration)
    if len(seeds) == 1:
        yield run(seeds[0])
        return
    with _process_pool() as pool:
        yield from pool.map(run, seeds, chunksize=SEEDS_PER_TASK)


def run_mutations(names: Sequence[str], first_seed: int | None = None) -> Iterator[MutationResult]:
    with _process_pool() as pool:
        yield from pool.map(partial(run_mutation, first_seed=first_seed), names)


def run_mutation(name: str, first_seed: int | None = None, max_seeds: int = MAX_MUTATION_SEEDS) -> MutationResult:
    """Search for a seed that exposes the mutation, by default starting at the mutation's `seed`."""
    mutation = MUTATIONS[name]
    first = mutation.seed if first_seed is None else first_seed
    with apply_mutation(mutation):
        for seed in range(first, first + max_seeds):
            violation = simulate(mutation.plan(seed)).violation
            # An exception does not count: no check has caught the bug.
            if violation is not None and violation.invariant != Invariant.NO_EXCEPTION:
                return MutationResult(name, mutation.description, violation.invariant, seed)
    return MutationResult(name, mutation.description, None, None)


def _process_pool() -> ProcessPoolExecutor:
    return ProcessPoolExecutor(max_workers=os.cpu_count(), mp_context=get_context("spawn"))


def _run_seed(seed: int, kinds: tuple[str, ...], duration: Milliseconds) -> SimulationResult:
    return simulate(plan_for_seed(seed, kinds, duration))


# ------------------------------------------------------------------------------------------------------------ shrinking


def report_violation(result: SimulationResult, kinds: tuple[str, ...], duration: Milliseconds) -> ViolationReport:
    assert result.violation is not None
    plan, smallest = shrink_plan(plan_for_seed(result.seed, kinds, duration), result.violation)
    return ViolationReport(result.violation, smallest, plan)


def shrink_plan(plan: FaultPlan, violation: FoundViolation) -> tuple[FaultPlan, FoundViolation]:
    """Find a smaller plan that breaks the same invariant, and the violation that it causes.

    Half of the faults are left out, then quarters, and so on down to single ones (Zeller's delta debugging); then
    clients, and the time after the violation. The smaller plan may lead to another history: only the invariant has to
    be the same.
    """
    return _PlanShrinker(plan, violation).shrink()


class _PlanShrinker:
    def __init__(self, plan: FaultPlan, violation: FoundViolation) -> None:
        self._best, self._violation = plan, violation
        self._runs = 0

    def shrink(self) -> tuple[FaultPlan, FoundViolation]:
        self._cut_duration()
        count = max(1, len(self._best.faults) // 2)
        while True:
            left_out = self._leave_out(count)
            if count == 1 and not left_out:
                break
            count = max(1, count // 2)
        for clients in (0, 1, 2):
            if clients < self._best.clients and self._try(replace(self._best, clients=clients)):
                break
        if self._best.session_clients:
            self._try(replace(self._best, session_clients=0))
        if self._best.lost_members:
            self._try(replace(self._best, lost_members=0))
        if self._best.applications:
            self._try(replace(self._best, applications=False))
        self._cut_duration()
        return self._best, self._violation

    def _leave_out(self, count: int) -> bool:
        """Try to leave out each run of `count` faults. Returns whether any was left out."""
        first, any_left_out = 0, False
        while first < len(self._best.faults):
            faults = self._best.faults
            fewer = faults[:first] + faults[first + count :]
            if self._try(replace(self._best, faults=fewer)):
                any_left_out = True
            else:
                first += count
        return any_left_out

    def _cut_duration(self) -> None:
        end = self._violation.at_ms + SHRINK_MARGIN
        if end < self._best.duration:
            faults = tuple(fault for fault in self._best.faults if fault.at <= end)
            self._try(replace(self._best, duration=end, faults=faults))

    def _try(self, plan: FaultPlan) -> bool:
        if self._runs >= MAX_SHRINK_RUNS:
            return False
        self._runs += 1
        violation = simulate(plan).violation
        if violation is None or violation.invariant != self._violation.invariant:
            return False
        self._best, self._violation = plan, violation
        return True
