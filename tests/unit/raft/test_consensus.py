"""Entry points: invalid volumes, limits, late calls, committed changes, and calls that find nothing to do."""

from collections.abc import Callable
from copy import replace

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus, NotLeader
from raftq_k8s.raft.membership import BootstrapRecord, Identity, Member, Membership, RemoveMember
from raftq_k8s.raft.persistence import HardState, Restored
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term
from tests.support.raft.raft_cluster import Cluster, has_unfinished_change

A, B, C = (Member(MemberId(name), Incarnation(f"i-{name}")) for name in "abc")
RECORD = BootstrapRecord(ClusterId("test"), (A, B, C), Term(1))
IDENTITY = Identity(RECORD.cluster, A.name, A.incarnation, Generation(1), BootId("boot"))
RESTORED = Restored(A.name, A.incarnation, Generation(1), RECORD, HardState(), [])


# --------------------------------------------------------------------------------------------------------------- starts


@pytest.mark.parametrize(
    "restored",
    [
        pytest.param(replace(RESTORED, bootstrap_record=None), id="no-record"),
        pytest.param(replace(RESTORED, bootstrap_record=BootstrapRecord(RECORD.cluster, (), Term(1))), id="no-members"),
        pytest.param(
            replace(RESTORED, bootstrap_record=BootstrapRecord(ClusterId("z"), (A,), Term(1))), id="other-cluster"
        ),
        pytest.param(replace(RESTORED, base=Index(7), base_term=Term(2)), id="no-snapshot"),
    ],
)
def test_inconsistent_volume_is_rejected(restored: Restored, snapshot: Callable[..., None]) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        Consensus(IDENTITY, restored, RaftConfig(), 1, 0.0)
    snapshot(str(raised.value))


def test_first_term_is_that_of_bootstrap_record() -> None:
    record = replace(RECORD, first_term=Term(40))
    consensus = Consensus(IDENTITY, replace(RESTORED, bootstrap_record=record), RaftConfig(), 1, 0.0)
    assert consensus.state.leadership.term == 39
    consensus.tick(consensus.wake_at)
    asked = {message.term for message in consensus.take_output().messages}
    assert asked == {40}
    assert consensus.state.leader_changes == 0


# ----------------------------------------------------------------------------------------------------------- late calls


def with_expired_leader() -> Cluster:
    """a was frozen until the time at which it has to step down, and has not been called since."""
    cluster = Cluster("a", "b", "c")
    until = cluster.elect("a").quorum_until
    assert until is not None
    cluster.now = until
    return cluster


def test_leader_without_quorum_rejects_a_membership_change() -> None:
    cluster = with_expired_leader()
    with pytest.raises(NotLeader):
        cluster.change("a", RemoveMember(C))


@pytest.mark.parametrize(
    "request_change",
    [
        pytest.param(lambda core, now: core.request_removal(C.name, now), id="removal"),
        pytest.param(lambda core, now: core.request_version(2, now), id="version"),
    ],
)
def test_leader_without_quorum_steps_down_instead_of_starting_a_requested_change(request_change) -> None:
    cluster = with_expired_leader()
    request_change(cluster["a"], cluster.now)
    assert cluster["a"].state.leadership.role == "follower"
    assert not has_unfinished_change(cluster["a"])


# ---------------------------------------------------------------------------------------------------- committed changes


def test_follower_rejects_a_removed_member_as_soon_as_it_learns_of_the_commit() -> None:
    """In an idle cluster, only a heartbeat brings that news: the follower neither writes nor times out."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.advance(100)
    cluster.change("a", RemoveMember(C))
    cluster.settle()
    assert cluster["b"].is_current_process(cluster.nodes["c"].identity)
    cluster.now = cluster["a"].wake_at
    cluster["a"].tick(cluster.now)
    cluster.settle()
    assert not cluster["b"].is_current_process(cluster.nodes["c"].identity)


# -------------------------------------------------------------------------------------------------------- nothing to do


def test_node_reports_its_cluster() -> None:
    consensus = Consensus(IDENTITY, RESTORED, RaftConfig(), 1, 0.0)
    assert consensus.state.identity.cluster == RECORD.cluster
    assert consensus.state.configuration.membership == Membership((A, B, C))
    assert list(consensus.state.configuration.incarnations) == ["a", "b", "c"]
    assert not has_unfinished_change(consensus)


def test_first_write_after_start_is_measured_from_start() -> None:
    """Its time decides when this node campaigns: without a beginning it would be infinite."""
    cluster = Cluster("a", "b")
    cluster["a"].state.save_hard_state()
    cluster.nodes["a"].collect()
    cluster.now += 7
    cluster.nodes["a"].sync()
    assert cluster["a"].state.outbox.sync_time(cluster.now) == 7
