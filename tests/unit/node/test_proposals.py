"""Commands from their arrival to their outcome, and the limits on pending commands."""

import pytest

from raftq_k8s.node import proposals
from raftq_k8s.node.proposals import Proposal, Token
from raftq_k8s.node.transport import ForwardRequest, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.messages import AppendEntries
from raftq_k8s.raft.types import Term
from raftq_k8s.state.commands import Applied, PutKey, ReplaceDocument, encode
from tests.support.raft.driver_cluster import MAX_COMMAND_BYTES, DriverCluster

ABC = ("a", "b", "c")
RED = encode(PutKey("colour", b'"red"'))
BLUE = encode(PutKey("colour", b'"blue"'))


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
