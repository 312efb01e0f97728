"""The driver: bootstrap, handshakes, membership, and the order of persisting, sending and applying."""

import re
from collections.abc import Callable
from copy import replace

import msgspec
import pytest

from raftq_k8s.node import driver as driver_of_node
from raftq_k8s.node import transport
from raftq_k8s.node.actions import Actions, BootstrapReceipt
from raftq_k8s.node.proposals import Token
from raftq_k8s.node.status import NO_LEADERSHIP, describe_leadership_change
from raftq_k8s.raft.bootstrap import BootstrapRule, NoRecord, RecordFound, RecordUnavailable
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus, NotLeader
from raftq_k8s.raft.membership import ChangeRejected, Hello, Member, Membership, Rejection, ReplaceVoters
from raftq_k8s.raft.messages import (
    AppendEntries,
    Entry,
    EntryKind,
    JoinResponse,
    SnapshotMetadata,
    TimeoutNow,
    VoteRequest,
)
from raftq_k8s.raft.output import NO_OUTPUT, LeadershipState, PeerRejected
from raftq_k8s.raft.types import BootId, Generation, Incarnation, Index, Instant, MemberId, Term
from raftq_k8s.state import transaction
from raftq_k8s.state.commands import Applied, PatchDocument, PauseCluster, PutKey, ResumeCluster, encode
from raftq_k8s.state.document import UnreadableCommand
from tests.support.raft.driver_cluster import DriverCluster, DriverNode, member, record

ABC = ("a", "b", "c")
RED = encode(PutKey("colour", b'"red"'))
BLUE = encode(PutKey("colour", b'"blue"'))
NAMES = tuple(map(member, ABC))
EXTERNAL_RECORD = BootstrapRule(NAMES, NAMES[0], external_record=True)


def test_bootstrap_record_is_synced_before_it_is_announced() -> None:
    cluster = DriverCluster(*ABC, bootstrapped=False)
    for held in cluster.nodes.values():
        first = next(write for actions in held.history for write in actions.writes)
        assert first[0] == BootstrapReceipt()
        assert first[1].bootstrap_record == record(*ABC)
        announced = [number for number, actions in enumerate(held.history) if actions.hello_changed]
        written = [number for number, actions in enumerate(held.history) if first in actions.writes]
        assert len(announced) == len(written) == 1
        assert announced[0] > written[0]


def test_node_without_a_synced_record_belongs_to_no_cluster(snapshot: Callable[..., None]) -> None:
    cluster = DriverCluster("a", "b", bootstrapped=False, disks_complete=False)
    bootstrap_node = cluster["a"]
    assert [write.bootstrap_record for _, write in bootstrap_node.writes] == [record("a", "b")]
    assert bootstrap_node.driver.hello().identity.cluster is None
    assert bootstrap_node.driver.hello().bootstrap_record is None
    snapshot(bootstrap_node.driver.status(cluster.now).waiting_for)
    bootstrap_node.disk_completes = True
    cluster.settle()
    assert bootstrap_node.driver.hello().bootstrap_record == record("a", "b")
    assert bootstrap_node.driver.status(cluster.now).waiting_for is None


def test_single_expected_node_bootstraps_at_once() -> None:
    cluster = DriverCluster("a", bootstrapped=False)
    assert cluster["a"].driver.identity.cluster == "cluster"


def test_handshakes_before_bootstrap_remain_valid() -> None:
    cluster = DriverCluster(*ABC, bootstrapped=False)
    cluster.elect()


def test_latest_process_of_a_name_is_accepted_after_bootstrap() -> None:
    """On another volume the generation starts at 1 again. On the same volume the later process counts."""
    cluster = DriverCluster("a", "b", bootstrapped=False, disks_complete=False)
    bootstrap_node = cluster["a"]
    wiped = replace(cluster["b"].driver.identity, member=member("z"))
    former = replace(wiped, incarnation=Incarnation("lost"), generation=Generation(57))
    late = replace(wiped, generation=Generation(0), boot=BootId("late"))
    for process in (former, wiped, late):
        bootstrap_node.driver.handshake(replace(cluster["b"].driver.hello(), identity=process), cluster.now)
    bootstrap_node.disk_completes = True
    cluster.settle()
    for process, unheard in ((former, 1), (wiped, 1), (late, 2)):
        vote = VoteRequest(
            process.member, bootstrap_node.name, Term(1), bootstrap_node.volume.incarnation, Index(9), Term(1), True
        )
        bootstrap_node.driver.receive(process, [vote], cluster.now)
        assert bootstrap_node.driver.status(cluster.now).ignored_messages["stranger"] == unheard


def test_crash_of_a_peer_before_bootstrap_means_nothing() -> None:
    cluster = DriverCluster("a", "b", bootstrapped=False, disks_complete=False)
    before = cluster["a"].driver.status(cluster.now)
    cluster["a"].driver.peer_crashed(cluster["b"].driver.identity, cluster.now)
    assert cluster["a"].driver.next_actions(cluster.now) is None
    assert cluster["a"].driver.status(cluster.now) == before


def test_crashed_leader_is_replaced_before_election_timeout() -> None:
    config = RaftConfig()
    cluster = DriverCluster(*ABC, config=config)
    crashed = cluster.elect()
    cluster.cut = {crashed}
    for name in cluster.others(crashed):
        cluster[name].driver.peer_crashed(cluster[crashed].driver.identity, cluster.now)
    cluster.advance(config.minimum_election_timeout / 2)
    assert any(cluster[name].driver.leadership.established for name in cluster.others(crashed))


def test_first_term_is_above_terms_observed_before_bootstrap() -> None:
    cluster = DriverCluster("a", "b", bootstrapped=False, disks_complete=False)
    cluster["a"].driver.observe_term(Term(41), cluster.now)
    for held in cluster.nodes.values():
        held.disk_completes = True
    leader = cluster.elect()
    assert cluster[leader].driver.leadership.term > 41


def test_messages_without_a_handshake_are_ignored() -> None:
    cluster = DriverCluster(*ABC)
    stranger = replace(cluster["b"].driver.identity, boot=BootId("another"))
    leaderless = cluster["a"].driver.leadership
    vote = VoteRequest(stranger.member, cluster["a"].name, Term(9), stranger.incarnation, Index(9), Term(9), False)
    cluster["a"].driver.receive(stranger, [vote], cluster.now)
    cluster.settle()
    assert cluster["a"].driver.leadership == leaderless
    assert cluster["a"].driver.status(cluster.now).ignored_messages["stranger"] == 1


def test_lost_unknown_peers_are_forgotten() -> None:
    cluster = DriverCluster(*ABC)
    driver = cluster["a"].driver
    known = set(driver._peers._boots), set(driver._peers._http_addresses)
    for number in range(5):
        name = member(f"stranger-{number}")
        who = replace(driver.identity, cluster=None, member=name)
        driver.handshake(replace(driver.hello(), identity=who), cluster.now)
        cluster.settle()
        assert name in driver._peers._boots
        driver.peer_lost(name, cluster.now)
    assert (set(driver._peers._boots), set(driver._peers._http_addresses)) == known


def test_message_under_another_name_is_ignored() -> None:
    cluster = DriverCluster(*ABC)
    sender = cluster["b"].driver.identity
    vote = VoteRequest(cluster["c"].name, cluster["a"].name, Term(9), sender.incarnation, Index(9), Term(9), False)
    cluster["a"].driver.receive(sender, [vote], cluster.now)
    assert cluster["a"].driver.leadership.term == 0
    assert cluster["a"].driver.status(cluster.now).ignored_messages["misaddressed"] == 1


def test_expensive_patches_are_applied_in_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    driver = cluster["a"].driver
    patches = [encode(PatchDocument(b'{"k":{"x":%d}}' % number)) for number in range(4)]
    portions = []
    has_applied = driver._applied

    def noted(consensus: Consensus, index: Index, term: Term) -> None:
        portions.append(index)
        has_applied(consensus, index, term)

    monkeypatch.setattr(driver, "_applied", noted)
    cluster.submit("a", encode(PutKey("k", b"{}")), *patches, encode(PutKey("l", b"1")))
    together, portions = portions, []
    monkeypatch.setattr(driver_of_node, "MAX_MERGED_BYTES", 1)
    last = cluster.submit("a", encode(PutKey("k", b"{}")), *patches, encode(PutKey("l", b"1")))
    assert len(together) == 1
    assert portions == [together[0] + number for number in (2, 3, 4, 5, 6)]
    assert cluster["a"].resolved[last] == Applied(together[0] + 6, True)
    assert cluster["a"].document.get("k") == (b'{"x":3}', together[0] + 5)


def test_large_commands_are_applied_in_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    driver = cluster["a"].driver
    first, has_applied, portions = driver.applied_index, driver._applied, []

    def noted(consensus: Consensus, index: Index, term: Term) -> None:
        portions.append(index - first)
        has_applied(consensus, index, term)

    monkeypatch.setattr(driver, "_applied", noted)
    command = encode(PutKey("k", b"1"))
    monkeypatch.setattr(driver_of_node, "MAX_APPLIED_BYTES", len(command) + 1)
    cluster.submit("a", command, command, command)
    assert portions == [2, 3]


def test_patch_of_many_keys_is_spread_over_several_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    driver = cluster["a"].driver
    next_actions, key_counts = driver.next_actions, []

    def noted(now: Instant) -> Actions | None:
        actions = next_actions(now)
        key_counts.append(cluster["a"].document.key_count)
        return actions

    monkeypatch.setattr(driver, "next_actions", noted)
    monkeypatch.setattr(driver_of_node, "MAX_APPLIED_BYTES", 50)
    monkeypatch.setattr(transaction, "KEYS_PER_STEP", 1)
    patch = PatchDocument(msgspec.json.encode(dict.fromkeys("abcdefghij", 1)))
    cluster.submit("a", encode(PutKey("k", b"1")), encode(patch))
    assert key_counts.count(1) == 10
    assert key_counts[-1] == 11


def test_installed_snapshot_replaces_entries_to_apply() -> None:
    cluster = DriverCluster("a")
    driver = cluster["a"].driver
    driver._to_apply = (Entry(Index(2), Term(1), EntryKind.COMMAND, encode(PutKey("k", b"1"))),)
    mark = SnapshotMetadata(Index(9), Term(1), Membership(()), 100, 0)
    driver._take_output(replace(NO_OUTPUT, install_snapshot=mark), Actions(), cluster.now)
    assert driver._to_apply == ()


def test_unreadable_entry_in_the_log_raises() -> None:
    """A newer release wrote it to the log."""
    cluster = DriverCluster(*ABC)
    follower = cluster.others(cluster.elect())[0]
    held = cluster[follower]
    status = held.driver.status(cluster.now)
    entry = Entry(Index(status.last_index + 1), status.term, EntryKind.COMMAND, b"of the future")
    leader = status.leader
    assert leader is not None
    append = AppendEntries(leader, held.name, status.term, 99, status.last_index, status.term, entry.index, (entry,))
    held.driver.receive(cluster[leader].driver.identity, [append], cluster.now)
    with pytest.raises(UnreadableCommand):
        cluster.settle()


def test_caught_up_after_the_leaders_commit_is_applied() -> None:
    cluster = DriverCluster(*ABC)
    assert not any(held.driver.failovers.caught_up for held in cluster.nodes.values())
    cluster.cut.add("c")
    leader = cluster.elect()
    cluster.submit(leader, RED)
    cluster.advance(200)
    assert not cluster["c"].driver.failovers.caught_up
    cluster["c"].disk_completes = False
    cluster.cut.clear()
    cluster.advance(100)
    assert not cluster["c"].driver.failovers.caught_up
    cluster["c"].disk_completes = True
    cluster.advance(400)
    assert all(held.driver.failovers.caught_up for held in cluster.nodes.values())


def test_restarted_member_catches_up_without_writes() -> None:
    cluster = DriverCluster(*ABC)
    follower = cluster.others(cluster.elect())[0]
    cluster.advance(200)
    cluster.restart(follower)
    cluster.advance(400)
    assert cluster[follower].driver.failovers.caught_up


def test_status_reports_the_time_without_a_leader() -> None:
    cluster = DriverCluster(*ABC)
    cluster.cut.update(ABC)
    cluster.advance(1_500)
    assert cluster["a"].driver.status(cluster.now).leaderless_ms == 1_500
    cluster.cut.clear()
    leader = cluster.elect()
    status = cluster[leader].driver.status(cluster.now)
    assert status.leaderless_ms == 0
    assert status.established
    assert 0 < status.quorum_left_ms <= 200
    assert status.voters == ABC


def test_slow_disk_is_logged_and_reported(snapshot: Callable[..., None]) -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    cluster.advance(100)
    held = cluster[leader]
    held.disk_completes = False
    cluster.submit(leader, RED)
    cluster.advance(1_100)
    logged = [text for actions in held.history for text in actions.log_messages]
    [message] = [text for text in logged if re.search(r"\b10\d\d\b", text)]  # the duration of the write in ms
    snapshot(re.sub(r"\b10\d\d\b", "DURATION", message))
    assert held.driver.status(cluster.now).slow_sync_ms >= 1_000


def test_elections_are_logged() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    said = [note for actions in cluster[leader].history for note in actions.log_messages]
    elected = LeadershipState("leader", Term(1), leader, established=False)
    assert describe_leadership_change(leader, NO_LEADERSHIP, elected) in said
    follower = cluster.others(leader)[0]
    logged = [note for actions in cluster[follower].history for note in actions.log_messages]
    following = LeadershipState("follower", Term(1), leader, established=False)
    assert describe_leadership_change(follower, NO_LEADERSHIP, following) in logged


def handshake_with_all(cluster: DriverCluster, name: str) -> None:
    for other in cluster.names:
        if other != name:
            cluster.connect(name, other)
            cluster.connect(other, name)


def voters(held: DriverNode, now: float) -> str:
    return "".join(held.driver.status(now).voters)


def test_57_blank_node_joins_and_catches_up(snapshot: Callable[..., None]) -> None:
    cluster = DriverCluster(*ABC)
    cluster.elect()
    cluster.submit("a", RED)
    d = cluster.add("d")
    snapshot(d.driver.status(cluster.now).waiting_for)
    handshake_with_all(cluster, "d")
    cluster.advance(1000)
    assert d.driver.identity.cluster == cluster["a"].driver.identity.cluster
    assert d.document.get("colour") == cluster["a"].document.get("colour")
    assert voters(d, cluster.now) == voters(cluster["a"], cluster.now) == "abcd"
    assert any(actions.hello_changed for actions in d.history)
    said = [note for actions in cluster["a"].history for note in actions.log_messages if "a, b, c" in note]
    snapshot("\n".join(said))


def test_66_handshake_on_a_new_connection_survives_the_loss_of_the_old_one() -> None:
    """After a stall of the process both events are in one turn. The loss must not be taken for that of the new
    connection, on which the peer does not repeat its hello."""
    cluster = DriverCluster(*ABC)
    cluster.elect()
    d = cluster.add("d")
    for name in ABC:
        d.driver.handshake(cluster[name].driver.hello(), cluster.now)
        d.driver.peer_lost(MemberId(name), cluster.now)
        cluster[name].driver.handshake(d.driver.hello(), cluster.now)
        cluster[name].driver.peer_lost(MemberId("d"), cluster.now)
        cluster.settle()
    cluster.advance(1000)
    assert "stranger" not in d.driver.status(cluster.now).ignored_messages
    assert voters(d, cluster.now) == voters(cluster["a"], cluster.now) == "abcd"


def test_57_joining_node_belongs_to_no_cluster_before_its_record_is_synced() -> None:
    cluster = DriverCluster(*ABC)
    cluster.elect()
    d = cluster.add("d")
    d.disk_completes = False
    handshake_with_all(cluster, "d")
    cluster.advance(1000)
    ((written, write),) = d.writes
    assert isinstance(written, BootstrapReceipt)
    assert write.bootstrap_record == cluster["a"].driver.hello().bootstrap_record
    assert d.driver.identity.cluster is None
    assert d.driver.status(cluster.now).learners == ()
    assert cluster["a"].driver.status(cluster.now).learners == ("d",), "but a learner waits for it"
    assert voters(cluster["a"], cluster.now) == "abc", "that has not caught up"
    d.disk_completes = True
    cluster.advance(1000)
    assert voters(d, cluster.now) == "abcd"


def test_join_response_without_a_handshake_is_ignored() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    d = cluster.add("d")
    cluster.connect(leader, "d")
    granted = JoinResponse(
        MemberId(leader), MemberId("d"), Term(1), d.driver.identity.incarnation, True, MemberId(leader), ""
    )
    other = cluster.others(leader)[0]
    d.driver.receive(cluster[other].driver.identity, [granted], cluster.now)
    stranger = replace(cluster[leader].driver.identity, boot=BootId("another"))
    d.driver.receive(stranger, [granted], cluster.now)
    cluster.settle()
    assert d.driver.identity.cluster is None
    assert d.driver.status(cluster.now).ignored_messages["no-cluster"] == 2
    d.driver.receive(cluster[leader].driver.identity, [granted], cluster.now)
    cluster.settle()
    assert d.driver.identity.cluster is not None


def test_60_removed_member_is_rejected_and_reports_it() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    gone, stays = (name for name in ABC if name != leader)
    cluster[leader].driver.remove_member(MemberId(gone), cluster.now)
    cluster.advance(500)
    assert gone not in voters(cluster[stays], cluster.now)
    results = [result for actions in cluster[leader].history for result in actions.handshakes]
    (refused,) = [result for result in results if isinstance(result, PeerRejected)]
    assert refused.identity.is_same_process(cluster[gone].driver.identity)
    cluster[gone].driver.rejected_by(cluster[leader].driver.identity, refused.rejection, cluster.now)
    cluster.advance(5000)
    status = cluster[gone].driver.status(cluster.now)
    assert status.waiting_for is not None
    assert status.fenced == "removed"
    assert refused.rejection.reason in status.waiting_for
    assert status.leader is None
    assert cluster[leader].driver.leadership.established
    cluster.submit(leader, RED)
    cluster.advance(100)
    assert cluster[stays].document.get("colour") is not None


def test_paused_leader_changes_no_members() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    gone = cluster.others(leader)[0]
    cluster.submit(leader, encode(PauseCluster("disks")))
    cluster.advance(100)
    cluster[leader].driver.remove_member(MemberId(gone), cluster.now)
    cluster.advance(1000)
    assert gone in voters(cluster[leader], cluster.now)
    heir = cluster.others(leader)[1]
    cluster[leader].driver.transfer_leadership(Token(0), MemberId(heir), 1e9, cluster.now)
    cluster.advance(500)
    cluster[heir].driver.remove_member(MemberId(gone), cluster.now)
    cluster.advance(1000)
    assert gone in voters(cluster[heir], cluster.now), "a new leader knows it from the log"
    cluster.submit(heir, encode(ResumeCluster()))
    cluster.advance(500)
    assert gone not in voters(cluster[heir], cluster.now)


def test_59_fenced_leader_steps_down_and_rejects_commands() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    other = cluster.others(leader)[0]
    cluster[leader].driver.rejected_by(
        cluster[other].driver.identity, Rejection("stale-process", "a younger one was seen"), cluster.now
    )
    cluster.settle()
    assert cluster[leader].driver.leadership.leader is None
    token = cluster.submit(leader, RED, timeout=300.0)
    cluster.advance(1000)
    assert cluster[leader].resolved[token] == transport.ProposalRejected("no-leader")
    cluster.advance(3000)
    assert cluster[other].driver.leadership.leader not in (None, leader)


def test_rejection_is_ignored_before_bootstrap() -> None:
    cluster = DriverCluster(*ABC)
    cluster.elect()
    d = cluster.add("d")
    d.driver.rejected_by(cluster["a"].driver.identity, Rejection("name-conflict", "d is connected"), cluster.now)
    d.driver.remove_member(MemberId("d"), cluster.now)
    handshake_with_all(cluster, "d")
    cluster.advance(1000)
    assert voters(d, cluster.now) == "abcd"


def test_58_hello_describes_the_volume() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    cluster.submit(leader, RED)
    for name in ABC:
        said = cluster[name].driver.hello()
        assert (said.term, said.vote) == (cluster[name].driver.leadership.term, leader)
        assert said.last_index == cluster[name].driver.status(cluster.now).last_index > 1
    blank = cluster.add("d").driver.hello()
    assert (blank.term, blank.vote, blank.last_index) == (0, None, 0)


def test_63_hello_contains_the_supported_versions() -> None:
    plain = DriverCluster("a")["a"].driver.hello()
    assert (plain.protocol_min, plain.protocol_max) == (1, 5)
    config = replace(RaftConfig(), supported_versions=type(RaftConfig().supported_versions)(2, 3))
    later = DriverCluster("a", config=config)["a"].driver.hello()
    assert (later.protocol_min, later.protocol_max) == (2, 3)


def test_34_several_voters_are_replaced_at_once(snapshot: Callable[..., None]) -> None:
    config = RaftConfig(max_voters=1)
    cluster = DriverCluster(*ABC, config=config)
    leader = cluster.elect()
    for name in "de":
        cluster.add(name)
        handshake_with_all(cluster, name)
        cluster.advance(1000)
    wanted = tuple(Member(MemberId(name), cluster[name].driver.identity.incarnation) for name in (leader, "d", "e"))
    with pytest.raises(NotLeader):
        cluster["d"].driver.change(Token(0), ReplaceVoters(wanted), 1e9, cluster.now)
    cluster[leader].driver.change(Token(0), ReplaceVoters(wanted), 1e9, cluster.now)
    cluster.advance(500)
    assert voters(cluster["e"], cluster.now) == "".join(sorted((leader, "d", "e")))
    with pytest.raises(ChangeRejected) as raised:
        cluster[leader].driver.change(Token(0), ReplaceVoters(wanted), 1e9, cluster.now)
    snapshot(str(raised.value))
    with pytest.raises(NotLeader):
        cluster.add("f").driver.change(Token(0), ReplaceVoters(wanted), 1e9, cluster.now)


def test_61_newer_volume_under_a_name_is_remembered() -> None:
    """Its generation starts at 1 again, so it is lower."""
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    lost = cluster.others(leader)[0]
    old = cluster[lost].driver.hello()
    cluster[leader].driver.handshake(
        replace(old, identity=replace(old.identity, generation=Generation(9), boot=BootId("later"))), cluster.now
    )
    cluster.settle()
    cluster[leader].driver._phase.peer_lost(MemberId(lost), cluster.now)  # type: ignore[union-attr]
    blank = replace(
        old,
        identity=replace(old.identity, cluster=None, incarnation=Incarnation("new"), boot=BootId("n")),
        bootstrap_record=None,
        http_address="elsewhere:80",
    )
    cluster[leader].driver.handshake(blank, cluster.now)
    cluster.settle()
    assert cluster[leader].driver._peers.http_address(MemberId(lost)) == "elsewhere:80"


def test_61_unfinished_handshake_blocks_no_newer_volume() -> None:
    """Transports do not report the loss of a connection whose handshake was not answered."""
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    gone = cluster.others(leader)[0]
    old = cluster[gone].driver.hello()
    blank = replace(
        old,
        identity=replace(old.identity, cluster=None, incarnation=Incarnation("new"), boot=BootId("n")),
        bootstrap_record=None,
    )
    assert handshake_result(cluster, leader, blank) == "name-conflict"
    cluster[leader].connected.discard(gone)
    assert handshake_result(cluster, leader, blank) == "accepted"


def handshake_result(cluster: DriverCluster, name: str, hello: Hello) -> str:
    cluster[name].driver.handshake(hello, cluster.now)
    cluster.settle()
    results = [result for actions in cluster[name].history for result in actions.handshakes]
    return results[-1].rejection.kind if isinstance(results[-1], PeerRejected) else "accepted"


def waiting_for(cluster: DriverCluster, name: str) -> str:
    return cluster[name].driver.status(cluster.now).waiting_for or ""


def test_advice_of_an_external_record_is_reported_once() -> None:
    cluster = DriverCluster(*ABC, bootstrapped=False, rule=EXTERNAL_RECORD)
    advice = "all volumes are empty: restore them"
    for held in cluster.nodes.values():
        for _ in range(3):
            held.driver.observe_bootstrap(RecordFound(record("x", "y", "z"), advice))
            cluster.settle()
        assert waiting_for(cluster, held.name) == advice
        assert held.driver.bootstrap_record is None
        logged = [message for actions in held.history for message in actions.log_messages]
        assert logged.count(advice) == 1


def test_external_record_is_adopted_and_its_first_term_is_above_the_terms_found() -> None:
    cluster = DriverCluster(*ABC, bootstrapped=False, rule=EXTERNAL_RECORD)
    assert [held.driver.bootstrap_proposal is not None for held in cluster.nodes.values()] == [True, False, False]
    cluster["a"].driver.observe_bootstrap(NoRecord(Term(41)))
    cluster.settle()
    proposal = cluster["a"].driver.bootstrap_proposal
    assert proposal is not None
    assert proposal.first_term == 42
    assert cluster["a"].driver.bootstrap_record is None, "the external record decides"
    cluster["b"].driver.observe_bootstrap(RecordFound(proposal, ""))
    cluster.settle()
    assert [held.driver.bootstrap_record for held in cluster.nodes.values()] == [proposal] * 3, "the others ask b"
    assert cluster["a"].driver.bootstrap_proposal is None
    cluster.elect()
    assert cluster["a"].driver.leadership.term >= 42


def test_member_ignores_the_external_record() -> None:
    cluster = DriverCluster(*ABC)
    cluster["a"].driver.observe_bootstrap(RecordUnavailable("nobody answers"))
    cluster.settle()
    assert waiting_for(cluster, "a") == ""
    cluster.elect()


def test_status_shows_the_quorum_of_a_member_that_only_passes_on_its_log():
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    ineligible, behind = cluster.others(leader)
    cluster[ineligible].driver.set_eligible(False, cluster.now)
    cluster.cut = {behind}
    cluster.submit(leader, RED)
    cluster.cut = {leader}
    cluster.lost = TimeoutNow
    statuses = []
    for _ in range(100):
        cluster.advance(50)
        statuses.append(cluster[ineligible].driver.status(cluster.now))
    assert {each.leader for each in statuses if each.passes_on_log} == {None}
    assert not statuses[0].passes_on_log
