"""Elections. The numbers in the names are those of the scenarios in `tests/scenarios.md`."""

from copy import replace
from itertools import pairwise

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import BootstrapRecord, Hello
from raftq_k8s.raft.messages import VoteRequest, VoteResponse
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import ClusterId, Incarnation, Index, MemberId, Term
from tests.support.raft.raft_cluster import Cluster, answer_of, heartbeat, request_vote

A, B, C = MemberId("a"), MemberId("b"), MemberId("c")


def after_refusal_period(*names: str, settings: RaftConfig | None = None) -> Cluster:
    """A cluster whose refusal periods after the start are over, and where no member is eligible."""
    cluster = Cluster(*names, settings=settings)
    for node in cluster.live:
        node.core.set_eligible(False, cluster.now)
    cluster.advance(cluster.settings.vote_refusal_period + 5)
    return cluster


def campaign(cluster: Cluster, name: str, role: str) -> None:
    """Let time pass until that member has the role."""
    cluster[name].set_eligible(True, cluster.now)
    for _ in range(200):
        if cluster[name].state.leadership.role == role:
            return
        cluster.advance(5)
    raise AssertionError(f"{name} never became {role}: {cluster.describe()}")


def candidate_a(term: int) -> Cluster:
    """a is isolated and a candidate in this term. Its own vote is synced."""
    cluster = after_refusal_period("a", "b", "c")
    cluster.isolate("a")
    for each in range(1, term + 1):
        campaign(cluster, "a", "pre-candidate")
        cluster["a"].step(VoteResponse(B, A, Term(each), True, True, 0.0), cluster.now)
    cluster.settle()
    return cluster


@pytest.mark.parametrize("role", ["follower", "pre-candidate", "candidate", "leader"])
def test_01_update_term_from_message(role: str) -> None:
    cluster = Cluster("a", "b", "c")
    if role == "leader":
        cluster.elect("a")
    elif role != "follower":
        cluster.isolate("a")
        campaign(cluster, "a", "pre-candidate")
        if role == "candidate":
            cluster["a"].step(VoteResponse(B, A, Term(1), True, True, 0.0), cluster.now)
    assert cluster["a"].state.leadership.role == role
    cluster["a"].step(heartbeat("b", "a", 7), cluster.now)
    assert cluster["a"].state.leadership == LeadershipState("follower", Term(7), B, False)


def test_02_reject_stale_term() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["b"].observe_term(Term(9), cluster.now)
    before = cluster["b"].state.leadership, cluster["b"].state.log.last_index, cluster["b"].state.commit
    for stale in (
        heartbeat("a", "b", 3),
        request_vote("a", "b", 3, last=9, last_term=3),
        VoteResponse(A, B, Term(3), True, False, 0.0),
    ):
        cluster["b"].step(stale, cluster.now)
    assert (cluster["b"].state.leadership, cluster["b"].state.log.last_index, cluster["b"].state.commit) == before


def test_vote_of_an_earlier_term_does_not_elect() -> None:
    cluster = candidate_a(term=2)
    cluster["a"].step(VoteResponse(B, A, Term(1), True, False, 0.0), cluster.now)
    assert cluster["a"].state.leadership.role == "candidate"
    cluster["a"].step(VoteResponse(B, A, Term(2), True, False, 0.0), cluster.now)
    assert cluster["a"].state.leadership.role == "leader"


def test_pre_vote_of_an_earlier_term_starts_no_election() -> None:
    """The higher term would depose a leader that was elected since."""
    cluster = candidate_a(term=1)
    campaign(cluster, "a", "pre-candidate")
    cluster["a"].step(VoteResponse(B, A, Term(1), True, True, 0.0), cluster.now)
    assert cluster["a"].state.leadership == LeadershipState("pre-candidate", Term(1), None, False)


def test_request_of_an_earlier_term_gets_no_vote() -> None:
    """The response carries the voter's term, so it would count in an election that it was not meant for."""
    cluster = after_refusal_period("a", "b", "c")
    cluster["a"].observe_term(Term(5), cluster.now)
    cluster["a"].step(request_vote("b", "a", 3), cluster.now)
    assert not answer_of(cluster, "a").granted


def test_03_start_as_follower() -> None:
    cluster = Cluster("a", "b", "c")
    assert {node.core.state.leadership.role for node in cluster.live} == {"follower"}
    cluster.elect("a")
    cluster.nodes["a"].crash()
    cluster.nodes["a"].start()
    assert cluster["a"].state.leadership == LeadershipState("follower", Term(1), None, False)


@pytest.mark.parametrize(("size", "granted"), [(size, granted) for size in range(1, 10) for granted in range(size)])
def test_04_election_in_one_round(size: int, granted: int) -> None:
    """With `granted` votes from others, and refusals or silence from the rest, the election is won, lost or pending."""
    names = "abcdefghi"[:size]
    majority = size // 2 + 1
    for others_refuse in (False, True):
        cluster = after_refusal_period(*names)
        candidate = cluster["a"]
        candidate.set_eligible(True, cluster.now)
        while candidate.state.leadership.role == "follower" and not candidate.state.elections["won"]:
            cluster.now += 5
            candidate.tick(cluster.now)
        for pre_vote in (True, False):
            cluster.nodes["a"].collect()
            cluster.nodes["a"].sync()
            term = Term(1)
            for number, peer in enumerate(names[1:], start=1):
                grant = pre_vote or number <= granted
                if grant or others_refuse:
                    response = VoteResponse(MemberId(peer), A, term, grant, pre_vote, 0.0)
                    candidate.step(response, cluster.now)
        cluster.nodes["a"].collect()
        cluster.nodes["a"].sync()
        if granted + 1 >= majority:
            assert candidate.state.leadership.role == "leader"
        elif others_refuse:
            assert candidate.state.leadership.role == "follower"
            assert candidate.state.elections["lost"] == 1
        else:
            assert candidate.state.leadership.role == "candidate"


def test_05_follower_vote() -> None:
    cluster = after_refusal_period("a", "b", "c")
    for request, granted in (
        (request_vote("b", "a", 2), True),
        (request_vote("c", "a", 2), False),
        (request_vote("b", "a", 2), True),
        (request_vote("c", "a", 3), True),
        (request_vote("b", "a", 2), False),
    ):
        cluster["a"].step(request, cluster.now)
        assert answer_of(cluster, "a").granted is granted, request


def test_05_vote_survives_restart() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster["a"].step(request_vote("b", "a", 2), cluster.now)
    assert answer_of(cluster, "a").granted
    cluster.nodes["a"].crash()
    cluster.nodes["a"].start()
    cluster["a"].set_eligible(False, cluster.now)
    cluster.advance(cluster.settings.vote_refusal_period + 5)
    cluster["a"].step(request_vote("c", "a", 2), cluster.now)
    assert not answer_of(cluster, "a").granted


def test_05_vote_is_synced_before_it_is_sent() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster["a"].step(request_vote("b", "a", 2), cluster.now)
    cluster.nodes["a"].collect()
    assert not cluster.wire
    assert answer_of(cluster, "a").granted


def test_05_vote_in_known_term_is_synced() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster["a"].observe_term(Term(2), cluster.now)
    cluster.settle()
    cluster["a"].step(request_vote("b", "a", 2), cluster.now)
    cluster.nodes["a"].collect()
    assert not cluster.wire
    assert answer_of(cluster, "a").granted
    assert cluster.nodes["a"].disk.hard_state.vote == "b"


def test_05_repeated_vote_waits_for_the_write() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster.nodes["a"].slow_disk = True
    for _ in range(2):
        cluster["a"].step(request_vote("b", "a", 2), cluster.now)
        cluster.nodes["a"].collect()
    assert not cluster.wire
    cluster.nodes["a"].sync()
    assert [m.granted for m in cluster.take() if isinstance(m, VoteResponse)] == [True, True]


def test_05_candidate_syncs_own_vote_first() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster.nodes["a"].slow_disk = True
    campaign(cluster, "a", "candidate")
    assert cluster["b"].state.leadership.term == 0
    cluster.nodes["a"].slow_disk = False
    cluster.settle()
    assert cluster["a"].state.leadership.role == "leader"


def test_candidate_refuses_a_rival_of_its_term_and_stays_a_candidate() -> None:
    cluster = candidate_a(term=1)
    cluster["a"].step(request_vote("c", "a", 1), cluster.now)
    assert not answer_of(cluster, "a").granted
    assert cluster["a"].state.leadership.role == "candidate"


def test_candidate_that_gets_no_answer_tries_again_after_an_election_timeout() -> None:
    cluster = candidate_a(term=1)
    cluster.heal()
    cluster.advance(cluster.settings.maximum_election_timeout)
    assert cluster.leader() == "a"


def test_06_candidate_fallback() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster.isolate("a")
    campaign(cluster, "a", "pre-candidate")
    cluster["a"].step(VoteResponse(B, A, Term(1), True, True, 0.0), cluster.now)
    assert cluster["a"].state.leadership.role == "candidate"
    cluster["a"].step(heartbeat("b", "a", 1), cluster.now)
    assert cluster["a"].state.leadership == LeadershipState("follower", Term(1), B, False)


def test_07_timeout_randomised() -> None:
    """Election timeouts of members that start together are spread over the whole range."""
    settings = RaftConfig()
    times = []
    for seed in range(0, 3000, 3):
        cluster = Cluster("a", "b", "c", settings=settings, seed=seed)
        times.append([node.core.wake_at - cluster.now for node in cluster.live])
    flat = sorted(time for trio in times for time in trio)
    assert settings.minimum_election_timeout <= flat[0] < settings.minimum_election_timeout + 10
    assert settings.maximum_election_timeout - 10 < flat[-1] <= settings.maximum_election_timeout
    middle = (settings.minimum_election_timeout + settings.maximum_election_timeout) / 2
    assert abs(flat[len(flat) // 2] - middle) < 0.1 * middle
    collisions = sum(any(b - a < 5 for a, b in pairwise(sorted(trio))) for trio in times)
    assert collisions / len(times) < 0.06


@pytest.mark.parametrize(
    ("last", "last_term", "granted"),
    [(3, 1, False), (2, 2, True), (1, 2, False), (2, 3, True), (1, 3, True), (9, 1, False), (3, 2, True)],
)
def test_08_voter(last: int, last_term: int, granted: bool) -> None:
    """The voter's log ends with entry 2 of term 2. A candidate needs a higher last term, or the same and at least
    that length."""
    cluster = after_refusal_period("a", "b", "c")
    cluster.elect("b")
    cluster["b"].observe_term(Term(1), cluster.now)
    cluster.nodes["b"].crash()
    cluster.elect("c")
    cluster.nodes["c"].crash()
    assert (cluster["a"].state.log.last_index, cluster["a"].state.leadership.term) == (2, 2)
    cluster["a"].set_eligible(False, cluster.now)
    cluster.advance(cluster.settings.vote_refusal_period + 5)
    for pre in (True, False):
        cluster["a"].step(request_vote("b", "a", 5, last=last, last_term=last_term, pre=pre), cluster.now)
        assert answer_of(cluster, "a").granted is granted


def test_16_duelling_candidates() -> None:
    """Two members that wake at the same instant do not split the votes."""
    for seed in range(20):
        cluster = Cluster("a", "b", "c", seed=seed)
        cluster.nodes["c"].crash()
        cluster.advance(cluster.settings.minimum_election_timeout)
        for node in cluster.live:
            node.core.state.election_at = cluster.now
        cluster.advance(4 * cluster.settings.maximum_election_timeout)
        assert cluster.leader() is not None
        assert cluster[cluster.leader() or ""].state.leadership.term == 1


def test_16_longer_log_is_elected_whatever_the_names() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("c")
    cluster.isolate("a")
    cluster.propose("c", b"x")
    cluster.advance(100)
    cluster.nodes["c"].crash()
    cluster.heal()
    cluster.advance(cluster.settings.minimum_election_timeout)
    for node in cluster.live:
        node.core.state.election_at = cluster.now
    cluster.advance(20)
    assert cluster.leader() == "b"


def test_16_duelling_pre_candidates_keep_terms() -> None:
    """A member that cannot win repeats its pre-vote, and no term changes."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.isolate("b")
    cluster.advance(20 * cluster.settings.maximum_election_timeout)
    assert cluster["b"].state.leadership.term == cluster["a"].state.leadership.term == 1


@pytest.mark.parametrize(("other", "role"), [("a", "follower"), ("c", "pre-candidate")])
def test_16_pre_candidate_gives_way_to_lower_name(other: str, role: str) -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster.nodes["a"].crash()
    cluster.nodes["c"].crash()
    campaign(cluster, "b", "pre-candidate")
    cluster["b"].step(request_vote(other, "b", 1, pre=True), cluster.now)
    assert answer_of(cluster, "b").granted
    assert cluster["b"].state.leadership.role == role


def test_68_voter_with_slow_disk_yields_once_to_repeated_pre_votes() -> None:
    """The other one may never win, as it hears no answer."""
    cluster = after_refusal_period("a", "b", "c")
    cluster["b"].state.outbox.last_sync_time = 300.0
    cluster.isolate("b")
    cluster["b"].set_eligible(True, cluster.now)
    for _ in range(30):
        cluster["b"].step(request_vote("c", "b", 1, pre=True), cluster.now)
        cluster.advance(100)
        if cluster["b"].state.leadership.role == "pre-candidate":
            return
    pytest.fail("it never asks for votes itself")


def test_voter_with_slow_disk_stops_yielding_once_it_hears_from_the_winner() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster["b"].state.outbox.last_sync_time = 2500.0
    cluster.elect("a")
    cluster.nodes["a"].crash()
    cluster["c"].set_eligible(False, cluster.now)
    cluster.advance(2 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() == "b"


def test_68_candidate_waits_for_its_own_write() -> None:
    """Its disk was idle, and turns out to be slow only now."""
    cluster = after_refusal_period("a", "b", "c")
    cluster.nodes["a"].slow_disk = True
    campaign(cluster, "a", "candidate")
    cluster.advance(3 * cluster.settings.maximum_election_timeout)
    cluster.nodes["a"].slow_disk = False
    cluster.settle()
    assert cluster["a"].state.leadership == LeadershipState("leader", Term(1), A, True)


def test_19_late_self_vote() -> None:
    """A candidate's own vote is synced after it has lost the election: it does not become leader."""
    cluster = after_refusal_period("a", "b", "c")
    cluster.nodes["a"].slow_disk = True
    campaign(cluster, "a", "candidate")
    cluster["a"].step(VoteResponse(B, A, Term(1), True, False, 0.0), cluster.now)
    cluster["a"].step(heartbeat("c", "a", 2), cluster.now)
    cluster.nodes["a"].collect()
    cluster.nodes["a"].slow_disk = False
    cluster.nodes["a"].sync()
    assert cluster["a"].state.leadership == LeadershipState("follower", Term(2), C, False)
    assert cluster["a"].state.elections["won"] == 0


def test_23_free_stuck_candidate() -> None:
    """A member with a higher term cannot follow the leader. The leader learns that term, and the next election is
    above it."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["c"].observe_term(Term(5), cluster.now)
    cluster.settle()
    cluster.advance(3 * cluster.settings.maximum_election_timeout)
    assert {node.core.state.leadership.term for node in cluster.live} == {6}
    assert cluster[cluster.leader() or ""].state.leadership.established


def test_24_pre_vote_no_disruption() -> None:
    """A member returns from a long partition with an old log, and campaigns at once. The leader keeps its term."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.isolate("c")
    cluster.advance(5 * cluster.settings.maximum_election_timeout)
    cluster.propose("a", b"meanwhile")
    cluster.settle()
    cluster.heal()
    cluster["c"].state.election_at = cluster.now
    cluster.advance(cluster.settings.maximum_election_timeout)
    assert cluster["a"].state.leadership == LeadershipState("leader", Term(1), A, True)
    assert cluster["c"].state.leadership == LeadershipState("follower", Term(1), A, False)
    assert cluster.nodes["c"].commands == [b"meanwhile"]


def test_24_known_term_does_not_end_vote_refusal() -> None:
    """The voter heard a leader of term 1, and then learned of term 2 without voting. It still refuses votes."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    cluster["b"].observe_term(Term(2), cluster.now)
    cluster.settle()
    cluster["b"].step(request_vote("c", "b", 2, last=99, last_term=1), cluster.now)
    answer = answer_of(cluster, "b")
    assert not answer.granted
    assert 0 < answer.refusal_remaining <= cluster.settings.vote_refusal_period


def test_24_earlier_vote_is_repeated_while_refusing() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["b"].step(request_vote("a", "b", 1, last=1, last_term=1), cluster.now)
    assert answer_of(cluster, "b").granted


def test_earlier_vote_does_not_let_its_candidate_into_a_later_term_while_refusing() -> None:
    """b voted for c, but a has won that term, and its lease relies on b."""
    cluster = after_refusal_period("a", "b", "c")
    cluster["b"].step(request_vote("c", "b", 1), cluster.now)
    assert answer_of(cluster, "b").granted
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    cluster["b"].step(request_vote("c", "b", 2), cluster.now)
    assert not answer_of(cluster, "b").granted
    assert cluster["b"].state.leadership == LeadershipState("follower", Term(1), A, False)


@pytest.mark.parametrize("pre", [True, False])
def test_24_voter_refuses_votes_while_it_hears_a_leader(pre: bool) -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    for voter in ("a", "b"):
        cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
        cluster[voter].step(request_vote("c", voter, 9, last=99, last_term=8, pre=pre), cluster.now)
        answer = answer_of(cluster, voter)
        assert not answer.granted
        assert 0 < answer.refusal_remaining <= cluster.settings.vote_refusal_period
        assert cluster[voter].state.leadership.term == 1


def test_25_pre_vote_mixed_terms() -> None:
    """The member with the longest log has the lowest term, and the one with the highest term the shortest log."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.nodes["c"].crash()
    cluster.propose("a", b"x")
    cluster.settle()
    cluster.nodes["a"].crash()
    cluster.nodes["c"].start()
    cluster["c"].observe_term(Term(8), cluster.now)
    cluster.advance(6 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() == "b"
    assert cluster.nodes["c"].commands == [b"x"]


def test_56_refused_pre_vote_retry() -> None:
    """c heard the leader 100 ms later than b. b's pre-vote is refused, and repeated when c's refusal period ends."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.advance(cluster.settings.heartbeat)
    cluster.nodes["a"].crash()
    cluster["c"].set_eligible(False, cluster.now)
    cluster.now += 100
    cluster["c"].step(heartbeat("a", "c", 1), cluster.now)
    heard = cluster.now
    cluster["b"].peer_lost(A, cluster.now)
    cluster.settle()
    while cluster["b"].state.leadership.role == "follower":
        cluster.advance(5)
    assert cluster.now < heard + cluster.settings.vote_refusal_period - 20, (
        "b repeats it before the end of c's refusal period"
    )
    cluster.advance(heard + 1.1 * cluster.settings.vote_refusal_period - cluster.now)
    assert cluster["b"].state.leadership.role == "leader"


def test_56_refusal_of_new_voter_in_term_0_counts() -> None:
    """Its term is 0, and it refuses votes after its start like any other."""
    cluster = Cluster("a", "b", "c")
    cluster["a"].state.election_at = cluster.now
    cluster.isolate("c")
    cluster.advance(5)
    assert not dict(cluster["a"].state.ignored_messages)
    assert cluster["a"].wake_at <= cluster.now + 1.1 * cluster.settings.vote_refusal_period


def test_56_killed_leader_is_replaced_after_refusal_period() -> None:
    for seed in range(50):
        cluster = Cluster("a", "b", "c", seed=seed)
        cluster.elect("b")
        cluster.advance(cluster.settings.heartbeat + 5 * (seed % 10))
        cluster.nodes["b"].crash()
        killed = cluster.now
        for node in cluster.live:
            node.core.peer_lost(B, cluster.now)
        while cluster.leader() is None:
            cluster.advance(5)
        assert cluster.now - killed <= 1.3 * cluster.settings.vote_refusal_period


def test_67_observed_term() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["a"].observe_term(Term(40), cluster.now)
    assert cluster["a"].state.leadership == LeadershipState("follower", Term(40), None, False)
    cluster.advance(3 * cluster.settings.maximum_election_timeout)
    assert cluster[cluster.leader() or ""].state.leadership.term > 40


def test_leader_that_observes_its_own_term_keeps_leading() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a").observe_term(Term(1), cluster.now)
    assert cluster["a"].state.leadership == LeadershipState("leader", Term(1), A, True)


def test_67_implausible_observed_term_is_ignored() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    for term in (1 << 63, (1 << 62) - 1, 2 + (1 << 32)):
        cluster["a"].observe_term(Term(term), cluster.now)
    assert cluster["a"].state.leadership.established
    assert cluster["a"].state.ignored_messages["invalid-message"] == 3


def test_ineligible_nodes_elect_none_of_themselves() -> None:
    cluster = Cluster("a", "b", "c")
    for node in cluster.live:
        node.core.set_eligible(node.name == "c", cluster.now)
    cluster.advance(3 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() == "c"
    cluster.nodes["c"].crash()
    cluster.advance(10 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() is None


def test_ineligible_node_waits_for_another_timeout_instead_of_spinning() -> None:
    cluster = after_refusal_period("a", "b", "c")
    cluster.now = cluster["a"].wake_at
    cluster["a"].tick(cluster.now)
    assert cluster["a"].wake_at > cluster.now


def test_former_leader_campaigns_although_a_peer_has_started_another_cluster() -> None:
    """a has known no leader but itself. Its cluster is running, so the other cluster must not stop it."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    hello = cluster.nodes["c"].hello
    cluster.nodes["c"].crash()
    record = BootstrapRecord(ClusterId("recovered"), (cluster.nodes["c"].member,), Term(1000))
    identity = replace(hello.identity, cluster=record.cluster)
    cluster["a"].step(Hello(1, 1, identity, record, "", Term(1001)), cluster.now)
    cluster["a"].observe_term(Term(2), cluster.now)
    assert cluster.elect("a").state.term == 3


def test_member_with_lost_volume_does_not_vote() -> None:
    cluster = after_refusal_period("a", "b", "c")
    request = VoteRequest(B, A, Term(2), Incarnation("another"), Index(9), Term(1), pre_vote=False)
    cluster["a"].step(request, cluster.now)
    cluster.settle()
    assert not cluster.take()
    assert cluster["a"].state.ignored_messages == {"incarnation": 1}
