"""What a node remembers of processes that tried a handshake."""

from collections.abc import Callable
from copy import replace

from raftq_k8s.node.peers import MAX_UNKNOWN_PEERS, KnownPeers
from raftq_k8s.raft.membership import Hello, Identity, Rejection
from raftq_k8s.raft.output import PeerAccepted, PeerRejected
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, MemberId

ME, PEER = MemberId("a"), MemberId("b")
PROCESS = Identity(ClusterId("c"), PEER, Incarnation("volume"), Generation(2), BootId("second"))
HELLO = Hello(1, 1, PROCESS, None, "b:7480")


def test_earlier_process_of_a_volume_does_not_replace_a_later_one() -> None:
    peers = KnownPeers(ME, "")
    peers.add_hello(HELLO)
    peers.add_hello(replace(HELLO, identity=replace(PROCESS, generation=Generation(1), boot=BootId("first"))))
    assert peers.has_hello_of(PROCESS)
    new_volume = replace(PROCESS, incarnation=Incarnation("another"), generation=Generation(1))
    peers.add_hello(replace(HELLO, identity=new_volume))
    assert peers.has_hello_of(new_volume)


def test_results_are_logged_when_they_change(snapshot: Callable[..., None]) -> None:
    peers = KnownPeers(ME, "")
    rejected = PeerRejected(PROCESS, Rejection("removed", "b was removed"))
    assert peers.handshake_finished(PeerAccepted(PROCESS)) is None
    snapshot(peers.handshake_finished(rejected))
    assert peers.handshake_finished(rejected) is None
    snapshot(peers.handshake_finished(PeerAccepted(PROCESS)))


def test_invented_names_do_not_fill_the_log() -> None:
    peers = KnownPeers(ME, "")
    messages = [
        peers.handshake_finished(PeerRejected(replace(PROCESS, member=MemberId(f"b{n}")), Rejection("no", "why")))
        for n in range(2 * MAX_UNKNOWN_PEERS)
    ]
    assert len([message for message in messages if message is not None]) == MAX_UNKNOWN_PEERS


def test_address_of_an_accepted_process_is_known_until_it_is_forgotten() -> None:
    peers = KnownPeers(ME, "a:7480")
    peers.add_hello(HELLO)
    assert peers.http_address(PEER) is None
    assert not peers.accepted(PROCESS)
    assert (peers.http_address(ME), peers.http_address(PEER)) == ("a:7480", "b:7480")
    assert peers.accepted(replace(PROCESS, boot=BootId("third"))), "it replaces the second process"
    peers.forget(PEER)
    assert peers.http_address(PEER) is None


def test_handshake_without_a_result_survives_the_loss_of_a_connection() -> None:
    peers = KnownPeers(ME, "")
    peers.handshake_started(HELLO)
    assert peers.peer_lost(PEER) == HELLO
    peers.handshake_finished(PeerAccepted(PROCESS))
    assert peers.peer_lost(PEER) is None
