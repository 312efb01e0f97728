"""Commands from arrival to outcome; commands on a full disk; the session clock."""

import math
from collections.abc import Callable

import msgspec
import pytest

from raftq_k8s.node import proposals
from raftq_k8s.node.proposals import Proposal, SessionClock, Token, _needs_disk_space
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.node.status import describe_disk_full
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import NotLeader
from raftq_k8s.raft.messages import AppendEntries, EntryKind
from raftq_k8s.raft.types import BootId, Generation, Incarnation, Index, Term
from raftq_k8s.state import commands
from raftq_k8s.state.commands import (
    AdvanceTime,
    ApplicationStarting,
    ApplicationStopped,
    Applied,
    CloseSession,
    Command,
    DeleteKey,
    DocumentCommand,
    OpenSession,
    PatchDocument,
    PauseCluster,
    PutKey,
    PutKeyIf,
    Recorded,
    ReplaceDocument,
    ResumeCluster,
    SessionCommand,
    SessionOpened,
    Transaction,
    UnknownSession,
    encode,
)
from raftq_k8s.storage.volume import DiskSpace
from tests.support.raft.driver_cluster import (
    CONFIG,
    MAX_COMMAND_BYTES,
    SESSION_CLOCK_INTERVAL,
    SESSION_TIMEOUT_MS,
    DriverCluster,
    member,
)

ABC = ("a", "b", "c")
RED = encode(PutKey("colour", b'"red"'))
BLUE = encode(PutKey("colour", b'"blue"'))
NO_COLOUR = encode(DeleteKey("colour"))
PUT_RED = PutKey("colour", b'"red"')
FULL = DiskSpace(is_full=True, free_bytes=0)


def test_single_node_answers_after_its_own_sync() -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    cluster["a"].disk_completes = False
    token = cluster.submit("a", RED)
    assert cluster["a"].document.get("colour") is None
    assert token not in cluster["a"].resolved
    cluster["a"].disk_completes = True
    cluster.settle()
    assert isinstance(cluster["a"].resolved[token], Applied)


def test_command_is_answered_after_a_quorum_has_it() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    for name in cluster.others(leader):
        cluster[name].disk_completes = False
    token = cluster.submit(leader, RED)
    assert token not in cluster[leader].resolved
    assert cluster[leader].document.get("colour") is None
    cluster[cluster.others(leader)[0]].disk_completes = True
    cluster.settle()
    assert isinstance(cluster[leader].resolved[token], Applied)
    assert cluster[leader].document.get("colour") is not None


def test_command_for_one_term_enters_the_log_there_or_not_at_all() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    term = cluster[leader].driver.leadership.term

    def submit(name: str, only_in: int) -> object:
        token = Token(1000 + only_in + ABC.index(name))
        cluster[name].driver.submit([Proposal(token, RED, cluster.now + 5000.0, Term(only_in))])
        cluster.settle()
        return cluster[name].resolved[token]

    assert isinstance(submit(leader, term), Applied)
    assert submit(follower, term) == ProposalRejected("not-leader")
    assert submit(leader, term + 10) == ProposalRejected("not-leader")


def test_batch_is_one_write_and_one_append_per_peer() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    before = len(cluster[leader].history)
    cluster.hold_messages = True
    cluster.submit(leader, RED, BLUE)
    first = cluster[leader].history[before]
    ((_, write),) = first.writes
    assert [entry.command for entry in write.entries] == [RED, BLUE]
    assert set(first.messages) == set(cluster.others(leader))
    for messages in first.messages.values():
        assert [type(message) for message in messages] == [AppendEntries]


def test_proposal_that_survives_its_leader_gets_its_result() -> None:
    cluster = DriverCluster(*ABC)
    old = cluster.elect()
    cluster.hold_messages = True
    token = cluster.submit(old, RED)
    for sender, destination, message in list(cluster.network):  # the followers get it; their responses are lost
        cluster[destination].driver.receive(sender, [message], cluster.now)
    cluster.hold_messages = False
    cluster.network.clear()
    cluster.cut.add(old)
    cluster.settle()
    new = cluster.elect()
    assert token not in cluster[old].resolved
    assert cluster[new].document.get("colour") is not None
    cluster.cut.clear()
    cluster.advance(400)
    assert isinstance(cluster[old].resolved[token], Applied)


def test_overwritten_proposal_is_rejected() -> None:
    cluster = DriverCluster(*ABC)
    old = cluster.elect()
    cluster.cut.add(old)
    token = cluster.submit(old, RED, RED, timeout=60_000)  # the new leader's first entry replaces the first,
    new = cluster.elect()  # and its command the second
    cluster.advance(2_000)
    assert cluster[old].driver.leadership.leader is None
    assert token not in cluster[old].resolved  # a lost leadership proves nothing
    cluster.submit(new, BLUE)
    cluster.cut.clear()
    cluster.advance(400)
    assert cluster[old].resolved[token] == ProposalRejected("not-leader")


def test_expired_proposal_has_an_unknown_outcome() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    cluster.cut.add(leader)
    token = cluster.submit(leader, RED, timeout=300)
    cluster.advance(301)
    assert cluster[leader].resolved[token] == ProposalUnknown()


def test_expired_command_that_never_left_had_no_effect() -> None:
    cluster = DriverCluster(*ABC)
    cluster.cut.update("bc")
    token = cluster.submit("a", RED, timeout=300)
    cluster.advance(299)
    assert token not in cluster["a"].resolved
    cluster.advance(1)
    assert cluster["a"].resolved[token] == ProposalRejected("no-leader")


def test_too_large_command_never_enters_the_log() -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    last = cluster["a"].driver.status(cluster.now).last_index
    token = cluster.submit("a", b"x" * (MAX_COMMAND_BYTES + 1))
    assert cluster["a"].resolved[token] == ProposalRejected("too-large")
    assert cluster["a"].driver.status(cluster.now).last_index == last


def test_number_of_pending_commands_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = 50
    monkeypatch.setattr(proposals, "MAX_PENDING", limit)
    cluster = DriverCluster(*ABC)
    cluster.submit("a", *[RED] * limit)
    assert not cluster["a"].resolved
    one_more = cluster.submit("a", RED)
    assert cluster["a"].resolved == {one_more: ProposalRejected("overloaded")}
    cluster.elect()
    applied = [outcome for outcome in cluster["a"].resolved.values() if isinstance(outcome, Applied)]
    assert len(applied) == limit


def test_expired_proposals_of_a_deposed_leader_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its index is beyond the end of the new leader's log, which may never reach it."""
    limit = 50
    monkeypatch.setattr(proposals, "MAX_PENDING", limit)
    cluster = DriverCluster(*ABC)
    old = cluster.elect()
    follower, _ = cluster.others(old)
    cluster.cut.add(old)
    for ticket in range(limit // 2):
        forward = ForwardRequest(cluster[follower].name, cluster[old].name, ticket, RED)
        cluster[old].driver.receive(cluster[follower].driver.identity, [forward], cluster.now)
    given_up = cluster.submit(old, *[RED] * (limit // 2), timeout=300)
    cluster.elect()
    cluster.advance(2_000)
    assert cluster[old].resolved[given_up] == ProposalUnknown()
    cluster[old].driver.peer_lost(cluster[follower].name, cluster.now)
    cluster.cut.clear()
    cluster.connect(follower, old)
    cluster.advance(400)
    token = cluster.submit(old, *[RED] * limit)
    cluster.advance(400)
    assert isinstance(cluster[old].resolved[token], Applied)


def test_size_of_pending_commands_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "MAX_PENDING_BYTES", 3 * len(RED))
    cluster = DriverCluster(*ABC)
    cluster.submit("a", *[RED] * 3)
    assert not cluster["a"].resolved
    one_more = cluster.submit("a", RED)
    assert cluster["a"].resolved == {one_more: ProposalRejected("overloaded")}
    cluster.elect()
    assert len(cluster["a"].resolved) == 4
    cluster.submit("a", *[RED] * 3)
    assert [type(outcome) for outcome in cluster["a"].resolved.values()].count(Applied) == 6


def test_unreadable_command_is_rejected_before_the_log() -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    last = cluster["a"].driver.status(cluster.now).last_index
    for command in (b"no command at all", b"\x93\xa3put\xa1\xff\xc4\x011", encode(ReplaceDocument(b'{"a"'))):
        token = cluster.submit("a", command)
        assert cluster["a"].resolved[token] == ProposalRejected("malformed")
    assert cluster["a"].driver.status(cluster.now).last_index == last


def test_follower_forwards_a_command_and_gets_its_result() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    token = cluster.submit(follower, RED)
    result = cluster[follower].resolved[token]
    assert isinstance(result, Applied)
    assert cluster[leader].document.get("colour") == (b'"red"', result.revision)


def test_command_waits_while_the_leader_is_unreachable() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster[cluster.others(leader)[0]]
    follower.connected.clear()
    token = cluster.submit(follower.name, RED)
    assert token not in follower.resolved
    follower.connected.add(leader)
    cluster.advance(CONFIG.heartbeat)
    assert isinstance(follower.resolved[token], Applied)


def test_forward_rejected_by_a_follower_is_retried_later() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower, third = (cluster[name] for name in cluster.others(leader))
    cluster.hold_messages = True
    token = cluster.submit(follower.name, RED)
    ((_, _, forward),) = cluster.network
    assert isinstance(forward, ForwardRequest)
    cluster.network.clear()
    refusal = ForwardResponse(forward.destination, forward.source, forward.request_id, ProposalRejected("not-leader"))
    follower.driver.receive(cluster[leader].driver.identity, [refusal], cluster.now)
    cluster.settle()
    assert not cluster.network  # not at once: that would be a busy loop
    cluster.hold_messages = False
    cluster.advance(CONFIG.heartbeat)
    assert isinstance(follower.resolved[token], Applied)

    misled = ForwardRequest(follower.name, third.name, 7, RED)  # one hop only: a third node does not forward it again
    third.driver.receive(follower.driver.identity, [misled], cluster.now)
    cluster.hold_messages = True
    cluster.settle()
    assert [message for _, _, message in cluster.network] == [
        ForwardResponse(third.name, follower.name, 7, ProposalRejected("not-leader"))
    ]


def test_forward_on_a_lost_connection_has_an_unknown_outcome() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster[cluster.others(leader)[0]]
    cluster.hold_messages = True
    token = cluster.submit(follower.name, RED)
    cluster.network.clear()
    follower.driver.peer_lost(cluster[leader].name, cluster.now)
    cluster.settle()
    assert follower.resolved[token] == ProposalUnknown()
    cluster.hold_messages = False
    cluster.advance(3_000)
    assert all(held.document.get("colour") is None for held in cluster.nodes.values())


def test_unanswered_forward_has_an_unknown_outcome() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster[cluster.others(leader)[0]]
    cluster.hold_messages = True
    token = cluster.submit(follower.name, RED, timeout=40)
    cluster.advance(40)
    assert follower.resolved == {token: ProposalUnknown()}
    follower.resolved.clear()
    cluster.hold_messages = False
    cluster.settle()
    assert cluster[leader].document.get("colour") is not None
    assert follower.resolved == {}


def test_forward_response_of_another_peer_is_ignored() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower, third = (cluster[name] for name in cluster.others(leader))
    cluster.hold_messages = True
    token = cluster.submit(follower.name, RED)
    ((_, _, forward),) = cluster.network
    assert isinstance(forward, ForwardRequest)
    lie = ForwardResponse(third.name, follower.name, forward.request_id, Applied(1, False))
    follower.driver.receive(third.driver.identity, [lie], cluster.now)
    cluster.settle()
    assert token not in follower.resolved


def test_forward_delivered_twice_takes_effect_once() -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster.elect()
    follower = cluster[cluster.others(leader)[0]]
    last = cluster[leader].driver.status(cluster.now).last_index
    forward = ForwardRequest(follower.name, cluster[leader].name, 7, RED)
    for _ in range(2):
        cluster[leader].driver.receive(follower.driver.identity, [forward], cluster.now)
        cluster.settle()
    assert cluster[leader].driver.status(cluster.now).last_index == last + 1


def test_repeated_forward_takes_no_effect_after_it_was_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "_MAX_KNOWN_FORWARDS", 2)
    cluster = DriverCluster(*ABC)
    leader = cluster[cluster.elect()]
    follower = cluster[cluster.others(leader.name)[0]]
    last = leader.driver.status(cluster.now).last_index
    for ticket in (7, 8, 9, 7, 8):
        forward = ForwardRequest(follower.name, leader.name, ticket, RED)
        leader.driver.receive(follower.driver.identity, [forward], cluster.now)
        cluster.settle()
    assert leader.driver.status(cluster.now).last_index == last + 3


def test_new_process_of_a_peer_may_use_lower_request_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "_MAX_KNOWN_FORWARDS", 2)
    cluster = DriverCluster(*ABC)
    cluster.cut.add("d")  # there is no such node, only messages in its name
    leader = cluster[cluster.elect()]
    last = leader.driver.status(cluster.now).last_index
    for boot, tickets in (("before", (107, 108, 109, 110)), ("after", (7, 8, 9))):
        former = msgspec.structs.replace(leader.driver.identity, member=member("d"), boot=BootId(boot))
        former = msgspec.structs.replace(former, incarnation=Incarnation(boot))
        leader.driver.handshake(msgspec.structs.replace(leader.driver.hello(), identity=former), cluster.now)
        cluster.settle()
        for ticket in tickets:
            leader.driver.receive(former, [ForwardRequest(member("d"), leader.name, ticket, RED)], cluster.now)
            cluster.settle()
        leader.driver.peer_lost(member("d"), cluster.now)
    assert leader.driver.status(cluster.now).last_index == last + 7


def test_forward_is_not_sent_to_a_replacing_process() -> None:
    """The new process does not know the command, and the old one may have committed it."""
    cluster = DriverCluster(*ABC)
    leader = cluster[cluster.elect()]
    follower = cluster[cluster.others(leader.name)[0]]
    cluster.hold_messages = True
    token = cluster.submit(follower.name, RED)
    assert token not in follower.resolved
    identity = leader.driver.identity
    again = msgspec.structs.replace(identity, generation=Generation(identity.generation + 1), boot=BootId("again"))
    hello = msgspec.structs.replace(leader.driver.hello(), identity=again)
    follower.driver.handshake(hello, cluster.now)
    cluster.settle()
    assert follower.resolved[token] == ProposalUnknown()


@pytest.mark.parametrize(
    ("command", "kind"),
    [
        (b"no command at all", "malformed"),
        (encode(PutKey("k", b"{not json")), "malformed"),
        (encode(ReplaceDocument(b"{not json")), "malformed"),
        (b"\x93\xa3put\xa1\xff\xc4\x011", "malformed"),
        (b"\x94\xa3put\xa1k\xc4\x011" + b"\x91" * 500 + b"\x90", "malformed"),  # a field that decoding skips
        (encode(ReplaceDocument(b'  {"a":1}')), "malformed"),
        (encode(PutKey("k", b'"' + b"x" * MAX_COMMAND_BYTES + b'"')), "too-large"),
    ],
)
def test_unreadable_forwarded_command_never_enters_the_log(command: bytes, kind: str) -> None:
    cluster = DriverCluster(*ABC)
    leader = cluster[cluster.elect()]
    follower = cluster[cluster.others(leader.name)[0]]
    last = leader.driver.status(cluster.now).last_index
    cluster.hold_messages = True
    leader.driver.receive(
        follower.driver.identity, [ForwardRequest(follower.name, leader.name, 7, command)], cluster.now
    )
    cluster.settle()
    assert cluster.network[0][2] == ForwardResponse(leader.name, follower.name, 7, ProposalRejected(kind))
    assert leader.driver.status(cluster.now).last_index == last


def with_full_disks(count: int, *names: str) -> tuple[DriverCluster, list[str]]:
    """A cluster, and its members with full disks. The leader is the last of them."""
    cluster = DriverCluster(*names)
    leader = cluster.elect()
    full = [*cluster.others(leader)[: count - 1], leader]
    for name in full:
        cluster[name].driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    return cluster, full


def test_53_leader_with_a_full_disk_resigns_to_a_voter_with_space() -> None:
    cluster, full = with_full_disks(2, "a", "b", "c", "d", "e")
    token = cluster.submit(full[-1], RED)
    assert cluster.elect() not in full
    cluster.advance(500)
    assert isinstance(cluster[full[-1]].resolved[token], Applied)
    assert "disk-full" in [each.cause for name in full for each in cluster[name].driver.failovers.recent(0.0, 0.0)]


def test_70_writes_are_rejected_if_a_quorum_needs_a_full_disk() -> None:
    """Otherwise they use up its reserve, and its member is missing for the quorum."""
    cluster, full = with_full_disks(2, "a", "b", "c")
    cluster.advance(500)
    leader = cluster.elect()
    assert leader not in full
    assert cluster[leader].resolved[cluster.submit(leader, RED)] == ProposalRejected("full")
    assert isinstance(cluster[leader].resolved[cluster.submit(leader, NO_COLOUR)], Applied)


def test_writes_wait_for_a_quorum_that_is_missing_for_another_reason() -> None:
    cluster, (full, _) = with_full_disks(2, "a", "b", "c", "d", "e")
    cluster.advance(500)
    leader = cluster.elect()
    cluster.cut = {other for other in cluster.others(leader) if other != full}
    cluster[leader].connected -= cluster.cut
    assert cluster.submit(leader, RED) not in cluster[leader].resolved


def test_53_leader_stays_if_all_disks_are_full() -> None:
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    cluster.submit(leader, RED)
    term = cluster[leader].driver.leadership.term
    for held in cluster.nodes.values():
        held.driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    here = cluster.submit(leader, RED)
    there = cluster.submit(cluster.others(leader)[0], RED)
    smaller = cluster.submit(leader, NO_COLOUR)
    cluster.advance(5_000)
    assert (
        cluster[leader].resolved[here] == cluster[cluster.others(leader)[0]].resolved[there] == ProposalRejected("full")
    )
    assert isinstance(cluster[leader].resolved[smaller], Applied)
    assert (cluster.elect(), cluster[leader].driver.leadership.term) == (leader, term)
    assert cluster[leader].driver.status(cluster.now).volume_full


def test_commands_are_accepted_again_after_space_was_freed(snapshot: Callable[..., None]) -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    cluster["a"].driver.disk_space_changed(FULL, cluster.now)
    refused = cluster.submit("a", RED)
    cluster["a"].driver.disk_space_changed(DiskSpace(), cluster.now)
    taken = cluster.submit("a", RED)
    assert cluster["a"].resolved[refused] == ProposalRejected("full")
    assert isinstance(cluster["a"].resolved[taken], Applied)
    expected = [describe_disk_full(True, FULL), describe_disk_full(False, DiskSpace())]
    notes = [note for actions in cluster["a"].history for note in actions.log_messages if note in expected]
    assert notes == expected
    snapshot("\n".join(notes))


def test_leader_resigns_to_a_peer_that_has_space_again() -> None:
    cluster = DriverCluster("a", "b")
    leader = cluster.elect()
    (other,) = cluster.others(leader)
    for name in (other, leader):
        cluster[name].driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    cluster.advance(3_000)
    assert cluster.elect() == leader
    cluster[other].driver.disk_space_changed(DiskSpace(), cluster.now)
    cluster.advance(3_000)
    assert cluster.elect() == other


def test_paused_leader_with_a_full_disk_stays() -> None:
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    paused = cluster.submit(leader, encode(PauseCluster("maintenance")))
    cluster[leader].driver.disk_space_changed(FULL, cluster.now)
    cluster.advance(3_000)
    assert isinstance(cluster[leader].resolved[paused], Recorded)
    assert cluster.elect() == leader


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        (PutKey("k", b"1"), True),
        (PutKeyIf("k", b"1", 0), True),
        (ReplaceDocument(b"{}"), True),
        (PatchDocument(b"{}"), True),
        (Transaction((), (DeleteKey("k"),)), True),
        (OpenSession(), True),
        (SessionCommand(1, 1, NO_COLOUR), True),
        (DeleteKey("k"), False),
        (CloseSession(1), False),
        (AdvanceTime(1), False),
        (PauseCluster("why"), False),
        (ResumeCluster(), False),
        (ApplicationStarting(1, "a", 1_000), False),
        (ApplicationStopped(1), False),
    ],
)
def test_small_commands_are_allowed_on_a_full_disk(command: Command, needs: bool) -> None:
    assert _needs_disk_space(encode(command)) is needs


def led(*names: str) -> tuple[DriverCluster, str]:
    cluster = DriverCluster(*(names or ABC))
    return cluster, cluster.elect()


def opened(cluster: DriverCluster, name: str) -> int:
    result = cluster[name].resolved[cluster.submit(name, encode(OpenSession()))]
    assert isinstance(result, SessionOpened)
    return result.session


def once(session: int, sequence: int, command: DocumentCommand) -> bytes:
    return encode(SessionCommand(session, sequence, encode(command)))


def last_index(cluster: DriverCluster, name: str) -> int:
    return cluster[name].driver.status(cluster.now).last_index


def clock_commands(cluster: DriverCluster, name: str) -> list[int]:
    """The `AdvanceTime` commands that this node wrote."""
    return [
        recorded.milliseconds
        for actions in cluster[name].history
        for _, write in actions.writes
        for entry in write.entries
        if entry.kind == EntryKind.COMMAND and isinstance(recorded := commands.decode(entry.command), AdvanceTime)
    ]


def test_44_retry_on_another_node_gets_the_first_reply() -> None:
    cluster, leader = led()
    one, other = cluster.others(leader)
    command = once(opened(cluster, one), 1, PUT_RED)
    cluster.lost = ForwardResponse
    first = cluster.submit(one, command, timeout=150)
    cluster.advance(150)
    cluster.lost = None
    assert cluster[one].resolved[first] == ProposalUnknown()
    revision = cluster[leader].document.get("colour")
    assert revision is not None
    assert revision[0] == b'"red"'

    cluster.submit(leader, encode(PutKey("colour", b'"blue"')))
    again = cluster.submit(other, command)
    assert cluster[other].resolved[again] == Applied(revision[1], existed=False)
    held = cluster[leader].document.get("colour")
    assert held is not None
    assert held[0] == b'"blue"'


def test_44_retry_under_another_leader_gets_the_first_reply() -> None:
    cluster, old = led()
    command = once(opened(cluster, old), 1, PUT_RED)
    first = cluster[old].resolved[cluster.submit(old, command)]
    cluster.advance(200)
    cluster.cut.add(old)
    new = cluster.elect()
    assert new != old
    cluster.submit(new, encode(DeleteKey("colour")))
    assert cluster[new].resolved[cluster.submit(new, command)] == first
    assert cluster[new].document.get("colour") is None


def test_44_retry_after_restarts_from_snapshots_gets_the_first_reply() -> None:
    cluster = DriverCluster(
        *ABC, config=RaftConfig(entries_kept_behind_snapshot=0), bounds=SnapshotBounds(after_entries=8)
    )
    leader = cluster.elect()
    command = once(opened(cluster, leader), 1, PUT_RED)
    first = cluster[leader].resolved[cluster.submit(leader, command)]
    assert isinstance(first, Applied)
    for _ in range(20):
        cluster.submit(leader, encode(DeleteKey("colour")))
    cluster.advance(500)
    for name in ABC:
        assert cluster[name].volume.base > first.revision  # its entry was compacted
        cluster.restart(name)
    leader = cluster.elect()
    assert cluster[leader].resolved[cluster.submit(leader, command)] == first
    cluster.advance(500)
    assert all(held.document.get("colour") is None for held in cluster.nodes.values())
    assert len({held.state.sessions.log_time for held in cluster.nodes.values()}) == 1


def test_44_command_of_an_expired_session_is_rejected() -> None:
    cluster, leader = led()
    session = opened(cluster, leader)
    cluster.submit(leader, once(session, 1, PUT_RED))
    cluster.submit(leader, encode(DeleteKey("colour")))
    cluster.advance(SESSION_TIMEOUT_MS + 2 * SESSION_CLOCK_INTERVAL)
    token = cluster.submit(leader, once(session, 1, PUT_RED))
    assert cluster[leader].resolved[token] == UnknownSession(session)
    assert cluster[leader].document.get("colour") is None


@pytest.mark.parametrize(
    "command",
    [
        encode(AdvanceTime(60_000)),
        encode(SessionCommand(1, 1, b"no command at all")),
        encode(SessionCommand(1, 1, encode(PutKey("k", b"{not json")))),
        encode(SessionCommand(1, 1, encode(ReplaceDocument(b'  {"a":1}')))),
        encode(SessionCommand(1, 1, encode(AdvanceTime(60_000)))),
        encode(SessionCommand(1, 1, encode(SessionCommand(1, 2, encode(PUT_RED))))),
        encode(commands.PutKeyIf("k", b"{not json", 0)),
    ],
)
def test_nested_and_clock_commands_of_clients_are_checked(command: bytes) -> None:
    cluster, leader = led()
    before = last_index(cluster, leader)
    assert cluster[leader].resolved[cluster.submit(leader, command)] == ProposalRejected("malformed")
    follower = cluster.others(leader)[0]
    assert cluster[follower].resolved[cluster.submit(follower, command)] == ProposalRejected("malformed")
    assert last_index(cluster, leader) == before


def test_idle_cluster_without_sessions_writes_nothing() -> None:
    cluster, leader = led()
    cluster.submit(leader, encode(PUT_RED))
    before = last_index(cluster, leader)
    cluster.advance(60_000)
    assert last_index(cluster, leader) == before


def test_clock_runs_until_the_last_session_expires() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    cluster.advance(SESSION_TIMEOUT_MS / 2)
    assert cluster[leader].state.sessions.log_time == pytest.approx(
        SESSION_TIMEOUT_MS / 2, abs=SESSION_CLOCK_INTERVAL + 100
    )
    cluster.advance(SESSION_TIMEOUT_MS)
    assert len(cluster[leader].state.sessions) == 0
    before = last_index(cluster, leader)
    cluster.advance(60_000)
    assert last_index(cluster, leader) == before
    assert {held.state.sessions.log_time for held in cluster.nodes.values()} == {sum(clock_commands(cluster, leader))}


def test_one_clock_command_at_a_time() -> None:
    cluster, leader = led("a")
    opened(cluster, "a")
    cluster["a"].disk_completes = False
    cluster.advance(5 * SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 1
    cluster["a"].disk_completes = True
    cluster.advance(SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 2
    assert (
        clock_commands(cluster, leader)[1] == 2 * SESSION_CLOCK_INTERVAL
    )  # limited, because clients could not use their sessions meanwhile


def test_new_leader_continues_the_clock_without_the_gap() -> None:
    cluster, old = led()
    opened(cluster, old)
    cluster.advance(2.5 * SESSION_CLOCK_INTERVAL)
    begun = cluster.now
    cluster.cut.add(old)
    new = cluster.elect()
    cluster.advance(3 * SESSION_CLOCK_INTERVAL)
    cluster.cut.clear()
    cluster.advance(500)
    recorded = cluster[new].state.sessions.log_time
    assert recorded == cluster[old].state.sessions.log_time
    assert 4 * SESSION_CLOCK_INTERVAL < recorded <= cluster.now - begun + 2.5 * SESSION_CLOCK_INTERVAL


def test_time_during_a_transfer_is_reported_afterwards() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    cluster.advance(0.7 * SESSION_CLOCK_INTERVAL)
    target = cluster.others(leader)[0]
    cluster.cut.add(target)
    cluster[leader].driver.transfer_leadership(Token(0), member(target), 1e9, cluster.now)
    cluster.advance(0.7 * SESSION_CLOCK_INTERVAL)
    assert clock_commands(cluster, leader) == []
    cluster.advance(SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 1
    assert clock_commands(cluster, leader)[0] == 2 * SESSION_CLOCK_INTERVAL


def test_clock_commands_are_not_counted_as_proposals() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    counts = cluster[leader].driver.status(cluster.now).proposals
    cluster.advance(4 * SESSION_CLOCK_INTERVAL)
    assert clock_commands(cluster, leader)
    assert cluster[leader].driver.status(cluster.now).proposals == counts == {"applied": 1, "rejected": 0, "unknown": 0}


class FakeLeader:
    """Accepts proposals at index 7, or rejects them."""

    def __init__(self, *, rejects: bool) -> None:
        self.rejects = rejects
        self.proposed: list[Command] = []

    def propose(self, batch: list[bytes], now: float) -> tuple[Term, Index]:
        self.proposed = [commands.decode(command) for command in batch]
        if self.rejects:
            raise NotLeader(None)
        return Term(1), Index(7)


def running_clock(term: int, now: float) -> SessionClock:
    clock = SessionClock(1_000.0)
    clock.set_term(Term(term), now)
    return clock


def due(clock: SessionClock, now: float, *, rejected: bool = False) -> int | None:
    """Milliseconds that the clock proposes at that time."""
    leader = FakeLeader(rejects=rejected)
    clock.propose_if_due(leader, now)  # type: ignore[arg-type]
    return leader.proposed[0].milliseconds if leader.proposed else None  # type: ignore[union-attr]


def test_time_before_the_leadership_is_not_reported() -> None:
    clock = running_clock(1, 50_000.0)
    assert clock.wake_at == 51_000.0
    assert due(clock, 50_999.0) is None
    assert due(clock, 51_000.9) == 1_000


def test_clock_restarts_in_a_later_term() -> None:
    clock = running_clock(1, 0.0)
    clock.set_term(Term(2), 900.0)
    assert due(clock, 1_500.0) is None
    assert due(clock, 1_900.0) == 1_000


def test_next_clock_command_waits_for_the_interval() -> None:
    clock = running_clock(1, 0.0)
    assert due(clock, 1_000.0, rejected=True) == 1_000
    assert due(clock, 1_500.0) is None
    assert due(clock, 2_000.0) == 2_000, "it covers the rejected one"
    assert clock.wake_at == math.inf, "one command at a time"
    clock.applied(Index(6))
    assert clock.wake_at == math.inf
    clock.applied(Index(8))
    assert due(clock, 3_000.0) == 1_000


def test_at_most_two_intervals_are_reported_at_once() -> None:
    assert due(running_clock(1, 0.0), 60_000.0) == 2_000


def test_stopped_clock_does_not_wake_the_node() -> None:
    clock = running_clock(1, 0.0)
    clock.set_term(None, 500.0)
    assert clock.wake_at == math.inf
    assert due(clock, 60_000.0) is None
