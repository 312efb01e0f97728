"""What a snapshot chunk does to a member that has received no append from its sender."""

from copy import replace
from zlib import crc32

import pytest

from raftq_k8s.raft.messages import SnapshotChunk, SnapshotMetadata
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import Index, MemberId, Term, TransferId
from tests.support.raft.raft_cluster import Cluster, answer_of, request_vote


def led_by_a() -> Cluster:
    """Everybody has caught up with term 1, in which entry 2 is committed."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.advance(100)
    for node in cluster.live:
        node.core.caught_up()
    return cluster


def chunk_for(cluster: Cluster, name: str, index: int, cancelled: int = 0) -> SnapshotChunk:
    """A whole snapshot from b, as the leader of term 2."""
    membership = cluster[name].state.configuration.membership
    metadata = SnapshotMetadata(Index(index), Term(2), membership, 5, crc32(b"state"))
    return SnapshotChunk(MemberId("b"), MemberId(name), Term(2), 1, metadata, 0, b"state", TransferId(cancelled))


@pytest.mark.parametrize("name", ["a", "c"], ids=["leader", "follower"])
def test_member_follows_the_sender_of_a_chunk_of_a_later_term(name: str) -> None:
    cluster = led_by_a()
    cluster.deliver([chunk_for(cluster, name, index=9)])
    assert cluster[name].state.leadership == LeadershipState("follower", Term(2), MemberId("b"), established=False)


def test_votes_for_a_transfer_that_a_chunk_has_cancelled_are_refused() -> None:
    cluster = led_by_a()
    cluster.deliver([chunk_for(cluster, "c", index=2, cancelled=1)])
    request = request_vote("a", "c", 3, last=9, last_term=2)
    cluster.deliver([replace(request, transfer_id=TransferId(1))])
    assert not answer_of(cluster, "c").granted


@pytest.mark.parametrize("index", [1, 2])
def test_member_that_has_caught_up_keeps_committed_entries_that_a_snapshot_contradicts(index: int) -> None:
    cluster = led_by_a()
    cluster.deliver([chunk_for(cluster, "c", index)])
    state = cluster["c"].state
    assert (state.snapshot, state.commit, state.log.term_at(Index(2))) == (None, 2, 1)
