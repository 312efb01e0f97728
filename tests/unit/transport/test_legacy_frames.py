"""Frames from and for the first 0.1.0 release."""

import msgspec
import pytest

from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.messages import AppendResponse, VoteResponse
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state.commands import Applied, RevisionMismatch, UnknownSession
from raftq_k8s.transport import frames
from raftq_k8s.transport.frames import InvalidFrame, SendQueue
from raftq_k8s.transport.legacy_frames import is_from_legacy_release, shows_release, with_earlier_tags
from tests.support.raft.transport_nodes import A, B

ACKNOWLEDGEMENT = AppendResponse(B, A, Term(3), 7, True, Index(9), Index(0), Term(0), 300.0)
VOTE = VoteResponse(B, A, Term(3), True, False, 0.0)
OUTCOMES = [
    (Applied(8, True), ["applied", 8, True]),
    (RevisionMismatch(8, 5, 0), ["not-as-expected", 8, 5, 0]),
    (UnknownSession(4), ["no-such-session", 4]),
    (ProposalRejected("not-leader"), ["refused", "not-leader"]),
    (ProposalUnknown(), ["unknown"]),
]


@pytest.mark.parametrize(("today", "earlier"), OUTCOMES)
def test_outcome_is_sent_and_received_with_its_earlier_tag(today, earlier):
    queue = SendQueue()
    request = ForwardRequest(A, B, 2, b"not-as-expected")
    queue.put(with_earlier_tags([request, ForwardResponse(A, B, 1, today)]))
    sent = queue.take()
    assert msgspec.msgpack.decode(sent)[1] == ["forward!", A, B, 1, earlier]
    assert frames.decode(sent) == [request, ForwardResponse(A, B, 1, today)]


@pytest.mark.parametrize("response", [ACKNOWLEDGEMENT, VOTE])
def test_release_is_known_by_the_length_of_a_response(response):
    today = msgspec.msgpack.encode([response])
    earlier = msgspec.msgpack.encode([msgspec.msgpack.decode(today)[0][:-1]])
    assert frames.decode(earlier) == frames.decode(today) == [response]
    assert shows_release([response])
    assert is_from_legacy_release(earlier)
    assert not is_from_legacy_release(today)


def test_other_frames_do_not_show_the_release():
    assert not shows_release([])
    assert not shows_release([ForwardRequest(A, B, 1, b""), ACKNOWLEDGEMENT])


@pytest.mark.parametrize(
    "frame", [7, [7], [[]], [["forward!"]], [["forward!", A, B, 1, 7]], [["forward!", A, B, 1, []]], [["other"]]]
)
def test_frame_that_no_release_sends_is_invalid(frame):
    with pytest.raises(InvalidFrame):
        frames.decode(msgspec.msgpack.encode(frame))
