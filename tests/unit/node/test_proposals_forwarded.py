"""Commands that a follower forwards to the leader."""

from copy import replace

import pytest

from raftq_k8s.node import proposals
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.types import BootId, Generation, Incarnation
from raftq_k8s.state.commands import Applied, PutKey, ReplaceDocument, encode
from tests.support.raft.driver_cluster import CONFIG, MAX_COMMAND_BYTES, DriverCluster, member

ABC = ("a", "b", "c")
RED = encode(PutKey("colour", b'"red"'))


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
        former = replace(leader.driver.identity, member=member("d"), boot=BootId(boot))
        former = replace(former, incarnation=Incarnation(boot))
        leader.driver.handshake(replace(leader.driver.hello(), identity=former), cluster.now)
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
    again = replace(identity, generation=Generation(identity.generation + 1), boot=BootId("again"))
    hello = replace(leader.driver.hello(), identity=again)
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
