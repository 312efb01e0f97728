"""Runs simulations with all kinds of faults, from fixed and random seeds. `make soak` runs many more seeds."""

import secrets
from copy import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftq_k8s.config.resolve import PROFILES
from raftq_k8s.raft.config import RaftConfig
from simulator.cluster import SimulatedCluster
from simulator.faults import FAULT_KINDS, Fault, calm_plan, describe_fault, election_plan, plan_for_seed, swarm_plan
from simulator.runner import ViolationReport
from simulator.simulation import Simulation, simulate

KNOWN_SEEDS = [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in (3, 4, 5))]
SLOW_DISK_SEED = 268424734258
"""A seed in which the only electable member still uses a longer timeout after the faults, because its disk was slow."""


def assert_no_violation(seed: int) -> None:
    plan = plan_for_seed(seed, tuple(FAULT_KINDS), 8_000.0)
    violation = simulate(plan).violation
    faults = "\n".join(map(describe_fault, plan.faults))
    assert violation is None, f"python -m simulator --seed {seed} --seeds 1 --seconds 8\n{violation}\n{faults}"


@pytest.mark.parametrize("seed", KNOWN_SEEDS)
def test_known_seed_breaks_no_invariant(seed: int) -> None:
    assert_no_violation(seed)


def test_liveness_allows_for_the_timeout_of_a_disk_that_was_slow() -> None:
    assert simulate(swarm_plan(SLOW_DISK_SEED, duration=8_000.0)).violation is None


def test_voter_that_has_no_log_is_elected_beside_an_ineligible_voter() -> None:
    assert simulate(plan_for_seed(174551, tuple(FAULT_KINDS), 20_000.0)).violation is None


@pytest.mark.slow
def test_disk_that_was_slow_in_one_election_does_not_delay_the_next() -> None:
    saved = Path(__file__).with_name("slow_disk_delays_a_later_election.json")
    report = msgspec.json.decode(saved.read_bytes(), type=ViolationReport)
    assert simulate(report.plan).violation is None


@pytest.mark.slow
def test_later_drift_of_a_frozen_leaders_clock_does_not_move_its_last_quorum_contact() -> None:
    kinds = tuple(kind for kind in FAULT_KINDS if kind != "redeliver")  # another list would give the seed another plan
    assert simulate(plan_for_seed(731900693, kinds, 20_000.0)).violation is None


def test_random_plans_include_the_settings_of_the_agent() -> None:
    plans = [plan_for_seed(seed, tuple(FAULT_KINDS), 1000.0) for seed in range(30)]
    configs = [plan.configs[0] for plan in plans if plan.lost_members and not plan.resign_if_disk_full]
    timings = {(each.heartbeat, each.minimum_election_timeout, each.maximum_election_timeout) for each in configs}
    assert timings == set(PROFILES.values())
    assert any(config.max_unsynced_bytes for config in configs)


@pytest.mark.parametrize(("resigns", "paused", "elections"), [(True, False, 2), (True, True, 1), (False, False, 1)])
def test_leader_with_little_space_stays_in_a_pause_or_as_an_agent(resigns: bool, paused: bool, elections: int) -> None:
    calm = calm_plan(0, duration=3000.0)
    control = Simulation(calm)
    control.run()
    faults = [Fault("low-space", 2000.0, 500.0, established_leader(control.cluster).number)]
    if paused:
        faults.append(Fault("pause-cluster", 1500.0, 1200.0))
    result = simulate(replace(calm, faults=tuple(faults), resign_if_disk_full=resigns))
    assert (result.violation, result.elections) == (None, elections)


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_program_runs_once(seed: int) -> None:
    assert simulate(election_plan(seed, duration=15_000.0)).violation is None


@pytest.mark.slow
def test_fresh_seed_breaks_no_invariant() -> None:
    assert_no_violation(secrets.randbelow(1 << 40))


def established_leader(cluster: SimulatedCluster) -> Any:
    """`None` if there is none."""
    return next((node for node in cluster.nodes if node.up and node.driver.leadership.established), None)


def test_cluster_without_faults_elects_once_and_answers_all_clients() -> None:
    result = simulate(calm_plan(3, clients=4, session_clients=2, duration=5_000.0))
    assert result.violation is None
    assert result.elections == 1
    assert result.commits > 50
    assert result.lease_reads > 20
    assert result.reads > 20


def test_snapshots_are_taken_and_installed() -> None:
    plans = [swarm_plan(seed, ("crash", "partition"), duration=8_000.0, frequency=2.0) for seed in (102, 103)]
    results = [simulate(plan) for plan in plans]
    assert sum(result.snapshots for result in results) > 10
    assert sum(result.installed_snapshots for result in results) > 0


@pytest.mark.parametrize(
    ("sync_time", "idle", "limit"),
    [
        (1.0, False, 100.0),
        (300.0, False, 2_000.0),
        (2_000.0, False, 12_000.0),
        (300.0, True, 1_200.0),
        (2_000.0, True, 7_000.0),
    ],
)
def test_68_slow_disk_election(sync_time: float, idle: bool, limit: float) -> None:
    """A crashed leader is replaced although each write takes longer than an election timeout. `idle`: the disks become
    slow while nothing is written; then it takes three writes, with the leader's first entry. Times in ms."""
    config = RaftConfig(heartbeat=50.0, minimum_election_timeout=250.0, maximum_election_timeout=500.0)
    plan = calm_plan(1, clients=0 if idle else 2)
    latency = (1.0 if idle else sync_time,) * 2
    cluster = SimulatedCluster(replace(plan, configs=(config,) * 3, disk_latency=latency))

    cluster.start()
    assert cluster.events.run_until(20_000.0, lambda: established_leader(cluster) is not None)
    for node in cluster.nodes:
        node.disk.latency = (sync_time,) * 2
    established_leader(cluster).crash(silently=False)
    assert cluster.events.run_until(cluster.events.now + limit, lambda: established_leader(cluster) is not None)


@pytest.mark.parametrize("lease_reads", [False, True])
@pytest.mark.parametrize("latency", [12.0, 50.0])
def test_first_election_after_a_crash_succeeds_in_slow_network(latency: float, lease_reads: bool) -> None:
    """The followers ask for votes 10 ms apart, so that their requests cross. `latency`: one way, in ms."""
    config = RaftConfig(minimum_election_timeout=1000.0, maximum_election_timeout=2000.0, lease_reads=lease_reads)
    for seed in range(5):
        plan = replace(calm_plan(seed), configs=(config,) * 3, latency=(latency, 1.2 * latency))
        cluster = SimulatedCluster(plan)
        cluster.start()
        assert cluster.events.run_until(20_000.0, lambda cluster=cluster: established_leader(cluster) is not None)
        leader = established_leader(cluster)
        leader.crash(silently=False)
        cluster.events.run_until(cluster.events.now + 2_000.0)
        assert established_leader(cluster).driver.leadership.term == leader.driver.leadership.term + 1


def test_crash_of_next_leader_ends_refusals_of_a_voter_with_slow_disk() -> None:
    """The voter's last acknowledgements to the first leader leave when it already follows the second."""
    config = RaftConfig(minimum_election_timeout=1000.0, maximum_election_timeout=2000.0)
    plan = replace(calm_plan(2, size=5, clients=8), configs=(config,) * 5, think_time=5.0, disk_latency=(1.0, 3.0))
    cluster = SimulatedCluster(plan)
    cluster.nodes[2].disk.slowdown = 30.0
    cluster.start()
    for _ in range(2):
        assert cluster.events.run_until(cluster.events.now + 20_000.0, lambda: established_leader(cluster) is not None)
        cluster.events.run_until(cluster.events.now + 300.0)
        established_leader(cluster).crash(silently=False)
    assert cluster.events.run_until(cluster.events.now + 500.0, lambda: established_leader(cluster) is not None)
