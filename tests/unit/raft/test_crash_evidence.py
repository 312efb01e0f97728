"""Crash evidence: what it ends, what it does not, and how soon the followers elect another leader."""

from copy import replace

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import AddLearner, Identity, RemoveMember
from raftq_k8s.raft.messages import VoteRequest
from raftq_k8s.raft.types import MemberId
from tests.support.raft.raft_cluster import STEP, Cluster, Node, answer_of, heartbeat, request_vote

SETTINGS = RaftConfig(minimum_election_timeout=1000, maximum_election_timeout=2000)
A = MemberId("a")


def led_by_a(*names: str, settings: RaftConfig = SETTINGS) -> Cluster:
    cluster = Cluster(*(names or "abc"), settings=settings)
    cluster.elect("a")
    cluster.advance(500)
    return cluster


def kill(cluster: Cluster, name: str) -> None:
    """Kill a process. All others get evidence at once."""
    process = cluster.nodes[name].identity
    cluster.nodes[name].crash()
    for node in cluster.live:
        node.core.peer_lost(process.member, cluster.now)
        node.core.peer_crashed(process, cluster.now)


def refuses(cluster: Cluster, voter: str) -> bool:
    """Whether the voter refuses a pre-vote to a candidate with a longer log."""
    cluster[voter].step(request_vote("c", voter, 9, last=99, last_term=8, pre=True), cluster.now)
    return not answer_of(cluster, voter).granted


@pytest.mark.parametrize("size", [3, 4, 5])
def test_crashed_leader_is_replaced_within_a_few_turns(size: int) -> None:
    cluster = led_by_a(*"abcde"[:size])
    kill(cluster, "a")
    cluster.advance(30)
    assert cluster.leader() is not None


def test_next_leader_that_crashes_is_replaced_as_fast() -> None:
    cluster = led_by_a(*"abcde")
    kill(cluster, "a")
    cluster.advance(30)
    kill(cluster, cluster.leader() or "")
    cluster.advance(60)
    assert cluster.leader() is not None


def test_follower_with_shorter_log_leaves_the_next_turn_to_others() -> None:
    """The first in turn lacks an entry, and cannot win."""
    cluster = led_by_a()
    cluster.isolate("b")
    cluster.propose("a", b"x")
    cluster.settle()
    cluster.heal()
    kill(cluster, "a")
    cluster.advance(60)
    assert cluster.leader() == "c"


def test_candidate_repeats_its_request_until_others_have_their_evidence() -> None:
    cluster = led_by_a()
    process = cluster.nodes["a"].identity
    cluster.nodes["a"].crash()
    cluster["b"].peer_crashed(process, cluster.now)
    cluster.advance(100)
    assert cluster.leader() is None
    cluster["c"].peer_crashed(process, cluster.now)
    cluster["c"].set_eligible(False, cluster.now)
    cluster.advance(200)
    assert cluster.leader() == "b"


def test_early_retries_do_not_interrupt_the_election_on_a_slow_network() -> None:
    """A round trip takes 100 ms, which is longer than the turns of all voters together."""
    cluster = led_by_a()
    kill(cluster, "a")
    for _ in range(10):
        in_flight = cluster.take()
        for _ in range(10):
            cluster.now += STEP
            for node in cluster.live:
                node.core.tick(cluster.now)
                node.collect()
            cluster.sync()
        cluster.deliver(in_flight)
    assert cluster.leader() is not None
    assert {node.core.state.term for node in cluster.live} == {2}


def test_leadership_can_be_transferred_right_after_a_failover() -> None:
    cluster = led_by_a()
    kill(cluster, "a")
    cluster.advance(30)
    cluster["b"].transfer(MemberId("c"), cluster.now)
    cluster.advance(30)
    assert cluster.leader() == "c"


def test_voter_with_uncommitted_removal_campaigns_after_a_crash() -> None:
    cluster = led_by_a()
    cluster.isolate("c")
    cluster.change("a", RemoveMember(cluster.nodes["b"].member))
    cluster.settle()
    kill(cluster, "a")
    cluster.now = cluster["b"].wake_at
    cluster["b"].tick(cluster.now)
    assert cluster["b"].state.leadership.role == "pre-candidate"


def test_evidence_at_one_follower_elects_nobody() -> None:
    """The connection to the leader is refused by a firewall, and the other follower still hears the leader."""
    cluster = led_by_a()
    cluster.cut = {("a", "b"), ("b", "a")}
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    cluster.advance(5 * SETTINGS.maximum_election_timeout)
    assert cluster["a"].state.leadership.established
    assert cluster["c"].state.term == 1


def test_evidence_ends_only_the_refusal_that_this_process_began() -> None:
    cluster = led_by_a()
    another = Identity(None, A, cluster.nodes["a"].incarnation, cluster.nodes["a"].identity.generation - 1, "old")
    for process in (another, cluster.nodes["c"].identity):
        cluster["b"].peer_crashed(process, cluster.now)
        assert refuses(cluster, "b")
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    assert not refuses(cluster, "b")


def test_evidence_about_later_leader_leaves_refusal_begun_by_earlier_one() -> None:
    cluster = led_by_a()
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    cluster.now += 100
    cluster["b"].step(heartbeat("c", "b", 2), cluster.now)
    cluster["b"].peer_crashed(cluster.nodes["c"].identity, cluster.now)
    assert refuses(cluster, "b")
    cluster.now += SETTINGS.vote_refusal_period - 100
    assert not refuses(cluster, "b")


def test_refusal_after_own_start_is_never_ended() -> None:
    cluster = led_by_a()
    cluster.nodes["b"].crash()
    cluster.nodes["b"].start()
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    assert refuses(cluster, "b")
    cluster.now += SETTINGS.vote_refusal_period
    assert not refuses(cluster, "b")


def test_evidence_before_the_first_heartbeat_is_ignored() -> None:
    cluster = Cluster("a", "b", "c", settings=SETTINGS)
    kill(cluster, "a")
    assert refuses(cluster, "b")


def test_later_process_of_the_leader_is_evidence() -> None:
    cluster = led_by_a()
    leader: Node = cluster.nodes["a"]
    leader.crash()
    leader.start()
    cluster["b"].state.accepted[A] = cluster["b"].state.crash_evidence.heard or leader.identity
    cluster["b"].step(leader.hello, cluster.now)
    assert not refuses(cluster, "b")


def test_rejected_process_is_no_evidence() -> None:
    """It may run on a copy of the leader's volume."""
    cluster = led_by_a()
    hello = cluster.nodes["a"].hello
    later = replace(hello.identity, generation=hello.identity.generation + 1, boot="copy")
    cluster["b"].step(replace(hello, identity=later, protocol_min=99, protocol_max=99), cluster.now)
    assert refuses(cluster, "b")


def test_leader_that_reconnected_is_the_same_process() -> None:
    cluster = led_by_a()
    hello = cluster.nodes["a"].hello
    cluster["b"].step(replace(hello, identity=replace(hello.identity)), cluster.now)
    cluster.settle()
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    assert not refuses(cluster, "b")


def test_learner_with_evidence_asks_for_no_votes() -> None:
    cluster = led_by_a()
    learner = cluster.add("d")
    cluster.change("a", AddLearner(learner.member))
    cluster.settle()
    learner.core.peer_crashed(cluster.nodes["a"].identity, cluster.now)
    learner.core.tick(cluster.now + 100)
    assert learner.core.state.leadership.role == "follower"


def test_repeated_evidence_interrupts_no_election() -> None:
    """The process is restarted while the others elect."""
    cluster = led_by_a()
    process = cluster.nodes["a"].identity
    cluster["b"].peer_crashed(process, cluster.now)
    cluster["b"].step(request_vote("c", "b", 2, last=9, last_term=1), cluster.now)
    election_at = cluster["b"].state.election_at
    cluster["b"].peer_crashed(process, cluster.now)
    assert cluster["b"].state.election_at == election_at


def test_evidence_interrupts_no_leadership_transfer() -> None:
    """The previous leader stops as soon as it has transferred leadership."""
    cluster = led_by_a()
    cluster["a"].transfer(MemberId("b"), cluster.now)
    cluster.settle_without(lambda message: isinstance(message, VoteRequest))
    election_at = cluster["b"].state.election_at
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    assert cluster["b"].state.leadership.role == "candidate"
    assert cluster["b"].state.election_at == election_at


def test_process_that_is_heard_again_is_not_suspected_twice() -> None:
    cluster = led_by_a()
    process = cluster.nodes["a"].identity
    cluster["b"].peer_crashed(process, cluster.now)
    cluster["b"].step(heartbeat("a", "b", 1), cluster.now)
    assert cluster["b"].state.ignored_messages["false-crash-evidence"] == 1
    cluster["b"].peer_crashed(process, cluster.now)
    assert refuses(cluster, "b")


def test_voter_with_lease_reads_ignores_evidence() -> None:
    cluster = led_by_a(settings=RaftConfig(lease_reads=True))
    cluster["b"].peer_crashed(cluster.nodes["a"].identity, cluster.now)
    assert refuses(cluster, "b")


@pytest.mark.parametrize(("firm", "has_lease"), [("", False), ("a", False), ("bc", False), ("ab", True), ("abc", True)])
def test_lease_needs_firm_refusals_of_a_quorum(firm: str, has_lease: bool) -> None:
    cluster = Cluster("a", "b", "c")
    for name, node in cluster.nodes.items():
        node.crash()
        node.settings = RaftConfig(lease_reads=name in firm)
        node.start()
    cluster.elect("a")
    assert (cluster["a"].lease_until is not None) is has_lease
    assert cluster["a"].quorum_until is not None
