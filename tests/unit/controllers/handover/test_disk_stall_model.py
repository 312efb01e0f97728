"""Stalled disks in the model of the handover, which checks in every step that nobody steps aside without a majority."""

import math

import pytest

from raftq_k8s.controllers.handover import disk_stall
from raftq_k8s.storage.sqlite import PROBE_INTERVAL_S
from tests.support.agents.handover_model import healthy, play_disk_faults, settled_cluster

SEEDS = range(30)


@pytest.mark.parametrize("members", [1, 2, 3, 5])
def test_hung_disks_never_empty_the_service_and_a_minority_of_them_ends_unready(members):
    for seed in SEEDS:
        play_disk_faults(seed, members)


@pytest.mark.parametrize("members", [1, 3, 5])
def test_model_fails_without_the_condition_on_the_majority(monkeypatch, members):
    monkeypatch.setattr(disk_stall, "is_quorum", lambda *arguments: True)
    with pytest.raises(AssertionError, match="without a majority"):
        play_disk_faults(0, members)


def after_slowdown(seconds, *operations_s):
    """Yield busy and idle clusters that have run with these disks. The first disk is the leader's."""
    for seed in SEEDS:
        for idle_s in (0, PROBE_INTERVAL_S):
            cluster = settled_cluster(seed, len(operations_s))
            cluster.slow_down_disks(operations_s, idle_s)
            cluster.run(seconds, healthy)
            yield cluster


@pytest.mark.parametrize("followers", [2, 4])
@pytest.mark.parametrize("operation_s", [1, 1.5])
def test_hung_leader_hands_over_once_within_20_seconds_beside_quick_disks(followers, operation_s):
    for cluster in after_slowdown(20, math.inf, *[operation_s] * followers):
        assert len(cluster.handovers) == 1


@pytest.mark.parametrize(
    "operations_s",
    [(3, 1, 1), (12, 8, 8), (math.inf, 8, 8), (math.inf, 1, 8), (math.inf, 3, 3), (math.inf, 1, 1, 4, 8)],
    ids=str,
)
def test_leader_stays_unless_it_has_stalled_beside_a_majority_of_quick_disks(operations_s):
    for cluster in after_slowdown(60, *operations_s):
        assert cluster.handovers == []
        assert all(pod.ready for pod in cluster.pods)


def test_hung_leader_skips_the_one_slow_follower():
    for cluster in after_slowdown(20, math.inf, 8, 1, 1, 1):
        assert cluster.leader.name == "raftq-2"


@pytest.mark.parametrize("members", [1, 3, 5])
def test_common_stall_moves_nothing_although_the_leaders_disk_returns_last(members):
    for seed in SEEDS:
        cluster = settled_cluster(seed, members)
        for hung, seconds in ((cluster.pods, 60), ([cluster.leader], 6), ([], 10)):
            cluster.hang_disks(*hung)
            cluster.run(seconds, healthy)
            assert all(pod.ready for pod in cluster.pods)
        assert cluster.handovers == []
