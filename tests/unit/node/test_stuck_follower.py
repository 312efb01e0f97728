"""When a follower counts as stuck, which makes its watches move to another agent."""

from raftq_k8s.node.histograms import NodeHistograms
from raftq_k8s.node.leadership import FailoverHistory
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.messages import AppendEntries
from raftq_k8s.raft.output import LeadershipState


def follower_at(index):
    history = FailoverHistory("b", 0.0, NodeHistograms().election, RaftConfig())
    history.applied(index, 1)
    return history


def hear(history, commit, now):
    heartbeat = AppendEntries("a", "b", 1, 1, 5, 1, commit, (), 0)
    history.message_received(heartbeat, LeadershipState("follower", 1, "a", established=False), now)


def test_follower_of_an_idle_leader_is_not_stuck():
    history = follower_at(5)
    hear(history, commit=5, now=100.0)
    assert history.stuck_since is None


def test_follower_is_stuck_from_the_first_commit_that_it_does_not_apply():
    history = follower_at(5)
    hear(history, commit=6, now=100.0)
    history.applied(5, 1)  # as after a leader change
    hear(history, commit=7, now=200.0)
    assert history.stuck_since == 100.0


def test_follower_that_lags_but_applies_is_not_stuck():
    history = follower_at(5)
    hear(history, commit=900, now=100.0)
    history.applied(6, 1)
    assert history.stuck_since is None
