"""What a leader relies on when it changes the members, and what it must forget afterwards."""

from copy import replace

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.lease import DRIFT_ALLOWANCE
from raftq_k8s.raft.membership import (
    AddLearner,
    ChangeRejected,
    PromoteLearner,
    RemoveMember,
    ReplaceIncarnation,
    ReplaceVoters,
)
from raftq_k8s.raft.messages import AppendEntries, AppendResponse
from raftq_k8s.raft.types import Index, MemberId, Term
from tests.support.raft.raft_cluster import Cluster

A, B, C = MemberId("a"), MemberId("b"), MemberId("c")
NO_PROMOTION = RaftConfig(max_voters=1, lease_reads=True)


def led_by_a() -> Cluster:
    """Everybody has just acknowledged a heartbeat that was sent at `cluster.now`."""
    cluster = Cluster("a", "b", "c", settings=NO_PROMOTION)
    cluster.elect("a")
    cluster.advance(cluster.settings.vote_refusal_period)
    cluster.read("a", 1)
    cluster.settle()
    return cluster


def joint_during_transfer() -> Cluster:
    """A joint configuration without c is committed. It has not ended, because a is transferring leadership to b."""
    cluster = led_by_a()
    cluster.change("a", ReplaceVoters((cluster.nodes["a"].member, cluster.nodes["b"].member)))
    cluster["a"].transfer(B, cluster.now)
    cluster.settle_without(lambda message: not isinstance(message, AppendEntries | AppendResponse))
    return cluster


def test_restart_restores_a_configuration_that_is_newer_than_the_snapshot() -> None:
    cluster = led_by_a()
    cluster.snapshot("b")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.settle()
    cluster.nodes["b"].crash()
    cluster.nodes["b"].start()
    assert cluster["b"].state.configuration.voters == (A, B)


def test_no_change_before_a_committed_joint_configuration_has_ended() -> None:
    cluster = joint_during_transfer()
    cluster.cancel_transfer("a")
    state = cluster["a"].state
    assert state.configuration.is_joint
    assert state.configurations.latest_index <= state.commit
    with pytest.raises(ChangeRejected):
        cluster.change("a", AddLearner(cluster.add("d").member))


def test_new_leader_ends_a_joint_configuration_only_after_a_commit_in_its_term() -> None:
    cluster = joint_during_transfer()
    held = cluster.take()
    cluster.read("a", 2)  # its heartbeat tells b that the joint configuration is committed
    cluster.deliver([*cluster.take(), *held])
    cluster.settle_without(lambda message: isinstance(message, AppendEntries))
    cluster["b"].tick(cluster.now)
    state = cluster["b"].state
    assert (state.leader, state.leadership.established) == (B, False)
    assert state.configuration.is_joint
    cluster.settle()
    assert not state.configuration.is_joint


def test_voter_whose_vote_refusal_has_expired_does_not_count_as_available() -> None:
    """With only that voter left, the leader would have to step down at once."""
    cluster = led_by_a()
    cluster.isolate("c")
    cluster.advance(DRIFT_ALLOWANCE * cluster.settings.vote_refusal_period)
    with pytest.raises(ChangeRejected):
        cluster.change("a", RemoveMember(cluster.nodes["b"].member))


def test_learner_is_added_while_the_voters_lag() -> None:
    cluster = led_by_a()
    cluster.nodes["b"].slow_disk = cluster.nodes["c"].slow_disk = True
    cluster.propose("a", b"x")
    cluster.advance(2 * cluster.settings.minimum_election_timeout)
    cluster.change("a", AddLearner(cluster.add("d").member))
    assert cluster["a"].state.configuration.learners == ("d",)


def test_response_of_an_earlier_term_does_not_count_as_hearing_from_a_member() -> None:
    cluster = led_by_a()
    cluster["a"].observe_term(Term(2), cluster.now)
    cluster.elect("a")
    before = cluster["a"].followers[C]
    cluster.now += 10
    cluster.deliver([AppendResponse(C, A, Term(1), 1, True, Index(1), Index(0), Term(0), 200.0)])
    assert cluster["a"].followers[C] == before


def test_vote_refusals_of_a_replaced_incarnation_do_not_count_for_its_successor() -> None:
    """Only the old c has made a long and firm promise. The new c may vote much earlier."""
    brief = replace(NO_PROMOTION, heartbeat=25.0, minimum_election_timeout=100.0, lease_reads=False)
    cluster = Cluster("a", "b", "c", settings=NO_PROMOTION)
    b, c = cluster.nodes["b"], cluster.nodes["c"]
    b.crash()
    b.settings = brief
    b.start()
    leader = cluster.elect("a")
    cluster.advance(cluster.settings.vote_refusal_period)
    cluster.read("a", 1)
    cluster.settle()
    c.wipe()
    c.settings = brief
    c.start()
    for change in (ReplaceIncarnation(c.member), PromoteLearner(c.member)):
        cluster.change("a", change)
        cluster.settle()
    assert leader.lease_until is None
    assert leader.quorum_until is not None
    assert leader.quorum_until <= cluster.now + brief.vote_refusal_period
