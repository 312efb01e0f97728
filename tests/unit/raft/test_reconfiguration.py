"""Membership changes. The numbers in the names are those of the scenarios in `tests/scenarios.md`."""

from collections.abc import Callable
from copy import replace

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus, NotLeader
from raftq_k8s.raft.membership import (
    AddLearner,
    ChangeRejected,
    Member,
    Membership,
    PromoteLearner,
    RemoveMember,
    ReplaceIncarnation,
    ReplaceVoters,
    decode_membership,
)
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, EntryKind, Message, TimeoutNow, VoteRequest
from raftq_k8s.raft.output import PeerRejected
from raftq_k8s.raft.types import Incarnation, Index, MemberId, Term
from tests.support.raft.raft_cluster import Cluster, has_unfinished_change

NO_PROMOTION = RaftConfig(max_voters=1)
"""Learners are promoted only by the tests."""


def led_by_a(*names: str) -> Cluster:
    """Refusal periods after the start are over, and the first entry of the term is committed everywhere."""
    cluster = Cluster(*(names or ("a", "b", "c")), settings=NO_PROMOTION)
    cluster.elect("a")
    cluster.advance(cluster.settings.maximum_election_timeout)
    return cluster


def voters(cluster: Cluster, name: str) -> str:
    return "".join(voter.name for voter in cluster[name].state.configuration.membership.voters)


def change(
    cluster: Cluster, change: AddLearner | PromoteLearner | RemoveMember | ReplaceIncarnation | ReplaceVoters
) -> None:
    """Change the members through the leader a, and wait for the commit."""
    cluster.change("a", change)
    cluster.advance(100)
    assert not has_unfinished_change(cluster["a"])


def with_learner(name: str = "d") -> Cluster:
    cluster = led_by_a()
    change(cluster, AddLearner(cluster.add(name).member))
    cluster.advance(100)
    return cluster


# -------------------------------------------------------------------------------------------------------- one at a time


def test_32_one_change_at_a_time(snapshot: Callable[..., None]) -> None:
    cluster = led_by_a()
    d, e = cluster.add("d"), cluster.add("e")
    index = cluster.change("a", AddLearner(d.member))
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", AddLearner(e.member))
    snapshot(str(raised.value))
    assert cluster["a"].state.log.last_index == index
    cluster.settle()
    cluster.change("a", AddLearner(e.member))
    cluster.settle()
    assert cluster["a"].state.configuration.membership.learners == (d.member, e.member)


def test_33_config_after_noop(snapshot: Callable[..., None]) -> None:
    """A leader without a commit in its term cannot know whether the last configuration in its log will stay."""
    cluster = Cluster("a", "b", "c")
    for name in "bc":
        cluster.nodes[name].slow_disk = False
        cluster[name].set_eligible(False, cluster.now)
    while cluster["a"].state.leadership.role != "leader":
        cluster.now += 5
        cluster["a"].tick(cluster.now)
        for node in cluster.live:
            node.collect()
            node.sync()
        cluster.deliver(cluster.take(lambda message: not isinstance(message, AppendEntries)))
    assert not cluster["a"].state.leadership.established
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", RemoveMember(cluster.nodes["b"].member))
    snapshot(str(raised.value))


def test_only_leader_changes_members() -> None:
    cluster = led_by_a()
    with pytest.raises(NotLeader):
        cluster.change("b", RemoveMember(cluster.nodes["c"].member))


def test_no_change_during_leadership_transfer(snapshot: Callable[..., None]) -> None:
    cluster = led_by_a()
    cluster["a"].transfer(MemberId("b"), cluster.now)
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    snapshot(str(raised.value))


def test_truncated_change_is_undone() -> None:
    """It was in the log of a disconnected leader and one follower. The next leader never had it."""
    cluster = led_by_a()
    cluster.isolate("a")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.settle()
    assert voters(cluster, "a") == "ab"
    cluster.elect("b")
    cluster.heal()
    cluster.advance(300)
    assert voters(cluster, "a") == "abc"
    assert cluster["a"].state.log.last_index == cluster["b"].state.log.last_index


def test_change_survives_new_leader() -> None:
    """The leader fails before it knows that anyone has the entry."""
    cluster = led_by_a("a", "b", "c")
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.deliver(cluster.take(lambda message: message.destination == "b"))
    cluster.nodes["b"].sync()
    cluster.nodes["a"].crash()
    cluster.take()
    cluster.nodes["a"].start()
    assert voters(cluster, "a") == "abc", "its disk had not completed the write"
    cluster.elect("b")
    assert voters(cluster, "b") == voters(cluster, "a") == "ab"
    assert not has_unfinished_change(cluster["b"])


def test_restart_restores_configuration_from_log() -> None:
    cluster = with_learner()
    cluster.change("a", PromoteLearner(cluster.nodes["d"].member))
    cluster.advance(100)
    for name in "abcd":
        cluster.nodes[name].crash()
    for name in "abcd":
        cluster.nodes[name].start()
        assert voters(cluster, name) == "abcd"
    cluster.elect("d")


# -------------------------------------------------------------------------------------------------- learners and voters


def test_learner_counts_for_no_quorum() -> None:
    cluster = with_learner()
    for name in "bc":
        cluster.isolate(name)
    cluster.propose("a", b"x")
    cluster.settle()
    assert cluster["d"].state.log.last_index == cluster["a"].state.log.last_index > cluster["a"].state.commit
    cluster.advance(300)
    assert cluster["a"].state.leadership.role == "follower", "a learner counts for no quorum"


def test_37_learner_never_campaigns() -> None:
    cluster = with_learner()
    for name in "abc":
        cluster.nodes[name].crash()
    cluster["d"].peer_lost(MemberId("a"), cluster.now)
    cluster.advance(5000)
    assert cluster["d"].state.leadership.role == "follower"
    assert not any(isinstance(message, VoteRequest) for message in cluster.take())
    assert cluster["d"].state.elections == {"won": 0, "lost": 0, "pre-vote-lost": 0}


def test_37_no_transfer_to_learner() -> None:
    cluster = with_learner()
    cluster.deliver([TimeoutNow(MemberId("a"), MemberId("d"), Term(1), 1)])
    assert cluster["d"].state.leadership.role == "follower"


def test_37_lagging_learner_is_not_promoted(snapshot: Callable[..., None]) -> None:
    """Nor a learner that has everything, but is no longer heard."""
    cluster = with_learner()
    cluster.isolate("d")
    cluster.propose("a", b"x")
    cluster.advance(300)
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", PromoteLearner(cluster.nodes["d"].member))
    snapshot(str(raised.value))
    cluster.heal()
    cluster.advance(300)
    cluster.change("a", PromoteLearner(cluster.nodes["d"].member))
    cluster.settle()
    assert voters(cluster, "a") == "abcd"


def test_36_stale_learner_votes() -> None:
    """A candidate's configuration names d as a voter, and d does not know that. It votes all the same, or that
    configuration could never be committed."""
    cluster = with_learner()
    cluster.cut |= {("a", "d"), ("a", "c"), ("c", "a"), ("d", "a")}
    cluster.advance(60)
    assert cluster["d"].state.configuration.membership.learners
    cluster.change("a", PromoteLearner(cluster.nodes["d"].member))
    cluster.settle()
    cluster.nodes["a"].crash()
    cluster.nodes["c"].crash()
    cluster.heal()
    cluster["b"].set_eligible(True, cluster.now)
    for _ in range(100):
        cluster.advance(20)
        if cluster["b"].state.leadership.role == "leader":
            break
    assert voters(cluster, "b") == "abcd"
    assert cluster.leader() is None, "two of four elect nobody"
    cluster.nodes["c"].start()
    cluster.elect("b")
    assert cluster["d"].state.leadership.leader == "b"
    assert voters(cluster, "d") == "abcd"


def test_vote_refusal_of_learner_counts_after_promotion() -> None:
    """A single leader promotes its learner and keeps leading, because the learner has refused other candidates all
    along."""
    cluster = Cluster("a", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.change("a", AddLearner(cluster.add("b").member))
    cluster.advance(200)
    assert cluster["a"].quorum_until == float("inf")
    cluster.change("a", PromoteLearner(cluster.nodes["b"].member))
    assert cluster["a"].quorum_until is not None
    assert cluster.now < cluster["a"].quorum_until < cluster.now + cluster.settings.vote_refusal_period
    cluster.advance(1000)
    assert cluster["a"].state.leadership.established
    cluster.isolate("b")
    cluster.advance(cluster.settings.vote_refusal_period)
    assert cluster["a"].state.leadership.role == "follower", "from then on it needs the other voter"


# -------------------------------------------------------------------------------------------------------------- removal


def test_38_commit_after_remove() -> None:
    """Two of four members have failed. Entries that wait for a third one are committed once the configuration needs
    two."""
    cluster = led_by_a("a", "b", "c", "d")
    cluster.isolate("d")
    cluster.cut |= {("c", "a")}
    cluster.propose("a", b"x")
    cluster.settle()
    waiting = cluster["a"].state.log.last_index
    assert cluster["a"].state.commit < waiting
    cluster.change("a", RemoveMember(cluster.nodes["d"].member))
    cluster.settle()
    assert cluster["a"].state.commit == cluster["a"].state.log.last_index > waiting
    assert cluster.nodes["a"].commands == [b"x"]


def test_removal_without_remaining_quorum_is_rejected(snapshot: Callable[..., None]) -> None:
    cluster = led_by_a()
    cluster.isolate("c")
    cluster.advance(300)
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", RemoveMember(cluster.nodes["b"].member))
    snapshot(str(raised.value))
    assert cluster["a"].state.leadership.established


def test_disconnected_member_does_not_count_as_available(snapshot: Callable[..., None]) -> None:
    """Its refusal period has not ended, but it may never return."""
    cluster = led_by_a()
    cluster["a"].peer_lost(MemberId("c"), cluster.now)
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", RemoveMember(cluster.nodes["b"].member))
    snapshot(str(raised.value))


def test_35_remove_leader() -> None:
    """It leads until its removal is committed without it, and then lets another voter campaign at once."""
    cluster = led_by_a()
    cluster.change("a", RemoveMember(cluster.nodes["a"].member))
    assert cluster["a"].state.leadership.role == "leader"
    cluster.nodes["a"].sync()
    cluster.deliver(cluster.take(lambda message: message.destination == "b"))
    cluster.nodes["b"].sync()
    cluster.deliver(cluster.take(lambda message: message.source == "b"))
    assert cluster["a"].state.commit < cluster["a"].state.log.last_index, (
        "its own copy and b's are no majority of b and c"
    )
    began = cluster.now
    cluster.settle()
    assert cluster["a"].state.leadership.role == "follower"
    cluster.advance(20)
    leader = cluster.leader()
    assert leader in ("b", "c")
    assert cluster.now - began < cluster.settings.minimum_election_timeout, "no election timeout was needed"
    assert voters(cluster, leader) == "bc"
    term = cluster[leader].state.leadership.term
    cluster.advance(5000)
    assert cluster.leader() == leader
    assert cluster[leader].state.leadership.term == term, "the removed member disturbs nobody"
    assert cluster["a"].state.leadership.role == "follower"


def test_35_leader_continues_after_its_removal_is_lost() -> None:
    cluster = led_by_a()
    cluster.change("a", RemoveMember(cluster.nodes["a"].member))
    cluster.take(lambda message: isinstance(message, AppendEntries))
    cluster.advance(100)
    assert cluster["a"].state.leadership.role == "follower", "the next round delivered it"
    assert cluster.leader() in ("b", "c")


def test_35_deposed_leader_campaigns_with_uncommitted_removal() -> None:
    """Only this leader has the entry that removes it, so no other candidate can win, and both voters are needed."""
    cluster = led_by_a("a", "b")
    cluster.cut |= {("a", "b"), ("b", "a")}
    cluster.change("a", RemoveMember(cluster.nodes["a"].member))
    cluster.advance(1000)
    assert cluster["a"].state.leadership.role != "leader"
    cluster.heal()
    cluster.advance(3000)
    assert cluster.leader() == "b"
    assert voters(cluster, "b") == "b"
    assert not has_unfinished_change(cluster["b"])
    assert cluster["a"].state.fenced is not None


def test_35_removed_member_with_longest_log_campaigns() -> None:
    """The leader told only the removed voter, and failed. Quorums of both configurations are there, but the removed
    voter has the longest log. It has that log after a restart too."""
    cluster = led_by_a("a", "b", "c", "d")
    cluster.change("a", RemoveMember(cluster.nodes["d"].member))
    cluster.deliver(cluster.take(lambda message: message.destination == "d"))
    cluster.nodes["d"].sync()
    cluster.nodes["a"].crash()
    cluster.take()
    cluster.nodes["d"].crash()
    cluster.nodes["d"].start()
    assert voters(cluster, "d") == "abc"
    cluster.advance(10 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() in ("b", "c")
    assert voters(cluster, "b") == voters(cluster, "c") == "abc"
    assert cluster["d"].state.fenced is not None


def test_34_outgoing_voter_with_longest_log_campaigns() -> None:
    cluster = joint_by_a()
    cluster.change("a", ReplaceVoters(members(cluster, "de")))
    cluster.settle_without(lambda message: isinstance(message, AppendEntries) and len(message.entries) > 0)
    for _ in range(20):
        if not cluster["a"].state.configuration.membership.outgoing:
            break
        cluster.take(lambda message: isinstance(message, AppendEntries) and _ends_joint(message))
        cluster.deliver()
        cluster.sync()
    assert not cluster["a"].state.configuration.membership.outgoing
    cluster.take()
    cluster.nodes["a"].sync()
    cluster.nodes["a"].crash()
    cluster.nodes["a"].start()
    cluster.nodes["b"].crash()
    cluster.advance(10 * cluster.settings.maximum_election_timeout)
    assert cluster.leader() in ("d", "e")
    assert voters(cluster, "d") == voters(cluster, "e") == "de"


def _ends_joint(append: AppendEntries) -> bool:
    written = [decode_membership(entry.command) for entry in append.entries if entry.kind is EntryKind.CONFIGURATION]
    return any(membership is not None and not membership.outgoing for membership in written)


def test_removed_member_is_fenced() -> None:
    """Until it learns that its removal is committed, it may start pre-votes, which disturb nobody."""
    cluster = led_by_a()
    cluster.change("a", RemoveMember(cluster.nodes["c"].member))
    cluster.settle()
    assert voters(cluster, "c") == "ab"
    cluster.advance(5000)
    assert cluster.leaders == {Term(1): "a"}
    assert cluster["a"].state.configuration.membership.tombstones == (cluster.nodes["c"].member,)
    cluster["a"].step(cluster.nodes["c"].hello, cluster.now)
    (answer,) = cluster["a"].take_output().handshakes
    assert isinstance(answer, PeerRejected)
    cluster["c"].rejected_by(cluster.nodes["a"].identity, answer.rejection, cluster.now)
    asked = dict(cluster["c"].state.elections)
    cluster.advance(5000)
    assert cluster["c"].state.leadership.role == "follower"
    assert cluster["c"].state.elections == asked


# ---------------------------------------------------------------------------------------------------------- replacement


def test_49_wiped_member_counts_with_new_incarnation_only() -> None:
    """c lost its volume. Its acknowledgements do not count until it has replaced its old incarnation, whose refusals
    no longer count then."""
    cluster = led_by_a()
    cluster.nodes["c"].wipe()
    cluster.nodes["c"].start()
    cluster.isolate("b")
    cluster.propose("a", b"x")
    cluster.settle()
    assert cluster["a"].state.commit < cluster["a"].state.log.last_index, (
        "acknowledgements of the new incarnation commit nothing"
    )
    cluster.heal()
    cluster.advance(100)
    change(cluster, ReplaceIncarnation(cluster.nodes["c"].member))
    leader = cluster["a"].state.role
    assert cluster["a"].state.configuration.membership == Membership(
        voters=(cluster.nodes["a"].member, cluster.nodes["b"].member),
        learners=(cluster.nodes["c"].member,),
        tombstones=(Member(MemberId("c"), Incarnation("i-c")),),
    )
    assert cluster["c"].state.commit == cluster["a"].state.commit
    assert leader is cluster["a"].state.role
    cluster.change("a", PromoteLearner(cluster.nodes["c"].member))
    cluster.settle()
    cluster.isolate("b")
    cluster.propose("a", b"y")
    cluster.settle()
    assert cluster["a"].state.commit == cluster["a"].state.log.last_index


def test_49_amnesia() -> None:
    """A member with a wiped disk does not vote or campaign under its old identity."""
    cluster = led_by_a()
    cluster.nodes["b"].wipe()
    cluster.nodes["b"].start()
    cluster.isolate("c")
    cluster.nodes["a"].crash()
    cluster.heal()
    cluster.advance(5000)
    assert cluster.leader() is None
    assert cluster["b"].state.ignored_messages["incarnation"] > 0
    assert cluster["b"].state.leadership.role == "follower", "the voter of that name is another incarnation"
    assert cluster["b"].state.elections == {"won": 0, "lost": 0, "pre-vote-lost": 0}


def test_acknowledgements_of_replaced_incarnation_are_dropped() -> None:
    cluster = led_by_a()
    cluster.nodes["c"].crash()
    cluster.advance(60)
    before = cluster["a"].state.log.last_index
    cluster.nodes["c"].wipe()
    cluster.nodes["c"].start()
    cluster.cut |= {("a", "c")}
    cluster.change("a", ReplaceIncarnation(cluster.nodes["c"].member))
    cluster.settle()
    progress = cluster["a"].state.role.progress[MemberId("c")]  # type: ignore[union-attr]
    assert progress.match_index == 0 < before


# ---------------------------------------------------------------------------------------------------------------- joint


def joint_by_a() -> Cluster:
    """a, b and c are voters; d and e have caught up."""
    cluster = with_learner("d")
    change(cluster, AddLearner(cluster.add("e").member))
    cluster.advance(100)
    return cluster


def members(cluster: Cluster, names: str) -> tuple[Member, ...]:
    return tuple(cluster.nodes[name].member for name in names)


@pytest.mark.parametrize("apart", ["bc", "de"])
def test_34_joint_change(apart: str) -> None:
    """b and c are replaced by d and e in one change. While the configuration is joint, neither a, d and e nor a, b
    and c can commit alone. Then it ends by itself."""
    cluster = joint_by_a()
    for name in apart:
        cluster.isolate(name)
    index = cluster.change("a", ReplaceVoters(members(cluster, "ade")))
    cluster.advance(60)
    assert cluster["a"].state.commit < index
    assert cluster["a"].state.leadership.established
    cluster.heal()
    cluster.advance(100)
    assert not has_unfinished_change(cluster["a"])
    assert voters(cluster, "a") == "ade"
    assert cluster["a"].state.configuration.membership.outgoing == ()
    assert cluster["a"].state.configuration.membership.tombstones == members(cluster, "bc")
    assert cluster["a"].state.log.last_index == index + 1
    cluster.propose("a", b"x")
    cluster.advance(100)
    assert cluster.nodes["d"].commands == cluster.nodes["e"].commands == [b"x"]


def test_34_next_leader_ends_joint_configuration() -> None:
    cluster = joint_by_a()
    cluster.change("a", ReplaceVoters(members(cluster, "ade")))
    cluster.deliver()
    for name in "bcde":
        cluster.nodes[name].sync()
    cluster.nodes["a"].crash()
    cluster.take()
    cluster.elect("d")
    cluster.advance(100)
    assert voters(cluster, "d") == "ade"
    assert not has_unfinished_change(cluster["d"])


def test_34_outgoing_leader_ends_joint_configuration() -> None:
    cluster = joint_by_a()
    cluster.change("a", ReplaceVoters(members(cluster, "bde")))
    cluster.advance(100)
    leader = cluster.leader()
    assert leader in ("b", "d", "e")
    assert voters(cluster, leader) == "bde"
    assert cluster["a"].state.leadership.role == "follower"


def test_34_joint_election_needs_both_halves() -> None:
    cluster = joint_by_a()
    cluster.change("a", ReplaceVoters(members(cluster, "ade")))
    cluster.deliver()
    for name in "bcde":
        cluster.nodes[name].sync()
    for name in "ade":
        cluster.nodes[name].crash()
    cluster.advance(5000)
    assert cluster.leader() is None, "b and c are no majority of a, d and e"
    cluster.nodes["d"].start()
    cluster.nodes["e"].start()
    cluster.advance(2000)
    assert cluster.leader() is not None


def test_joint_change_to_unreachable_voters_is_rejected(snapshot: Callable[..., None]) -> None:
    cluster = led_by_a()
    empty = tuple(cluster.add(name).member for name in "xyz")
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", ReplaceVoters(empty))
    snapshot(str(raised.value))


def test_member_without_handshake_is_not_added(snapshot: Callable[..., None]) -> None:
    """Nor another incarnation of a process that did: its versions are unknown."""
    cluster = led_by_a()
    cluster.add("d")
    for name in ("x", "d"):
        with pytest.raises(ChangeRejected) as raised:
            cluster.change("a", AddLearner(Member(MemberId(name), Incarnation("other"))))
        snapshot(str(raised.value))


def test_joint_configuration_stays_during_transfer() -> None:
    """The new leader ends it, or the old one after the transfer was cancelled."""
    cluster = joint_by_a()
    cluster.change("a", ReplaceVoters(members(cluster, "ade")))
    cluster["a"].transfer(MemberId("d"), cluster.now)
    cluster.isolate("d")
    cluster.advance(100)
    assert cluster["a"].state.configuration.membership.outgoing
    cluster.cancel_transfer("a")
    cluster.advance(100)
    assert voters(cluster, "a") == "ade"
    assert not cluster["a"].state.configuration.membership.outgoing


# ------------------------------------------------------------------------------------------------------------ bad input


@pytest.mark.parametrize("command", [b"", b"nonsense", b"\x95\x90\x90\x90\x90\x01"])
def test_invalid_configuration_entry_is_ignored(command: bytes) -> None:
    cluster = led_by_a()
    core = cluster["b"]
    cluster["a"].propose([b"x"], cluster.now)
    cluster.nodes["a"].collect()

    def broken(message: Message) -> Message:
        assert isinstance(message, AppendEntries)
        entry = message.entries[0]
        bad = type(entry)(entry.index, entry.term, EntryKind.CONFIGURATION, command)
        return type(message)(
            *(getattr(message, field) if field != "entries" else (bad,) for field in message.__struct_fields__)
        )

    last = core.state.log.last_index
    (append,) = cluster.take(lambda message: message.destination == "b" and isinstance(message, AppendEntries))
    cluster.deliver([broken(append)])
    assert core.state.log.last_index == last
    assert core.state.ignored_messages["invalid-message"] == 1


def test_response_of_non_member_is_not_counted() -> None:
    cluster = led_by_a()
    cluster.add("z")
    answer = AppendResponse(MemberId("z"), MemberId("a"), Term(1), 1, True, Index(1), Index(0), Term(0), 200.0)
    cluster.deliver([answer])
    assert cluster["a"].state.ignored_messages["not-a-member"] == 1


def test_volume_without_cluster_is_rejected(snapshot: Callable[..., None]) -> None:
    cluster = Cluster("a")
    node = cluster.nodes["a"]
    restored = replace(node.disk.open(1 << 20), bootstrap_record=None)
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        Consensus(node.identity, restored, RaftConfig(), 1, 0.0)
    snapshot(str(raised.value))
    assert set(node.core.state.configuration.incarnations) == {"a"}
