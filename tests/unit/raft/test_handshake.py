"""Handshakes: which processes a member accepts."""

import re
from copy import replace

import pytest

from raftq_k8s.raft import other_clusters
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import NotLeader
from raftq_k8s.raft.handshake import MAX_KNOWN_NON_MEMBERS
from raftq_k8s.raft.membership import AddLearner, Hello, Identity, Member, Rejection, RemoveMember, ReplaceIncarnation
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, VoteResponse
from raftq_k8s.raft.output import PeerAccepted, PeerRejected
from raftq_k8s.raft.persistence import Receipt
from raftq_k8s.raft.progress import PeerHistory
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term
from raftq_k8s.transport.connection import close_reason
from tests.support.raft.raft_cluster import CLUSTER, Cluster, answer_of, has_unfinished_change, heartbeat, request_vote

A, B, Z = MemberId("a"), MemberId("b"), MemberId("z")


def hello(
    member: str = "b",
    generation: int = 1,
    boot: str = "x",
    cluster: str | None = CLUSTER,
    incarnation: str | None = None,
) -> Hello:
    identity = Identity(
        ClusterId(cluster) if cluster else None,
        MemberId(member),
        Incarnation(incarnation or f"i-{member}"),
        Generation(generation),
        BootId(boot),
    )
    return Hello(1, 1, identity, None, "")


def answer(cluster: Cluster, said: Hello) -> str:
    """The answer of member a: `accepted`, or the kind of rejection. Its disk syncs."""
    core = cluster["a"]
    core.step(said, cluster.now)
    output = core.take_output()
    if output.receipt is not None:
        assert not any(isinstance(handshake, PeerAccepted) for handshake in output.handshakes), (
            "accepted before it was synced"
        )
        core.persisted(output.receipt, cluster.now)
        output = core.take_output()
    (answer,) = output.handshakes
    match answer:
        case PeerAccepted(identity=identity):
            assert identity == said.identity
            assert core.is_current_process(said.identity)
            return "accepted"
        case PeerRejected(rejection=refusal):
            assert not core.is_current_process(said.identity)
            assert core.state.ignored_messages[f"hello-{refusal.kind}"] > 0
            essential = re.sub(r" \([^)]*\)$", "", close_reason(refusal))
            assert len(essential.encode()) <= 123, "the rejected peer would receive a truncated close reason"
            return refusal.kind


def test_66_reconnect() -> None:
    """The same process reconnects: it is accepted again, and nothing is written."""
    cluster = Cluster("a", "b", "c")
    assert answer(cluster, hello()) == "accepted"
    cluster["a"].peer_lost(MemberId("b"), cluster.now)
    cluster["a"].step(hello(), cluster.now)
    output = cluster["a"].take_output()
    assert output.write is None
    assert output.handshakes == (PeerAccepted(hello().identity),)


def test_only_acceptance_waits_until_generation_is_synced() -> None:
    """c restarts while the disk of b is slow: b acknowledges heartbeats of a meanwhile, and accepts c afterwards."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.advance(100)
    cluster.nodes["b"].slow_disk = True
    cluster["b"].step(hello("c", generation=2), cluster.now)
    cluster.nodes["b"].collect()
    (_, write) = cluster.nodes["b"].disk.under_way[0]
    assert (write.hard_state, [peer.generation for peer in write.known_processes if peer.member == "c"]) == (None, [2])

    cluster.deliver([heartbeat("a", "b", 1)])
    assert [message.destination for message in cluster.take() if isinstance(message, AppendResponse)] == ["a"]
    assert not cluster["b"].is_current_process(hello("c", generation=2).identity)
    cluster.nodes["b"].sync()
    assert cluster["b"].is_current_process(hello("c", generation=2).identity)


def test_repeated_hello_of_a_new_process_also_waits_until_its_generation_is_synced() -> None:
    cluster = Cluster("a", "b", "c")
    for _ in range(2):
        cluster["a"].step(hello(generation=2), cluster.now)
        assert cluster["a"].take_output().handshakes == ()
    assert not cluster["a"].is_current_process(hello(generation=2).identity)


def test_59_later_process_fences_earlier_one() -> None:
    cluster = Cluster("a", "b", "c")
    old, new = hello(generation=3, boot="old"), hello(generation=4, boot="new")
    assert answer(cluster, old) == "accepted"
    assert answer(cluster, new) == "accepted"
    assert not cluster["a"].is_current_process(old.identity)
    assert answer(cluster, old) == "stale-process"
    assert cluster["a"].is_current_process(new.identity)


def test_59_second_process_of_same_generation_is_rejected() -> None:
    cluster = Cluster("a", "b", "c")
    assert answer(cluster, hello(generation=3, boot="one")) == "accepted"
    assert answer(cluster, hello(generation=3, boot="two")) == "stale-process"


def test_59_latest_known_process_survives_restart() -> None:
    cluster = Cluster("a", "b", "c")
    node = cluster.nodes["a"]
    node.core.step(hello(generation=5), cluster.now)
    node.collect()
    node.sync()
    node.crash()
    node.start()
    assert answer(cluster, hello(generation=4)) == "stale-process"


@pytest.mark.parametrize(
    ("said", "kind"),
    [
        (hello(cluster="another"), "other-cluster"),
        (hello(member="a"), "duplicate-name"),
        (hello(incarnation="wiped"), "name-conflict"),
        (hello(cluster=None, incarnation="wiped"), "name-conflict"),
        (hello(cluster=None), "accepted"),
        (hello(member="z"), "accepted"),
        (hello(member="z", cluster=None), "accepted"),
    ],
)
def test_49_who_is_accepted(said: Hello, kind: str) -> None:
    assert answer(Cluster("a", "b", "c"), said) == kind


@pytest.mark.parametrize(
    "changed", [{"protocol_min": 2}, {"protocol_min": -1}, {"term": -1}, {"last_index": -1}, {"protocol_max": 1 << 40}]
)
def test_invalid_hello_is_rejected(changed: dict[str, int]) -> None:
    assert answer(Cluster("a", "b", "c"), replace(hello(), **changed)) == "malformed"


def test_61_replace_only_silent() -> None:
    """A blank process with the name of a connected member is rejected. It is accepted once that has left, and
    rejected when that returns."""
    cluster = Cluster("a", "b", "c")
    blank = hello(cluster=None, incarnation="wiped")
    assert answer(cluster, blank) == "name-conflict"
    cluster["a"].peer_lost(B, cluster.now)
    assert answer(cluster, blank) == "accepted"
    cluster["a"].step(hello(generation=2), cluster.now)
    output = cluster["a"].take_output()
    (previous,) = output.handshakes
    assert output.receipt is not None
    cluster["a"].persisted(output.receipt, cluster.now)
    (returned,) = cluster["a"].take_output().handshakes
    assert isinstance(previous, PeerRejected)
    assert previous.identity == blank.identity
    assert previous.rejection.kind == "name-conflict"
    assert isinstance(returned, PeerAccepted)
    assert cluster["a"].is_current_process(hello(generation=2).identity)
    assert not cluster["a"].is_current_process(blank.identity)


@pytest.mark.parametrize("first", ["member", "name-conflict"])
def test_61_name_conflict_is_found_while_disk_is_slow(first: str) -> None:
    """Both send a hello before either is synced: the member is accepted."""
    cluster = Cluster("a", "b", "c")
    cluster["a"].peer_lost(B, cluster.now)
    member, conflicting = hello(generation=2), hello(cluster=None, incarnation="wiped")
    for said in (member, conflicting) if first == "member" else (conflicting, member):
        cluster["a"].step(said, cluster.now)
    handshakes = list(cluster["a"].take_output().handshakes)
    cluster["a"].persisted(Receipt(1), cluster.now)
    handshakes += cluster["a"].take_output().handshakes
    assert PeerAccepted(member.identity) in handshakes
    assert [handshake.rejection.kind for handshake in handshakes if isinstance(handshake, PeerRejected)] == [
        "name-conflict"
    ]
    assert PeerAccepted(conflicting.identity) not in handshakes
    assert cluster["a"].is_current_process(member.identity)


def test_49_votes_of_other_incarnation_do_not_count() -> None:
    """Its messages are accepted, as it may ask to join. Its acknowledgements do not count."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster["a"].peer_lost(B, cluster.now)
    assert answer(cluster, hello(cluster=None, incarnation="wiped")) == "accepted"
    cluster.deliver([AppendResponse(B, A, Term(1), 1, True, Index(1), Index(0), Term(0), 200.0)])
    assert cluster["a"].state.ignored_messages["not-a-member"] == 1


def test_unknown_member_may_be_leader() -> None:
    """It was added and elected while this member was disconnected."""
    cluster = Cluster("a", "b", "c")
    assert answer(cluster, hello(member="z")) == "accepted"
    cluster.deliver([AppendEntries(Z, A, Term(7), 1, Index(0), Term(0), Index(0), ())])
    assert cluster["a"].state.leadership.leader == "z"
    cluster.deliver([AppendEntries(MemberId("y"), A, Term(8), 1, Index(0), Term(0), Index(0), ())])
    assert cluster["a"].state.leadership.leader == "z", "y has not completed the handshake"


def test_acceptance_is_revoked_after_other_cluster_is_known() -> None:
    """It belonged to no cluster when it was accepted, and has joined another one since."""
    cluster = Cluster("a", "b", "c")
    assert answer(cluster, hello(member="z", cluster=None)) == "accepted"
    assert answer(cluster, hello(member="z", cluster="another")) == "other-cluster"
    cluster.deliver([AppendEntries(Z, A, Term(7), 1, Index(0), Term(0), Index(0), ())])
    assert cluster["a"].state.leadership.leader is None


def test_rejection_of_a_peer_keeps_the_vote_that_waits_for_the_disk() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.now += cluster.settings.vote_refusal_period
    cluster.deliver([request_vote("c", "a", 1)])
    cluster["a"].step(hello(cluster="other"), cluster.now)
    assert answer_of(cluster, "a").granted


def test_rejected_process_of_own_cluster_is_not_taken_for_another_cluster() -> None:
    """A member of another cluster can keep this node from campaigning."""
    cluster = Cluster("a", "b", "c")
    assert answer(cluster, hello(generation=4)) == "accepted"
    assert answer(cluster, hello(generation=3)) == "stale-process"
    assert other_clusters.present(cluster["a"].state) == {}


def test_disconnected_non_members_are_forgotten() -> None:
    cluster = Cluster("a", "b", "c")
    for number in range(10):
        assert answer(cluster, hello(member=f"z{number}")) == "accepted"
        cluster["a"].peer_lost(MemberId(f"z{number}"), cluster.now)
    cluster["a"].peer_lost(B, cluster.now)
    core = cluster["a"].state
    assert set(core.accepted) == set(core.protocol_versions) == {"b", "c"}


def test_old_connection_of_non_member_may_close_late() -> None:
    """The new connection waits for the disk, and the process becomes a member: its versions stay known."""
    cluster = Cluster("a", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    assert answer(cluster, hello(member="z")) == "accepted"
    cluster["a"].step(hello(member="z", generation=2), cluster.now)
    cluster["a"].peer_lost(Z, cluster.now)
    cluster.settle()
    assert cluster["a"].is_current_process(hello(member="z", generation=2).identity)
    cluster.change("a", AddLearner(Member(Z, Incarnation("i-z"))))
    cluster.nodes["a"].sync()
    cluster["a"].tick(cluster.now)
    assert cluster["a"].state.configuration.membership.learners


def test_known_non_members_are_bounded() -> None:
    cluster = Cluster("a", "b", "c")
    answer(cluster, hello())
    for number in range(2 * MAX_KNOWN_NON_MEMBERS):
        answer(cluster, hello(member=f"z{number}"))
    cluster.nodes["a"].collect()
    remembered = cluster["a"].state.known_processes
    assert len(remembered) <= MAX_KNOWN_NON_MEMBERS + 2
    assert Member(B, Incarnation("i-b")) in remembered


# ----------------------------------------------------------------------------------------------------------- tombstones


def test_60_tombstone() -> None:
    """It was removed while it was disconnected. Its hello is rejected, and it stops."""
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.isolate("c")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.advance(100)
    assert not cluster["a"].is_current_process(cluster.nodes["c"].identity), "its connection is closed"
    term = cluster["a"].state.leadership.term
    cluster.heal()
    cluster["a"].step(cluster.nodes["c"].hello, cluster.now)
    (answer,) = cluster["a"].take_output().handshakes
    assert isinstance(answer, PeerRejected)
    assert answer.rejection.kind == "removed"
    cluster.advance(3000)
    assert cluster["c"].state.leadership.role != "leader"
    assert cluster["a"].state.leadership.term == term

    cluster["c"].rejected_by(cluster.nodes["a"].identity, answer.rejection, cluster.now)
    campaigns = dict(cluster["c"].state.elections)
    cluster.advance(5000)
    assert cluster["c"].state.fenced == answer.rejection
    assert cluster["c"].state.leadership.role == "follower"
    assert cluster["c"].state.elections == campaigns
    assert cluster["c"].wake_at == float("inf")
    assert cluster["a"].state.leadership.term == term


def test_60_removed_incarnation_without_cluster_is_rejected() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.advance(100)
    assert answer(cluster, hello(member="c", cluster=None)) == "removed"
    assert answer(cluster, hello(member="c", cluster=None, incarnation="new")) == "accepted"


def test_60_removal_revokes_pending_acceptance() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.isolate("c")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.nodes["a"].slow_disk = True
    said = restarted(cluster, "c")
    cluster["a"].step(said, cluster.now)
    cluster.advance(20)
    cluster.nodes["b"].sync()
    cluster.nodes["a"].slow_disk = False
    cluster.advance(100)
    assert not has_unfinished_change(cluster["a"])
    assert not cluster["a"].is_current_process(said.identity)


def test_uncommitted_removal_rejects_nobody() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.isolate("a")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    assert answer(cluster, restarted(cluster, "c")) == "accepted"


# -------------------------------------------------------------------------------------------------------------- fencing


@pytest.mark.parametrize("kind", ["removed", "stale-process", "rolled-back"])
def test_59_fenced_process_takes_no_part(kind: str) -> None:
    """It does not vote, lead, acknowledge or campaign, and drops messages that have not left."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster["a"].rejected_by(cluster.nodes["b"].identity, Rejection(kind, "why"), cluster.now)
    cluster.take()
    assert cluster["a"].state.leadership.role == "follower"
    assert cluster["a"].state.leadership.leader is None
    assert cluster["a"].take_output().messages == ()
    cluster.nodes["a"].sync()
    with pytest.raises(NotLeader):
        cluster.propose("a", b"y")
    cluster.isolate("b")
    cluster.advance(3000)
    assert cluster.leader() is None, "it votes for nobody"
    assert cluster["a"].state.ignored_messages["fenced"] > 0
    cluster["a"].rejected_by(cluster.nodes["b"].identity, Rejection("removed", "later"), cluster.now)
    assert cluster["a"].state.fenced == Rejection(kind, "why"), "the first reason stays"


def test_fenced_process_drops_the_vote_that_waits_for_its_disk() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.now += cluster.settings.vote_refusal_period
    cluster["a"].step(request_vote("c", "a", 1), cluster.now)
    cluster.nodes["a"].collect()
    cluster["a"].rejected_by(cluster.nodes["b"].identity, Rejection("stale-process", "why"), cluster.now)
    cluster.nodes["a"].sync()
    assert cluster.take() == []


@pytest.mark.parametrize("other_cluster", [ClusterId("other"), ClusterId("unrelated"), None])
def test_only_own_cluster_can_fence(other_cluster: ClusterId | None) -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    other = replace(cluster.nodes["b"].identity, cluster=other_cluster)
    cluster["a"].rejected_by(other, Rejection("removed", "why"), cluster.now)
    for kind in ("other-cluster", "name-conflict", "version", "duplicate-name", "stopped", ""):
        cluster["a"].rejected_by(cluster.nodes["b"].identity, Rejection(kind, "why"), cluster.now)
    assert cluster["a"].state.fenced is None
    assert cluster["a"].state.leadership.established


# ---------------------------------------------------------------------------------------------------------- rolled back


def restarted(
    cluster: Cluster, name: str, *, term: int | None = None, vote: str | None = "", last: int | None = None
) -> Hello:
    """The hello of that member after a restart with its volume unchanged, except for the given fields."""
    said = cluster.nodes[name].hello
    identity = replace(said.identity, generation=Generation(9), boot=BootId("again"))
    return replace(
        said,
        identity=identity,
        term=said.term if term is None else Term(term),
        vote=said.vote if vote == "" else None if vote is None else MemberId(vote),
        last_index=said.last_index if last is None else Index(last),
    )


def led_with_x() -> Cluster:
    """a leads term 1. b and c have voted for it, and have x at index 2, which is committed."""
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.advance(100)
    return cluster


def test_58_rolled_back_volume() -> None:
    for changed in ({"term": 0}, {"vote": None}, {"vote": "c"}, {"last": 1}, {"term": 5, "last": 1}):
        cluster = led_with_x()
        assert answer(cluster, restarted(cluster, "b", **changed)) == "rolled-back"  # type: ignore[arg-type]


def test_58_intact_volume_is_accepted() -> None:
    for changed in ({}, {"term": 5}, {"term": 5, "vote": "c"}, {"last": 7}):
        cluster = led_with_x()
        assert answer(cluster, restarted(cluster, "b", **changed)) == "accepted"  # type: ignore[arg-type]


def test_58_truncated_log_is_not_rolled_back() -> None:
    """b acknowledged an entry that a could not commit, and the next leader removed it."""
    cluster = Cluster("a", "b", "c", "d", "e")
    cluster.elect("a")
    cluster.advance(100)
    for name in "cde":
        cluster.isolate(name)
    cluster.propose("a", b"lost")
    cluster.settle()
    cluster.propose("a", b"lost too")
    cluster.settle()
    assert cluster["b"].state.log.last_index == 3
    shortened = restarted(cluster, "b", term=2, vote=None, last=2)
    assert answer(cluster, shortened) == "accepted"


def test_58_old_hello_of_running_process_is_accepted() -> None:
    """Acknowledgements of a process may overtake its hello on another connection."""
    cluster = Cluster("a", "b", "c")
    early = cluster.nodes["b"].hello
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.advance(100)
    assert answer(cluster, early) == "accepted"


def test_58_history_belongs_to_one_incarnation() -> None:
    cluster = led_with_x()
    cluster["a"].peer_lost(B, cluster.now)
    assert answer(cluster, hello(incarnation="wiped", cluster=None)) == "accepted"


def test_58_vote_without_acknowledgement_is_remembered() -> None:
    """b voted for a, and has not acknowledged anything yet."""
    cluster = Cluster("a", "b", "c")
    cluster.isolate("c")
    while cluster["a"].state.leadership.role != "leader":
        cluster["b"].set_eligible(False, cluster.now)
        cluster.now += 5
        cluster["a"].tick(cluster.now)
        cluster.deliver(cluster.take(lambda message: not isinstance(message, AppendEntries)))
        cluster.sync()
    voted = restarted(cluster, "b")
    assert answer(cluster, replace(voted, vote=None)) == "rolled-back"
    assert answer(cluster, replace(voted, term=Term(0), vote=None)) == "rolled-back"
    assert answer(cluster, voted) == "accepted"


@pytest.mark.parametrize("late_response", [False, True])
def test_volume_without_an_acknowledged_entry_is_rolled_back_even_before_the_commit(late_response: bool) -> None:
    """The acknowledgement of b counts towards the commit, which happens when b is already gone."""
    cluster = Cluster(*"abcde")
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.settle_without(lambda message: message.destination in "cde")
    assert cluster["a"].state.commit == 1
    cluster.isolate("b")
    cluster.settle()
    assert cluster["a"].state.commit == 2
    if late_response:  # it arrives in a later term, in which b has acknowledged nothing
        cluster["a"].observe_term(Term(2), cluster.now)
        cluster.elect("a")
        cluster["a"].step(AppendResponse(B, A, Term(1), 1, True, Index(1), Index(0), Term(0), 200.0), cluster.now)
    assert answer(cluster, restarted(cluster, "b", last=1)) == "rolled-back"


def test_volume_without_an_acknowledged_snapshot_is_rolled_back() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(entries_kept_behind_snapshot=0))
    cluster.elect("a")
    cluster.isolate("b")
    cluster.propose("a", b"x")
    cluster.settle()
    cluster.snapshot("a")
    cluster.heal()
    cluster.now += cluster.settings.round_interval
    cluster["a"].tick(cluster.now)
    cluster.settle()
    assert cluster.nodes["b"].installed == 1
    assert answer(cluster, restarted(cluster, "b", last=1)) == "rolled-back"


def led_without_the_vote_of_b() -> Cluster:
    """a leads term 3. b missed the election, and has acknowledged the log since."""
    cluster = Cluster("a", "b", "c")
    cluster.isolate("b")
    cluster["a"].observe_term(Term(2), cluster.now)
    cluster.elect("a")
    cluster.heal()
    cluster.advance(100)
    return cluster


def test_volume_with_a_lower_term_is_rolled_back_even_if_the_member_did_not_vote() -> None:
    cluster = led_without_the_vote_of_b()
    assert answer(cluster, restarted(cluster, "b", term=2)) == "rolled-back"


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(VoteResponse(B, A, Term(3), False, False, 0.0), id="refusal"),
        pytest.param(VoteResponse(B, A, Term(3), True, True, 0.0), id="pre-vote"),
        pytest.param(VoteResponse(B, A, Term(2), True, False, 0.0), id="earlier-term"),
    ],
)
def test_only_a_vote_granted_in_this_term_must_be_on_the_volume(response: VoteResponse) -> None:
    cluster = led_without_the_vote_of_b()
    cluster.deliver([response])
    assert answer(cluster, restarted(cluster, "b", vote=None)) == "accepted"


def test_vote_of_an_earlier_term_need_not_be_on_the_volume() -> None:
    cluster = led_with_x()
    cluster.isolate("b")
    cluster["a"].observe_term(Term(2), cluster.now)
    cluster.elect("a")
    cluster.heal()
    cluster.advance(100)
    assert cluster["b"].state.vote is None
    assert answer(cluster, restarted(cluster, "b")) == "accepted"


def test_uncommitted_entry_of_an_earlier_term_need_not_be_on_the_volume_of_a_voter() -> None:
    """b acknowledged entry 2 in term 1, and has voted for a in term 3. A leader of term 2 may have removed it."""
    history = PeerHistory(hello().identity)
    history.enter_term(Term(1))
    history.acknowledged_index = Index(2)
    history.enter_term(Term(3))
    history.voted = True
    assert not history.contradicts(replace(hello(), term=Term(3), vote=A, last_index=Index(1)), A)


def test_old_hello_of_a_restarted_process_is_accepted_after_its_acknowledgements() -> None:
    cluster = led_with_x()
    cluster.nodes["b"].crash()
    cluster.nodes["b"].start()
    early = cluster.nodes["b"].hello
    cluster.propose("a", b"y")
    cluster.advance(100)
    assert answer(cluster, early) == "accepted"


def test_new_volume_need_not_have_the_vote_of_the_volume_that_it_replaces() -> None:
    cluster = led_with_x()
    cluster.nodes["b"].wipe()
    cluster.nodes["b"].start()
    cluster.change("a", ReplaceIncarnation(cluster.nodes["b"].member))
    cluster.advance(100)
    assert cluster.nodes["b"].commands == [b"x"]
    assert answer(cluster, restarted(cluster, "b", vote=None)) == "accepted"


def test_process_is_recognised_before_and_after_joining() -> None:
    """The hello from before it joined the cluster may arrive after the one from afterwards."""
    for order in ([None, CLUSTER], [CLUSTER, None]):
        cluster = Cluster("a", "b", "c")
        for known in order:
            assert answer(cluster, hello(cluster=known)) == "accepted"
        assert cluster["a"].is_current_process(hello(cluster=None).identity)
        assert cluster["a"].is_current_process(hello(cluster=CLUSTER).identity)
        assert not cluster["a"].is_current_process(hello(boot="another").identity)
