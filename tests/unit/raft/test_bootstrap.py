"""Bootstrap: exactly one cluster from one set of blank nodes."""

from collections.abc import Callable
from copy import replace
from itertools import combinations, permutations

import pytest

from raftq_k8s.raft.bootstrap import (
    INDEX_MARGIN,
    TERM_MARGIN,
    TERM_SPREAD,
    Bootstrap,
    BootstrapRule,
    NoRecord,
    RecordFound,
    RecordUnavailable,
    VolumeNotRecoverable,
    recover_single_member,
    restore_from_snapshot,
)
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.membership import (
    AddLearner,
    BootstrapRecord,
    Hello,
    Identity,
    Member,
    Membership,
    RemoveMember,
    ReplaceVoters,
)
from raftq_k8s.raft.messages import JoinResponse, SnapshotMetadata
from raftq_k8s.raft.output import PeerRejected
from raftq_k8s.raft.persistence import Restored
from raftq_k8s.raft.types import MAX_TERM_JUMP, BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term
from tests.support.raft.raft_cluster import CLUSTER, Cluster, has_unfinished_change

NAMES = tuple(MemberId(f"raftq-{ordinal}") for ordinal in range(3))


def identity(name: str, incarnation: str = "first", cluster: str | None = None) -> Identity:
    return Identity(
        ClusterId(cluster) if cluster else None, MemberId(name), Incarnation(incarnation), Generation(1), BootId("b")
    )


def hello(name: str, incarnation: str = "first", record: BootstrapRecord | None = None) -> Hello:
    return Hello(1, 1, identity(name, incarnation, record.cluster if record else None), record, "")


def blank(name: str, rule: BootstrapRule | None = None, incarnation: str = "first") -> Bootstrap:
    return Bootstrap(
        identity(name, incarnation), rule or BootstrapRule(NAMES, NAMES[0]), ClusterId(f"by-{name}"), Term(7)
    )


def bootstrapped() -> Bootstrap:
    """The proposer after it has written the record."""
    proposer = blank("raftq-0")
    proposer.handshake(hello("raftq-1"))
    proposer.handshake(hello("raftq-2"))
    return proposer


def record_of(node: Bootstrap) -> BootstrapRecord:
    assert node.record is not None
    return node.record


def record_naming(*names: str, cluster: str, first_term: int = 1) -> BootstrapRecord:
    members = tuple(Member(MemberId(name), Incarnation("first")) for name in names)
    return BootstrapRecord(ClusterId(cluster), members, Term(first_term))


def test_lowest_name_bootstraps_when_all_expected_are_blank() -> None:
    for order in permutations(NAMES[1:]):
        node = blank("raftq-0")
        assert node.record is None
        node.handshake(hello(order[0]))
        assert node.record is None
        assert order[1] in node.waiting_for
        node.handshake(hello(order[1]))
        assert node.record == record_naming(*NAMES, cluster="by-raftq-0", first_term=7)


def test_only_the_proposer_bootstraps() -> None:
    for name in NAMES[1:]:
        node = blank(name)
        for other in NAMES:
            if other != name:
                node.handshake(hello(other))
        assert node.record is None
        assert "raftq-0" in node.waiting_for


def test_disconnected_peer_is_missing() -> None:
    node = blank("raftq-0")
    node.handshake(hello("raftq-1"))
    node.peer_lost(NAMES[1])
    node.handshake(hello("raftq-2"))
    assert node.record is None


def test_blank_nodes_are_those_that_are_connected_until_there_is_a_cluster() -> None:
    node = blank("raftq-1")
    node.handshake(hello("raftq-0"))
    node.handshake(hello("raftq-2", "second"))
    node.peer_lost(NAMES[0])
    assert node.blank_nodes == {Member(NAMES[1], Incarnation("first")), Member(NAMES[2], Incarnation("second"))}
    assert bootstrapped().blank_nodes == frozenset()


def test_peer_that_has_joined_a_cluster_is_no_longer_blank() -> None:
    node = blank("raftq-1")
    node.handshake(hello("raftq-2"))
    node.handshake(hello("raftq-2", record=record_naming("raftq-2", cluster="other")))
    assert node.blank_nodes == {Member(NAMES[1], Incarnation("first"))}


def test_record_names_present_incarnations() -> None:
    node = blank("raftq-0")
    node.handshake(hello("raftq-1", "wiped meanwhile"))
    node.handshake(hello("raftq-1", "first"))
    node.handshake(hello("raftq-2"))
    assert Member(NAMES[1], Incarnation("first")) in record_of(node).members


def test_57_named_node_adopts_record() -> None:
    record = bootstrapped().record
    second = blank("raftq-1")
    assert second.handshake(hello("raftq-0", record=record)) is None
    assert second.record == record
    third = blank("raftq-2")
    third.handshake(hello("raftq-1", record=second.record))
    assert third.record == record


@pytest.mark.parametrize("event", ["blank peer", "other record", "join response"])
def test_record_never_changes_once_it_is_set(event: str) -> None:
    """Messages keep arriving while the record is being written to the volume."""
    node = bootstrapped()
    record = record_of(node)
    if event == "blank peer":
        node.handshake(hello("raftq-3"))
    elif event == "other record":
        node.handshake(hello("raftq-1", record=record_naming(*NAMES, cluster="other")))
    else:
        node.on_join_response(JoinResponse(NAMES[1], NAMES[0], Term(9), Incarnation("first"), False, None, "not now"))
    assert node.record == record


def test_57_node_with_lost_volume_asks_to_join() -> None:
    wiped = blank("raftq-1", incarnation="second")
    wiped.handshake(hello("raftq-0", record=bootstrapped().record))
    assert wiped.record is None
    assert "second" in wiped.waiting_for, "it names the incarnation that asks to join"
    wiped.peer_lost(NAMES[0])
    assert "second" in wiped.waiting_for


def test_51_proposer_with_lost_volume_creates_no_second_cluster() -> None:
    wiped = blank("raftq-0", incarnation="second")
    wiped.handshake(hello("raftq-1", record=bootstrapped().record))
    wiped.handshake(hello("raftq-2"))
    assert wiped.record is None
    wiped.peer_lost(NAMES[1])
    assert wiped.record is None


def test_57_unnamed_node_asks_until_added() -> None:
    record = bootstrapped().record
    node = blank("raftq-3")
    assert node.wake_at == float("inf")
    node.handshake(hello("raftq-0", record=record))
    (request,) = node.join_requests(1000.0)
    assert (request.destination, request.incarnation) == ("raftq-0", "first")
    assert node.join_requests(1000.0) == []
    assert 1000.0 < node.wake_at < float("inf")
    answer = JoinResponse(NAMES[0], request.source, Term(9), request.incarnation, False, NAMES[0], "not now")
    node.on_join_response(answer)
    assert node.record is None
    node.on_join_response(replace(answer, granted=True))
    assert node.record == record
    assert node.join_requests(9000.0) == []
    assert node.wake_at == float("inf")


def test_51_node_that_met_a_cluster_creates_none() -> None:
    node = blank("raftq-0")
    node.handshake(hello("raftq-1", record=record_naming("raftq-9", cluster="other")))
    node.handshake(hello("raftq-2"))
    assert node.record is None
    node.handshake(hello("raftq-1", "second"))
    assert node.record is not None, "raftq-1 has lost its volume, and belongs to no cluster now"


def test_cluster_of_an_unexpected_member_prevents_the_bootstrap() -> None:
    """All initial members have lost their volumes, but a member that was added later still has the data."""
    node = blank("raftq-0")
    node.handshake(hello("raftq-3", record=record_naming("raftq-9", cluster="existing")))
    node.handshake(hello("raftq-1"))
    node.handshake(hello("raftq-2"))
    assert (node.record, node.proposal) == (None, None)


@pytest.mark.parametrize("new_incarnation", ["another", "second"])
def test_member_that_returns_with_an_empty_volume_counts_as_blank(new_incarnation: str) -> None:
    """The new volume's id may sort before or after the previous one."""
    node = blank("raftq-0")
    node.handshake(hello("raftq-1", record=record_naming("raftq-9", cluster="lost")))
    node.handshake(hello("raftq-1", new_incarnation))
    node.handshake(hello("raftq-2"))
    assert Member(NAMES[1], Incarnation(new_incarnation)) in record_of(node).members


def test_node_joins_no_cluster_while_the_initial_members_belong_to_two() -> None:
    node = blank("raftq-2")
    for name in NAMES[:2]:
        node.handshake(hello(name, record=record_naming(name, cluster=f"of-{name}")))
    assert node.join_requests(0.0) == []


def test_node_that_may_only_join_waits_for_a_cluster() -> None:
    node = blank("raftq-0", BootstrapRule(NAMES, proposer=None))
    for name in NAMES[1:]:
        node.handshake(hello(name))
    assert node.record is None
    assert node.waiting_for


def test_late_hello_hides_no_cluster() -> None:
    """A peer sent its first hello before it joined the cluster, and the second one arrived earlier."""
    node = blank("raftq-3")
    node.handshake(hello("raftq-1", record=bootstrapped().record))
    node.handshake(hello("raftq-1"))
    (request,) = node.join_requests(1000.0)
    assert request.destination == "raftq-1"


def test_unexpected_members_of_two_clusters_are_ignored() -> None:
    """Only the first cluster that an unexpected member belongs to is considered."""
    node = blank("raftq-3")
    for name, cluster in (("x", "of-x"), ("y", "of-y")):
        node.handshake(hello(name, record=record_naming(name, cluster=cluster)))
    assert "of-x" in node.waiting_for
    assert "of-y" not in node.waiting_for


def test_unexpected_member_is_followed_into_its_recovered_cluster() -> None:
    node = blank("raftq-3")
    for cluster in ("lost", "recovered"):
        node.peer_lost(MemberId("x"))
        node.handshake(hello("x", record=record_naming("x", cluster=cluster)))
    assert [request.destination for request in node.join_requests(0.0)] == ["x"]
    assert "recovered" in node.waiting_for


@pytest.mark.parametrize(
    ("members", "first_term", "cluster"),
    [
        (("raftq-1", "raftq-1", "raftq-0"), 1, "x"),
        ((), 1, "x"),
        (("raftq-1", ""), 1, "x"),
        (("raftq-1",), 0, "x"),
        (("raftq-1",), 1 << 62, "x"),
        (("raftq-1",), 1, "other"),
    ],
)
def test_invalid_record_is_rejected(members: tuple[str, ...], first_term: int, cluster: str) -> None:
    record = record_naming(*members, cluster="x", first_term=first_term)
    node = blank("raftq-1")
    rejection = node.handshake(Hello(1, 1, identity("raftq-0", cluster=cluster), record, ""))
    assert rejection is not None
    assert rejection.kind == "malformed"
    assert node.record is None


def test_single_node_bootstraps_at_once() -> None:
    assert record_of(blank("raftq-0", BootstrapRule(NAMES[:1], NAMES[0]))).members == (
        Member(NAMES[0], Incarnation("first")),
    )


@pytest.mark.parametrize("external_record", [False, True])
def test_unexpected_node_only_joins(external_record: bool) -> None:
    node = blank("raftq-3", BootstrapRule(NAMES, NAMES[0], external_record=external_record))
    for name in NAMES:
        node.handshake(hello(name))
    assert (node.record, node.proposal) == (None, None)


def test_duplicate_name_is_rejected() -> None:
    rejection = blank("raftq-0").handshake(hello("raftq-0", "another"))
    assert rejection is not None
    assert rejection.kind == "duplicate-name"


def test_node_with_chosen_cluster_rejects_others(snapshot: Callable[..., None]) -> None:
    rule = BootstrapRule(NAMES, proposer=None, only_cluster=ClusterId("new"))
    node = blank("raftq-1", rule)
    rejection = node.handshake(hello("raftq-0", record=record_naming("raftq-0", cluster="old")))
    assert rejection is not None
    assert (rejection.kind, node.join_requests(1e6)) == ("other-cluster", [])
    snapshot(node.waiting_for)
    assert node.handshake(hello("raftq-0", record=record_naming("raftq-0", cluster="new"))) is None
    assert [request.destination for request in node.join_requests(1e6)] == ["raftq-0"]


# ------------------------------------------------------------------------------------------------------ external record

EXTERNAL = BootstrapRule(NAMES, NAMES[0], external_record=True)


def among_all(name: str) -> Bootstrap:
    """A node that has completed a handshake with all expected members. None of them belongs to a cluster."""
    node = blank(name, EXTERNAL)
    for other in NAMES:
        if other != name:
            node.handshake(hello(other))
    return node


def found(*names: str, cluster: str = "earlier") -> RecordFound:
    return RecordFound(record_naming(*names, cluster=cluster, first_term=3), "delete the key `cluster`")


def test_51_external_record_decides_whose_proposal_counts(snapshot: Callable[..., None]) -> None:
    node = among_all("raftq-0")
    proposal = node.proposal
    assert proposal is not None
    assert proposal.members == record_naming(*NAMES, cluster="x").members
    assert node.record is None
    snapshot(node.waiting_for)
    node.record_looked_up(NoRecord())
    assert node.record is None, "the proposal is not written yet"
    node.record_looked_up(RecordFound(proposal, ""))
    assert (node.record, node.proposal) == (proposal, None)


def test_only_lowest_name_proposes_when_all_are_present(snapshot: Callable[..., None]) -> None:
    node = blank("raftq-0", EXTERNAL)
    node.handshake(hello("raftq-1"))
    assert node.proposal is None
    snapshot(node.waiting_for)
    assert among_all("raftq-1").proposal is None


@pytest.mark.parametrize(("highest", "first_term"), [(57, 58), (2, 7)])
def test_first_term_is_above_all_terms_found(highest: int, first_term: int) -> None:
    node = among_all("raftq-0")
    node.record_looked_up(NoRecord(Term(highest)))
    assert node.proposal is not None
    assert node.proposal.first_term == first_term


@pytest.mark.parametrize("name", NAMES)
def test_51_nothing_replaces_a_recorded_cluster(name: str, snapshot: Callable[..., None]) -> None:
    node = among_all(name)
    node.record_looked_up(found("raftq-7", "raftq-8"))
    assert node.record is None
    assert node.waiting_for == "delete the key `cluster`", "all volumes are lost: a person has to decide"
    node.peer_lost(NAMES[0] if name != NAMES[0] else NAMES[1])
    snapshot(node.waiting_for)


def test_node_named_by_external_record_adopts_it() -> None:
    """Also a proposer that crashed before it had stored the record."""
    node = blank("raftq-1", EXTERNAL)
    lookup = found("raftq-1", "raftq-2")
    node.record_looked_up(lookup)
    assert node.record == lookup.record
    node.record_looked_up(found("raftq-1", cluster="later"))
    assert node.record == lookup.record, "the record is final"


def test_new_incarnation_does_not_adopt_external_record() -> None:
    node = blank("raftq-1", EXTERNAL, incarnation="second")
    node.record_looked_up(found("raftq-1", "raftq-2"))
    assert node.record is None


def test_node_with_chosen_cluster_adopts_no_other_record(snapshot: Callable[..., None]) -> None:
    node = blank("raftq-1", BootstrapRule(NAMES, None, only_cluster=ClusterId("new"), external_record=True))
    node.record_looked_up(found("raftq-1", cluster="old"))
    assert node.record is None
    snapshot(node.waiting_for)
    node.record_looked_up(found("raftq-1", cluster="new"))
    assert record_of(node).cluster == "new"


def test_51_proposer_that_met_a_cluster_proposes_nothing() -> None:
    node = among_all("raftq-0")
    assert node.proposal is not None
    node.handshake(hello("raftq-1", "second", record=record_naming("raftq-1", cluster="earlier")))
    assert node.proposal is None


def test_unavailable_record_is_reported_once_all_are_present(snapshot: Callable[..., None]) -> None:
    node = blank("raftq-0", EXTERNAL)
    node.record_looked_up(RecordUnavailable("the ConfigMap cannot be read"))
    snapshot(node.waiting_for)
    node.handshake(hello("raftq-1"))
    node.handshake(hello("raftq-2"))
    assert node.waiting_for == "the ConfigMap cannot be read"


# ----------------------------------------------------------------- recovery from a lost quorum, and restore of a backup


NEW = ClusterId("recovered")


def survivor(*, compacted: bool = False) -> Restored:
    """Member b of a cluster that has lost a and c. `x` was committed, and `y` reached only b."""
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1, entries_kept_behind_snapshot=0))
    cluster.elect("a")
    cluster.change("a", AddLearner(cluster.add("d").member))
    cluster.propose("a", b"x")
    cluster.advance(100)
    cluster.change("a", RemoveMember(cluster.nodes["d"].member))
    cluster.advance(100)
    if compacted:
        cluster.nodes["b"].take_snapshot()
        cluster.advance(100)
    cluster.isolate("c")
    cluster.propose("a", b"y")
    cluster.deliver()
    cluster.nodes["b"].sync()
    cluster.nodes["b"].crash()
    return cluster.nodes["b"].disk.open(1 << 20)


def started(restored: Restored, now: float = 0.0) -> Consensus:
    """The survivor as leader, after its recovery was written and it was restarted."""
    write = recover_single_member(restored, CLUSTER, NEW).write(size=10, checksum=7)
    assert write.finalized_snapshot is not None
    again = replace(
        restored,
        bootstrap_record=write.bootstrap_record,
        hard_state=write.hard_state,
        snapshot=write.finalized_snapshot,
        base=write.finalized_snapshot.index,
        base_term=write.finalized_snapshot.term,
        entries=[],
        term_starts=(),
        configurations=(),
    )
    identity = Identity(NEW, again.member, again.incarnation, again.generation, BootId("again"))
    core = Consensus(identity, again, RaftConfig(), 1, now)
    core.applied(write.finalized_snapshot.index)
    while not core.state.leadership.established:
        now = max(now + 1, core.wake_at)
        core.tick(now)
        carry_out(core, now)
    return core


def carry_out(core: Consensus, now: float) -> None:
    while (output := core.take_output()).receipt is not None:
        assert not [message for message in output.messages if message.destination != core.state.me]
        core.persisted(output.receipt, now)


@pytest.mark.parametrize("compacted", [False, True])
def test_recovered_member_starts_above_known_terms_and_indices(compacted: bool) -> None:
    restored = survivor(compacted=compacted)
    last = restored.entries[-1]
    core = started(restored)
    assert core.state.identity.cluster == NEW
    assert core.state.configuration.voters == (MemberId("b"),)
    assert core.state.leadership.term > restored.hard_state.term + TERM_MARGIN
    assert core.state.commit == last.index + INDEX_MARGIN + 1
    assert core.state.log.base == last.index + INDEX_MARGIN


def test_recovery_of_fully_compacted_log() -> None:
    restored = survivor()
    last = restored.entries[-1]
    bare = replace(restored, entries=[], base=last.index, base_term=last.term)
    assert recover_single_member(bare, CLUSTER, NEW).index == last.index + INDEX_MARGIN


def test_lost_members_become_tombstones() -> None:
    core = started(survivor())
    assert {member.name for member in core.state.configuration.membership.tombstones} == {"a", "c", "d"}
    for cluster, kind in ((CLUSTER, "other-cluster"), (None, "removed")):
        identity = Identity(cluster, MemberId("a"), Incarnation("i-a"), core.state.identity.generation, BootId("x"))
        core.step(Hello(1, 1, identity, None, ""), 1e6)
        (answer,) = core.take_output().handshakes
        assert isinstance(answer, PeerRejected)
        assert answer.rejection.kind == kind


def test_recovery_ends_joint_configuration() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(max_voters=1))
    cluster.elect("a")
    cluster.change("a", ReplaceVoters((cluster.nodes["a"].member, cluster.nodes["b"].member)))
    cluster.deliver()
    cluster.nodes["b"].sync()
    cluster.nodes["b"].crash()
    restored = cluster.nodes["b"].disk.open(1 << 20)
    core = started(restored)
    assert core.state.configuration.membership.voters == (Member(MemberId("b"), Incarnation("i-b")),)
    assert not has_unfinished_change(core)


def test_restored_backup_starts_new_cluster() -> None:
    member = Member(MemberId("a"), Incarnation("fresh"))
    write = restore_from_snapshot(member, NEW, Index(70), Term(5)).write(size=10, checksum=7)
    assert write.bootstrap_record is not None
    term = write.bootstrap_record.first_term
    assert 5 + TERM_MARGIN <= term < 5 + TERM_MARGIN + TERM_SPREAD
    assert write.bootstrap_record == BootstrapRecord(NEW, (member,), term)
    assert write.finalized_snapshot == SnapshotMetadata(
        Index(70 + INDEX_MARGIN), term, Membership(voters=(member,)), 10, 7
    )


def test_clusters_restored_from_one_backup_have_different_terms() -> None:
    member = Member(MemberId("a"), Incarnation("fresh"))
    terms = [
        restore_from_snapshot(member, ClusterId(name), Index(70), Term(5)).bootstrap_record.first_term
        for name in ("4be65577f3c91d20", "29d7209961430768", "91ab04be6557f3c2")
    ]
    assert min(abs(one - other) for one, other in combinations(terms, 2)) > TERM_MARGIN


def test_unrecoverable_volume_is_rejected(snapshot: Callable[..., None]) -> None:
    restored = survivor()
    with pytest.raises(VolumeNotRecoverable) as raised:
        recover_single_member(replace(restored, bootstrap_record=None), CLUSTER, NEW)
    snapshot(str(raised.value))
    with pytest.raises(VolumeNotRecoverable) as raised:
        recover_single_member(restored, ClusterId("another"), NEW)
    snapshot(str(raised.value))
    with pytest.raises(VolumeNotRecoverable) as raised:
        restore_from_snapshot(Member(MemberId("a"), Incarnation("fresh")), NEW, Index(1), Term(MAX_TERM_JUMP))
    snapshot(str(raised.value))


def test_unexpected_member_with_another_volume_is_not_followed_into_another_cluster() -> None:
    node = blank("raftq-3")
    node.handshake(hello("x", record=record_naming("x", cluster="ours")))
    node.peer_lost(MemberId("x"))
    node.handshake(hello("x", incarnation="second", record=record_naming("y", cluster="foreign")))
    assert node.join_requests(0.0) == []
