"""A quorum elects a leader even if its only eligible member has missed a membership change.

In these tests, `a` is the lost leader, `b` is eligible, and `w` is ineligible.
"""

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import AddLearner, PromoteLearner, ReplaceIncarnation, ReplaceVoters
from raftq_k8s.raft.messages import VoteRequest, VoteResponse
from raftq_k8s.raft.types import FOREVER, MemberId, Term
from tests.support.raft.raft_cluster import Cluster

SETTINGS = RaftConfig(lease_reads=True, max_voters=1)  # no learner is promoted automatically
TIMEOUT = SETTINGS.maximum_election_timeout


def led_by_a(voters: str, learner: str = "") -> Cluster:
    cluster = Cluster(*voters, settings=SETTINGS)
    cluster.elect("a")
    if learner:
        cluster.change("a", AddLearner(cluster.add(learner).member))
    cluster.advance(100)
    return cluster


def promote(cluster: Cluster, name: str) -> None:
    cluster.change("a", PromoteLearner(cluster.nodes[name].member))
    cluster.settle()


def lose(cluster: Cluster, names: str) -> None:
    for name in names:
        cluster.nodes[name].crash()
    cluster.heal()
    for node in cluster.live:
        node.core.set_eligible(node.name == "b", cluster.now)


def assert_b_leads_after_one_extra_term(cluster: Cluster) -> None:
    cluster.advance_until_agreed(10 * TIMEOUT)
    assert cluster["b"].state.leadership.established, cluster.describe()
    assert cluster["b"].state.term == 3


def requests_at_timeout(cluster: Cluster, name: str) -> list[VoteRequest]:
    cluster.now += TIMEOUT
    cluster[name].tick(cluster.now)
    cluster.nodes[name].collect()
    return cluster.take(lambda message: isinstance(message, VoteRequest))


@pytest.mark.parametrize(("voters", "learner"), [("aw", "b"), ("ab", "w")])
def test_member_that_missed_a_promotion_is_elected(voters: str, learner: str) -> None:
    cluster = led_by_a(voters, learner)
    cluster.isolate("b")
    promote(cluster, learner)
    lose(cluster, "a")
    assert_b_leads_after_one_extra_term(cluster)


def test_member_that_missed_a_joint_configuration_is_elected() -> None:
    cluster = led_by_a("acw", "b")
    cluster.isolate("b")
    cluster.change("a", ReplaceVoters(tuple(cluster.nodes[name].member for name in "abw")))
    cluster.deliver()  # c and w get the joint configuration, but not the one that ends it
    lose(cluster, "a")
    assert cluster["w"].state.configuration.is_joint
    cluster.advance(10 * TIMEOUT)
    assert cluster["b"].state.leadership.established, cluster.describe()


def test_member_that_never_heard_of_the_ineligible_voter_is_elected() -> None:
    cluster = led_by_a("abc")
    cluster.cut.add(("a", "b"))
    cluster.change("a", AddLearner(cluster.add("w").member))
    cluster.advance(100)
    promote(cluster, "w")
    cluster.change("a", ReplaceVoters(tuple(cluster.nodes[name].member for name in "abw")))
    cluster.settle()
    lose(cluster, "ac")
    assert_b_leads_after_one_extra_term(cluster)


def test_member_that_knows_only_the_previous_volume_of_the_ineligible_voter_is_elected() -> None:
    cluster = led_by_a("abcw")
    cluster.cut.add(("a", "b"))
    cluster.nodes["w"].wipe()
    cluster.nodes["w"].start()
    cluster.change("a", ReplaceIncarnation(cluster.nodes["w"].member))
    cluster.advance(100)
    cluster.change("a", ReplaceVoters(tuple(cluster.nodes[name].member for name in "abw")))
    cluster.settle()
    lose(cluster, "ac")
    assert_b_leads_after_one_extra_term(cluster)


def test_learner_that_was_not_promoted_starts_no_election() -> None:
    cluster = led_by_a("acw", "b")
    lose(cluster, "a")
    cluster.advance(5 * TIMEOUT)
    for node in cluster.live:
        assert node.core.state.term == 1
        assert not any(node.core.state.elections.values())


def test_new_volume_of_a_voter_starts_no_election() -> None:
    cluster = led_by_a("abw")
    cluster.nodes["b"].wipe()
    cluster.nodes["b"].start()
    cluster.nodes["a"].crash()
    cluster.nodes["a"].start()
    lose(cluster, "")
    cluster.advance(10 * TIMEOUT)
    assert {node.core.state.term for node in cluster.live} <= {0, 1}


def test_member_that_hears_no_leader_does_not_disturb_one() -> None:
    cluster = led_by_a("aw", "b")
    cluster.cut.add(("a", "b"))
    promote(cluster, "b")
    cluster["w"].set_eligible(False, cluster.now)
    cluster.advance(5 * TIMEOUT)
    assert cluster.leaders == {1: "a"}
    assert cluster["a"].lease_until > cluster.now
    assert cluster["w"].state.turning_down_since == FOREVER


def test_offer_does_not_delay_a_voter_whose_log_is_no_longer() -> None:
    cluster = led_by_a("acd", "b")
    cluster.nodes["a"].crash()
    requests_at_timeout(cluster, "c")
    cluster.deliver(requests_at_timeout(cluster, "b"))
    assert cluster["c"].state.leadership.role == "pre-candidate"


def test_answer_of_a_learner_does_not_change_the_timing_of_an_election() -> None:
    cluster = led_by_a("abc", "l")
    requests_at_timeout(cluster, "b")
    state = cluster["b"].state
    election_at = state.election_at
    cluster["b"].step(VoteResponse(MemberId("l"), MemberId("b"), Term(1), False, True, 1.0, 5000.0), cluster.now)
    assert (state.election_at, state.role.voters_sync_time) == (election_at, 0.0)


def test_voters_get_only_the_real_pre_vote() -> None:
    requests = requests_at_timeout(led_by_a("abc", "l"), "b")
    assert [(each.destination, each.last_index) for each in requests] == [("a", 2), ("c", 2), ("l", 0)]


@pytest.mark.parametrize("obstacle", ["ineligible", "looking for other clusters"])
def test_learner_that_could_not_campaign_as_a_voter_makes_no_offer(obstacle: str) -> None:
    cluster = led_by_a("aw", "b")
    cluster.nodes["b"].crash()
    cluster.nodes["b"].start()
    if obstacle == "ineligible":
        cluster["b"].set_eligible(False, cluster.now)
    else:
        cluster["b"].state.meets_peers_until = FOREVER
    assert requests_at_timeout(cluster, "b") == []
