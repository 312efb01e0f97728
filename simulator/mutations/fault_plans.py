"""Fault plans for bugs that need a rare combination of events. Each plan makes one such combination frequent."""

from copy import replace
from itertools import cycle

from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.types import Milliseconds
from simulator.determinism import SimulationRng
from simulator.faults import (
    AGENT_TIMINGS,
    LIBRARY_TIMINGS,
    Fault,
    FaultPlan,
    calm_plan,
    scripted_plan,
    with_agent_settings,
    with_many_elections,
)


def clocks_apart(plan: FaultPlan) -> FaultPlan:
    """Half of the clocks at their slowest rate and half at their fastest, with long vote refusal periods.

    Network and disks are fast, so that they do not hide the few milliseconds by which such clocks differ within one
    period.
    """
    drifts = tuple(Fault("drift", 0.0, node=node, amount=0.96 if node % 2 else 1.04) for node in range(3))
    cuts = tuple(Fault("partition", 3000.0 * turn, 2800.0, turn % 3, amount=1.0) for turn in range(1, 7))
    return replace(
        plan,
        configs=_configs(plan, 100.0, 1000.0, 1500.0, 3),
        initial_members=3,
        latency=(0.1, 0.3),
        disk_latency=(0.1, 0.3),
        stream=True,
        clients=0,
        session_clients=0,
        faults=(*drifts, *cuts),
    )


def deposed_unaware(plan: FaultPlan) -> FaultPlan:
    """Frequent leadership transfers; a moment later one of the other members stops receiving messages.

    When that is the old leader, it does not learn that it is deposed. Many clients use one key meanwhile.
    """
    rng = SimulationRng(plan.seed, 4)
    faults = []
    for turn in range(8):
        at = 600.0 + 900.0 * turn
        target, deaf = rng.sample((0, 1, 2), 2)
        third = 3 - target - deaf
        cut_at = at + rng.uniform(0.5, 12.0)
        faults.append(Fault("transfer", at, node=target))
        faults += [Fault("one-way", cut_at, 500.0, sender, (deaf,)) for sender in (target, third)]
    return replace(
        plan,
        configs=_configs(plan, 200.0, 800.0, 1500.0, 3),
        initial_members=3,
        latency=(0.1, 1.0),
        disk_latency=(2.0, 10.0),
        stream=True,
        clients=6,
        session_clients=0,
        keys=1,
        think_time=20.0,
        duration=8_000.0,
        faults=tuple(faults),
    )


def late_transfer_target(plan: FaultPlan) -> FaultPlan:
    """The target of each leadership transfer is frozen until about the moment in which the transfer is cancelled."""
    rng = SimulationRng(plan.seed, 4)
    faults = []
    for fault in plan.faults:
        faults += [fault, Fault("pause", fault.at + 1.0, rng.uniform(350.0, 550.0), fault.node)]
    return replace(
        plan,
        configs=_configs(plan, 200.0, 450.0, 500.0),
        latency=(20.0, 150.0),
        disk_latency=(0.1, 1.0),
        clients=1,
        session_clients=0,
        think_time=300.0,
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
    )


def restart_before_transfer(plan: FaultPlan) -> FaultPlan:
    """Frequent restarts of a voter, each followed by a leadership transfer a moment later."""
    return _after_restarts(plan, Fault("transfer", 0.0))


def restart_before_crash(plan: FaultPlan) -> FaultPlan:
    """Frequent restarts of a voter, each followed by a crash of another member a moment later. No lease reads."""
    return without_lease_reads(_after_restarts(plan, Fault("crash", 0.0, 600.0)))


def _after_restarts(plan: FaultPlan, following: Fault) -> FaultPlan:
    rng = SimulationRng(plan.seed, 4)
    faults = []
    for turn in range(10):
        at = 700.0 + 900.0 * turn
        voter, target = rng.sample((0, 1, 2), 2)
        faults.append(Fault("crash", at, 10.0, voter))
        faults.append(replace(following, at=at + rng.uniform(40.0, 120.0), node=target))
    return replace(
        plan,
        configs=_configs(plan, 100.0, 400.0, 900.0, 3),
        initial_members=3,
        bootstrapped=True,
        latency=(0.1, 1.0),
        disk_latency=(0.1, 1.0),
        clients=1,
        session_clients=0,
        faults=tuple(faults),
    )


def restart_after_lowered_timeout(plan: FaultPlan) -> FaultPlan:
    """A voter restarts with a much shorter election timeout, and restarts again while its earlier promise lasts."""
    voter = plan.seed % 3
    faults = (Fault("reconfigure", 2500.0, node=voter, timings=LIBRARY_TIMINGS[0]), Fault("crash", 3000.0, 10.0, voter))
    slowest = max(AGENT_TIMINGS, key=lambda timings: timings.minimum_election)
    return replace(with_agent_settings(calm_plan(plan.seed, duration=3500.0), slowest), faults=faults)


def redelivery_in_many_terms(plan: FaultPlan) -> FaultPlan:
    """Three members with short timeouts, many elections and redelivered messages. One client keeps the run cheap."""
    calm = calm_plan(plan.seed, clients=1, duration=10_000.0)
    return with_many_elections(replace(calm, configs=_configs(calm, 50.0, 250.0, 500.0)))


def ineligible_member_ahead(plan: FaultPlan) -> FaultPlan:
    """Of three members, one may not lead and one misses some writes. The leader goes down as that one returns."""
    faults = (
        Fault("nofailover", 0.0, node=0),
        Fault("crash", 0.0, 1500.0, node=1),
        Fault("crash", 1500.0, 10_000.0, node=2),
    )
    calm = calm_plan(plan.seed, clients=4, duration=4000.0)
    return replace(calm, faults=faults)


def survivor_behind_ineligible_member(plan: FaultPlan) -> FaultPlan:
    """Like `ineligible_member_ahead`, but the leader stays down when the faults stop."""
    return replace(ineligible_member_ahead(plan), duration=1499.0, lost_members=1)


def survivor_missed_promotion(plan: FaultPlan) -> FaultPlan:
    """A learner is cut off just before its promotion. The leader is then lost, and no other voter may lead."""
    faults = (
        Fault("nofailover", 0.0, node=1),
        Fault("nofailover", 0.0, node=2),
        Fault("pause-cluster", 1000.0, 1000.0),
        Fault("join", 1100.0, node=3),
        Fault("partition", 1990.0, 10_000.0, node=3),
    )
    return replace(calm_plan(plan.seed, size=4, duration=2500.0), initial_members=3, faults=faults, lost_members=1)


def cut_off_during_change(plan: FaultPlan) -> FaultPlan:
    """Frequent configuration changes; a moment before each of them one member is cut off.

    When that is the leader, its change is not committed, and is gone when the leader is heard again.
    """
    rng = SimulationRng(plan.seed, 4)
    faults = []
    for turn in range(8):
        at = 700.0 + 2200.0 * turn
        isolated = rng.integer_below(5)
        voters = rng.sample(range(5), 4)
        faults.append(Fault("partition", at, 1500.0, isolated, amount=0.0))
        faults.append(Fault("replace-voters", at + 10.0, node=voters[0], others=tuple(voters[1:])))
    return replace(
        plan,
        configs=_configs(plan, 100.0, 300.0, 600.0, 5),
        initial_members=5,
        bootstrapped=True,
        latency=(0.1, 1.0),
        disk_latency=(0.1, 1.0),
        faults=tuple(faults),
    )


def at_least_two_voters(plan: FaultPlan) -> FaultPlan:
    faults = tuple(fault for fault in plan.faults if fault.kind != "replace-voters" or fault.others)
    return replace(plan, faults=faults)


def duplicated_snapshots(plan: FaultPlan) -> FaultPlan:
    """Snapshots of a single chunk, which is often duplicated and delayed."""
    return replace(
        plan,
        configs=tuple(
            replace(config, max_chunk_bytes=1 << 16, entries_kept_behind_snapshot=0, cached_log_bytes=0)
            for config in plan.configs
        ),
        snapshots=SnapshotBounds(after_bytes=300, after_entries=5, chunk_bytes=1 << 16),
        stream=False,
        clients=4,
        faults=(Fault("lossy", 0.0, plan.duration, amount=0.2), *plan.faults),
    )


def datagrams(plan: FaultPlan) -> FaultPlan:
    """Three members, so that commands are forwarded, and messages that are lost one by one."""
    return replace(plan, configs=(plan.configs * 3)[:3], initial_members=3, stream=False, clients=8)


def rolled_back_volume(plan: FaultPlan) -> FaultPlan:
    return scripted_plan(plan.seed, "rolled-back")


def second_process(plan: FaultPlan) -> FaultPlan:
    return scripted_plan(plan.seed, "twin")


def without_lease_reads(plan: FaultPlan) -> FaultPlan:
    """Disable lease reads, so that evidence of a crash ends the vote refusal period of every voter."""
    return _with_lease_reads(plan, (False,))


def mixed_lease_reads(plan: FaultPlan) -> FaultPlan:
    """Enable lease reads on every second voter, so that only the other voters act on evidence of a crash."""
    return _with_lease_reads(plan, (True, False))


def _with_lease_reads(plan: FaultPlan, settings: tuple[bool, ...]) -> FaultPlan:
    configs = zip(plan.configs, cycle(settings), strict=False)
    return replace(plan, configs=tuple(replace(config, lease_reads=lease_reads) for config, lease_reads in configs))


def _configs(
    plan: FaultPlan, heartbeat: Milliseconds, minimum: Milliseconds, maximum: Milliseconds, size: int = 0
) -> tuple[RaftConfig, ...]:
    """The same timeouts for all machines: for `size` of them, or for those of the plan."""
    count = size or len(plan.configs)
    return tuple(
        replace(
            config,
            heartbeat=heartbeat,
            minimum_election_timeout=minimum,
            maximum_election_timeout=maximum,
            max_inflight=64,
            lease_reads=True,
        )
        for config in (plan.configs * count)[:count]
    )
