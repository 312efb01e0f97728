"""Entry points: invalid volumes, limits, and calls that find nothing to do."""

from collections.abc import Callable

import msgspec
import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.membership import BootstrapRecord, Identity, Member, Membership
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
        pytest.param(msgspec.structs.replace(RESTORED, bootstrap_record=None), id="no-record"),
        pytest.param(
            msgspec.structs.replace(RESTORED, bootstrap_record=BootstrapRecord(RECORD.cluster, (), Term(1))),
            id="no-members",
        ),
        pytest.param(
            msgspec.structs.replace(RESTORED, bootstrap_record=BootstrapRecord(ClusterId("z"), (A,), Term(1))),
            id="other-cluster",
        ),
        pytest.param(msgspec.structs.replace(RESTORED, base=Index(7), base_term=Term(2)), id="no-snapshot"),
    ],
)
def test_inconsistent_volume_is_rejected(restored: Restored, snapshot: Callable[..., None]) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        Consensus(IDENTITY, restored, RaftConfig(), 1, 0.0)
    snapshot(str(raised.value))


def test_first_term_is_that_of_bootstrap_record() -> None:
    record = msgspec.structs.replace(RECORD, first_term=Term(40))
    consensus = Consensus(IDENTITY, msgspec.structs.replace(RESTORED, bootstrap_record=record), RaftConfig(), 1, 0.0)
    assert consensus.state.leadership.term == 39
    consensus.tick(consensus.wake_at)
    asked = {message.term for message in consensus.take_output().messages}
    assert asked == {40}
    assert consensus.state.leader_changes == 0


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
