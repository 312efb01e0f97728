"""Stalled disks in the model of the handover, which checks in every step that nobody steps aside without a majority."""

import pytest

from raftq_k8s.handover import disk_stall
from tests.support.agents.handover_model import healthy, play_disk_faults, settled_cluster

SEEDS = range(30)


@pytest.mark.parametrize("members", [1, 2, 3, 5])
def test_hung_disks_never_empty_the_service_and_a_minority_of_them_ends_unready(members):
    for seed in SEEDS:
        play_disk_faults(seed, members)


@pytest.mark.parametrize("members", [1, 3, 5])
def test_model_fails_without_the_condition_on_the_majority(monkeypatch, members):
    monkeypatch.setattr(disk_stall, "has_majority", lambda *arguments, **options: True)
    with pytest.raises(AssertionError, match="without a majority"):
        play_disk_faults(0, members)


@pytest.mark.parametrize("members", [3, 5])
@pytest.mark.parametrize("operation_s", [1, 3])
def test_hung_leader_hands_over_once_within_20_seconds_also_beside_slow_disks(members, operation_s):
    for seed in SEEDS:
        cluster = settled_cluster(seed, members)
        for pod in cluster.pods:
            pod.operation_s = operation_s
        cluster.hang_disks(cluster.leader)
        cluster.run(20, healthy)
        assert len(cluster.handovers) == 1


@pytest.mark.parametrize("members", [1, 3, 5])
def test_common_stall_moves_nothing_although_the_leaders_disk_returns_last(members):
    for seed in SEEDS:
        cluster = settled_cluster(seed, members)
        for hung, seconds in ((cluster.pods, 60), ([cluster.leader], 6), ([], 10)):
            cluster.hang_disks(*hung)
            cluster.run(seconds, healthy)
            assert all(pod.ready for pod in cluster.pods)
        assert cluster.handovers == []
