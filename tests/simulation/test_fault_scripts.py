"""Tests the scripted faults: a process with outdated state is rejected, and a leader with a full disk hands over."""

import pytest

from simulator.cluster import SimulatedCluster
from simulator.faults import scripted_plan
from simulator.simulation import Simulation

SEEDS = [0, pytest.param(1, marks=pytest.mark.long)]
DURATION = 16_000.0


def rejections(cluster: SimulatedCluster) -> set[str]:
    cores = [raft for node in cluster.nodes if (raft := node.raft) is not None]
    return {kind for raft in cores for kind in raft.ignored_messages}


@pytest.mark.parametrize("seed", SEEDS)
def test_58_member_with_old_copy_of_its_volume_is_rejected(seed: int) -> None:
    simulation = Simulation(scripted_plan(seed, "rolled-back", DURATION))
    assert simulation.run().violation is None
    assert "hello-rolled-back" in rejections(simulation.cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_59_older_of_two_processes_on_one_volume_is_rejected(seed: int) -> None:
    simulation = Simulation(scripted_plan(seed, "twin", DURATION))
    assert simulation.run().violation is None
    assert "hello-stale-process" in rejections(simulation.cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_53_leader_with_full_disk_transfers_its_leadership(seed: int) -> None:
    assert Simulation(scripted_plan(seed, "scarce", DURATION)).run().violation is None
