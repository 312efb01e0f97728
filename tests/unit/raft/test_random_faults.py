"""Random faults: one leader per term, and committed entries stay, equal on all members.

Each seed gives a different history of lost, duplicated and reordered messages, slow disks, crashes, clock steps and
snapshots. After the faults end, a leader must be elected and all members must reach the same state.
"""

from random import Random

import pytest

from raftq_k8s.raft.config import RaftConfig
from tests.support.raft.raft_cluster import Cluster
from tests.support.raft.random_faults import ACTS, LAGGARDS, History, run_faults

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("size", [1, 2, 3, 5])
@pytest.mark.parametrize(
    ("acts", "members", "snapshots"),
    [
        pytest.param(ACTS, 15, 0, id="faults"),
        pytest.param(LAGGARDS, 30, 4, id="laggards"),
        pytest.param(ACTS, 60, 0, id="faults-long", marks=pytest.mark.long),
        pytest.param(LAGGARDS, 60, 10, id="laggards-long", marks=pytest.mark.long),
    ],
)
def test_committed_entries_survive_random_faults(
    size: int, acts: dict[str, float], members: int, snapshots: int
) -> None:
    """`members`: of all histories together, so that small and large clusters take about the same time."""
    led = committed = installed = 0
    for seed in range(members // size):
        rng = Random(f"{size}/{seed}")
        settings = RaftConfig(
            max_inflight=rng.choice([1, 4, 64]),
            max_append_bytes=rng.choice([1, 60, 1000]),
            max_inflight_bytes=rng.choice([1, 100, 10_000]),
            max_chunk_bytes=rng.choice([100, 1000, 10_000]),
            cached_log_bytes=rng.choice([0, 200, 10_000]),
            entries_kept_behind_snapshot=rng.choice([0, 3]),
        )
        cluster = Cluster(*"abcde"[:size], settings=settings, seed=seed * 7919)
        history = History()
        run_faults(cluster, rng, history, acts, 3000)
        led += len(cluster.leaders)
        committed += len(history.committed)

        cluster.heal()
        for node in cluster.nodes.values():
            if node.consensus is None:
                node.start()
        cluster.settle()
        cluster.advance_until_agreed(10 * cluster.settings.maximum_election_timeout)
        history.check(cluster)
        leader = cluster.leader()
        assert leader is not None, f"seed {seed}: no leader after the faults: {cluster.describe()}"
        cluster.propose(leader, b"last")
        cluster.settle()
        cluster.advance(200)
        installed += sum(node.installed for node in cluster.nodes.values())
        logs = {tuple(node.applied) for node in cluster.nodes.values()}
        assert len(logs) == 1, f"seed {seed}: the nodes differ"
        assert cluster.nodes[leader].commands[-1] == b"last"
    # The histories must contain enough leaders, conflicts and snapshots to prove anything.
    assert led > members // size
    assert committed > 10 * (members // size)
    assert acts is ACTS or size < 3 or installed > snapshots
