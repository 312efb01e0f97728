"""Encoding, decoding and limits of frames."""

from collections.abc import Callable

import msgspec
import pytest

from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, PeerMessage, ProposalRejected
from raftq_k8s.raft.membership import Hello, Identity
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, Entry, EntryKind, VoteRequest, VoteResponse
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term
from raftq_k8s.transport import frames
from raftq_k8s.transport.frames import InvalidFrame, SendQueue

A, B = MemberId("a"), MemberId("b")


IDENTITY = Identity(ClusterId("c"), A, Incarnation("i"), Generation(1), BootId("boot"))


def hello(minimum: int, maximum: int) -> Hello:
    return Hello(minimum, maximum, IDENTITY, None, "")


def forward(size: int, request_id: int = 1) -> ForwardRequest:
    return ForwardRequest(A, B, request_id, b"x" * size)


def taken(outgoing: SendQueue) -> list[frames.Frame]:
    return [frames.decode(bytes(frame)) for frame in iter(outgoing.take, None)]


def test_frame_with_all_kinds_of_messages() -> None:
    entry = Entry(Index(1), Term(1), EntryKind.COMMAND, b"\x00\xff")
    messages: list[PeerMessage] = [
        VoteRequest(A, B, Term(1), Incarnation("i"), Index(0), Term(0), True),
        VoteResponse(A, B, Term(1), True, False, 0.5),
        AppendEntries(A, B, Term(1), 3, Index(0), Term(0), Index(0), (entry,)),
        AppendResponse(A, B, Term(1), 3, True, Index(1), Index(0), Term(0), 200.0),
        forward(3),
        ForwardResponse(A, B, 1, ProposalRejected("not-leader")),
    ]
    outgoing = SendQueue()
    assert outgoing.put(messages) == 0
    assert taken(outgoing) == [messages]


def test_hello_has_its_own_frame() -> None:
    outgoing = SendQueue()
    outgoing.put([forward(1, request_id=1)])
    outgoing.put_hello_frame([hello(1, 1)])
    outgoing.put([forward(1, request_id=2)])
    outgoing.put_hello_frame([])
    assert taken(outgoing) == [[forward(1, request_id=1)], [hello(1, 1)], [forward(1, request_id=2)], []]


def test_long_queue_is_divided_into_frames() -> None:
    outgoing = SendQueue()
    outgoing.put([forward(frames.TARGET_FRAME_BYTES // 2, request_id) for request_id in range(5)])
    assert [len(frame) for frame in taken(outgoing)] == [2, 2, 1]


def test_messages_beyond_queue_size_are_dropped() -> None:
    outgoing = SendQueue(max_bytes=1000)
    assert outgoing.put([forward(400, request_id) for request_id in range(5)]) == 3
    assert taken(outgoing) == [[forward(400, 0), forward(400, 1)]]
    assert outgoing.put([forward(400)]) == 0


def test_messages_beyond_queue_length_are_dropped() -> None:
    outgoing = SendQueue(max_messages=10)
    assert outgoing.put([forward(0) for _ in range(12)]) == 2
    assert sum(len(frame) for frame in taken(outgoing)) == 10
    assert outgoing.put([forward(0)]) == 0


def test_oversized_message_is_dropped() -> None:
    outgoing = SendQueue()
    assert outgoing.put([forward(1), forward(frames.MAX_MESSAGE_BYTES + 1), forward(2)]) == 1
    assert taken(outgoing) == [[forward(1), forward(2)]]


def test_longest_frame_is_within_peer_limit() -> None:
    outgoing = SendQueue()
    outgoing.put([forward(frames.TARGET_FRAME_BYTES - 100), forward(frames.MAX_MESSAGE_BYTES - 100)])
    frame = outgoing.take()
    assert frame is not None
    assert frames.MAX_MESSAGE_BYTES < len(frame) < frames.MAX_FRAME_BYTES


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xc1",
        b"GET / HTTP/1.1",
        msgspec.msgpack.encode({"term": 1}),
        msgspec.msgpack.encode([["vote?", "a"]]),
        msgspec.msgpack.encode([["no-such-message", "a", "b"]]),
        msgspec.msgpack.encode([["forward?", "a", "b", "one", b""]]),
    ],
)
def test_invalid_frame_is_rejected(frame: bytes) -> None:
    with pytest.raises(InvalidFrame) as caught:
        frames.decode(frame)
    assert caught.value.kind == "undecodable"


def test_common_protocol_version_is_accepted() -> None:
    assert frames.check_protocol_version(hello(1, 1), hello(1, 1)) is None
    assert frames.check_protocol_version(hello(0, 99), hello(1, 1)) is None
    assert frames.check_protocol_version(hello(1, 2), hello(2, 3)) is None


def test_no_common_protocol_version_is_rejected(snapshot: Callable[..., None]) -> None:
    refusal = frames.check_protocol_version(hello(2, 3), hello(1, 1))
    assert refusal is not None
    assert refusal.kind == "version"
    snapshot(refusal.reason)
    assert frames.check_protocol_version(hello(0, 0), hello(1, 1)) is not None
