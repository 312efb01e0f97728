"""Bugs that let two instances of a singleton run at the same time."""

from raftq_k8s.features.lease import RaftView
from raftq_k8s.features.singletons.coordinator import ElectionCoordinator, Renewal, Renewed
from raftq_k8s.features.singletons.trials import TrialReport
from raftq_k8s.raft.types import NEVER, Instant, Milliseconds
from raftq_k8s.state.elections import ElectionTable
from simulator.faults import FaultPlan, election_plan
from simulator.invariants import Invariant
from simulator.mutations.registry import mutation


def _with_programs(plan: FaultPlan) -> FaultPlan:
    return election_plan(plan.seed, plan.duration)


@mutation(
    "next-program-does-not-wait",
    Invariant.ONE_PROGRAM,
    "a leader starts a singleton while its previous instance may still be running",
    ElectionCoordinator.may_start_at,
    adjust_plan=_with_programs,
)
def _start_at_once(
    self: ElectionCoordinator, raft: RaftView, table: ElectionTable, name: str, next_lease: Milliseconds = 0.0
) -> Instant:
    return NEVER


@mutation(
    "everybody-is-renewed",
    Invariant.ONE_PROGRAM,
    "a leader renews a singleton's lease for a candidate that is not the holder",
    ElectionCoordinator.renew,
    adjust_plan=_with_programs,
    seed=41,
)
def _renew_everybody(
    self: ElectionCoordinator,
    raft: RaftView,
    table: ElectionTable,
    name: str,
    token: int,
    key_digest: bytes,
    report: TrialReport | None = None,
) -> Renewal:
    return Renewed(4500.0, is_first=False)
