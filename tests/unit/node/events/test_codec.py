"""Messages as dicts of the contract's four events: nothing is lost on the way, and malformed dicts are typed errors."""

import json
from copy import replace
from typing import Any, get_args

import msgspec
import pytest

from raftq_k8s import RaftEvent, RaftNode
from raftq_k8s.node.errors import BadMessage
from raftq_k8s.node.events.codec import EventBusMessage, HandshakeRequest, HandshakeResponse, decode, encode
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Identity, Member, Membership, Rejection
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    JoinRequest,
    JoinResponse,
    LeaveRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotMetadata,
    SnapshotResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term, TransferId
from raftq_k8s.state.commands import Applied, DocumentNotObject, DocumentTooLarge

A, B = MemberId("a"), MemberId("b")
SENDER = Identity(ClusterId("cluster"), A, Incarnation("volume"), Generation(3), BootId("boot"))
PEER = Identity(None, B, Incarnation("theirs"), Generation(2), BootId("their boot"))
BLANK = Identity(None, A, Incarnation("volume"), Generation(1), BootId("boot"))
RECORD = BootstrapRecord(ClusterId("cluster"), (Member(A, Incarnation("volume")),), Term(1))
SNAPSHOT = SnapshotMetadata(Index(7), Term(2), Membership((Member(A, Incarnation("volume")),)), 9, 0xFFFFFFFF)
ENTRIES = (Entry(Index(8), Term(2), EntryKind.NOOP), Entry(Index(9), Term(3), EntryKind.COMMAND, b"\x00\xff"))
APPEND = AppendEntries(A, B, Term(3), 4, Index(7), Term(2), Index(6), ENTRIES)
HELLO = Hello(1, 1, SENDER, RECORD, "host:1")

MESSAGES: list[tuple[EventBusMessage, str, dict[str, Any]]] = [
    (
        VoteRequest(A, B, Term(3), Incarnation("theirs"), Index(7), Term(2), pre_vote=True),
        "voteRequest",
        {"candidate": "a", "term": 3},
    ),
    (
        VoteRequest(A, B, Term(3), Incarnation("theirs"), Index(7), Term(2), False, TransferId(4)),
        "voteRequest",
        {"candidate": "a", "term": 3},
    ),
    (VoteResponse(A, B, Term(3), True, False, 1.5), "voteResponse", {"voter": "a", "term": 3, "granted": True}),
    (APPEND, "syncData", {"node": "a", "term": 3, "data": [[8, 2, 0, ""], [9, 3, 1, "AP8="]]}),
    (
        AppendEntries(A, B, Term(3), 4, Index(7), Term(2), Index(6), (), TransferId(2)),
        "syncData",
        {"node": "a", "term": 3, "data": []},
    ),
    (
        AppendResponse(A, B, Term(3), 4, False, Index(7), Index(5), Term(1), 200.0),
        "dataResponse",
        {"node": "a", "term": 3, "success": False},
    ),
    (SnapshotChunk(A, B, Term(3), 4, SNAPSHOT, 5, b"\x00\xff"), "syncData", {"node": "a", "term": 3, "data": []}),
    (
        SnapshotResponse(A, B, Term(3), 4, Index(7), 9, True, 200.0),
        "dataResponse",
        {"node": "a", "term": 3, "success": True},
    ),
    (TimeoutNow(A, B, Term(3), TransferId(2)), "syncData", {"node": "a", "term": 3, "data": []}),
    (ReadIndexRequest(A, B, Term(3), (9 << 32) + 1), "dataResponse", {"node": "a", "term": 3, "success": True}),
    (ReadIndexResponse(A, B, Term(3), (9 << 32) + 1, True, Index(7)), "syncData", {"node": "a", "term": 3}),
    (ReadIndexResponse(A, B, Term(3), 1, False, Index(0)), "syncData", {"node": "a", "term": 3}),
    (JoinRequest(A, B, Term(0), Incarnation("volume")), "dataResponse", {"node": "a", "term": 0, "success": True}),
    (LeaveRequest(A, B, Term(3), Incarnation("volume")), "dataResponse", {"node": "a", "term": 3, "success": True}),
    (JoinResponse(A, B, Term(3), Incarnation("theirs"), True, A, ""), "syncData", {"node": "a", "term": 3, "data": []}),
    (JoinResponse(A, B, Term(3), Incarnation("theirs"), False, None, "why"), "syncData", {}),
    (ForwardRequest(A, B, 9, b"\x00\xff"), "dataResponse", {"node": "a", "term": 5, "success": True}),
    (ForwardResponse(A, B, 9, Applied(4, existed=True)), "syncData", {"node": "a", "term": 5, "data": []}),
    (ForwardResponse(A, B, 9, DocumentNotObject(4)), "syncData", {}),
    (ForwardResponse(A, B, 9, DocumentTooLarge(4, 100)), "syncData", {}),
    (ForwardResponse(A, B, 9, ProposalRejected("not-leader")), "syncData", {}),
    (ForwardResponse(A, B, 9, ProposalUnknown()), "syncData", {}),
    (HandshakeRequest(HELLO), "voteRequest", {"candidate": "a", "term": 5}),
    (HandshakeRequest(Hello(1, 2, SENDER, RECORD, "host:1", Term(7), B, Index(9))), "voteRequest", {}),
    (HandshakeResponse(HELLO, PEER, None), "voteResponse", {"voter": "a", "term": 5, "granted": True}),
    (HandshakeResponse(HELLO, PEER, Rejection("kind", "why")), "voteResponse", {"granted": False}),
]


def test_every_kind_of_message_is_tested_here() -> None:
    assert {type(message) for message, _, _ in MESSAGES} == {*get_args(EventBusMessage)}


@pytest.mark.parametrize(("message", "event", "fields"), MESSAGES)
def test_message_has_the_contracts_fields_and_survives_json(
    message: EventBusMessage, event: str, fields: dict[str, Any]
) -> None:
    sent_as, encoded = encode(SENDER, message, Term(5), RaftNode(B, 1234), 200.0)
    assert decode(sent_as, encoded) == (SENDER, B, message)
    received = json.loads(json.dumps(encoded))
    assert sent_as == event
    assert received["destination"] == {"id": "b", "time": 1234}
    assert received["timeout"] == 200.0
    assert {name: received[name] for name in fields} == fields
    assert decode(sent_as, received) == (SENDER, B, message)


def test_blank_node_belongs_to_no_cluster() -> None:
    event, payload = encode(BLANK, HandshakeRequest(Hello(1, 1, BLANK, None, "")), Term(0), RaftNode(B), 200.0)
    assert decode(event, payload)[0].cluster is None


def test_message_of_a_release_without_the_last_field_is_understood() -> None:
    event, payload = encode(SENDER, APPEND, Term(3), RaftNode(B), 200.0)
    payload["message"] = payload["message"][:-1]
    assert decode(event, payload)[2] == APPEND


def append(**changes: object) -> dict[str, object]:
    _, payload = encode(SENDER, APPEND, Term(3), RaftNode(B), 200.0)
    return {**payload, **changes}


def append_message(place: int, value: object) -> dict[str, object]:
    message: list[object] = list(append()["message"])  # type: ignore[call-overload]
    message[place] = value
    return append(message=message)


def test_the_unchanged_payload_is_valid() -> None:
    assert decode(RaftEvent.SYNC_DATA, append())[2] == APPEND


@pytest.mark.parametrize(
    "payload",
    [
        None,
        7,
        [],
        {},
        "text",
        append(term=-1),
        append(term=1 << 70),
        append(term=True),
        append(term=4),
        append(node=None),
        append(node="b"),
        append(data="x"),
        append(data=[[8, 2, 9, ""]]),
        append(data=[[8, 2, 1, "no base64!"]]),
        append(data=[[8, -1, 1, ""]]),
        append(data=[[8, 1 << 63, 1, ""]]),
        append(sender={}),
        append(sender=["cluster", "a", "volume", -1, "boot"]),
        append(message=None),
        append(message=["append?"]),
        append(message=["no such message", "a", "b"]),
        append(destination={"time": 1}),
        append(destination={"id": "c"}),
        append_message(1, "b"),
        append_message(4, -1),
        append_message(4, (1 << 62) + 1),
        append_message(5, 1.5),
        {1: 2},
    ],
)
def test_malformed_payload_is_a_bad_message(payload: object) -> None:
    with pytest.raises(BadMessage):
        decode(RaftEvent.SYNC_DATA, payload)


@pytest.mark.parametrize("event", [RaftEvent.VOTE_REQUEST, RaftEvent.VOTE_RESPONSE, RaftEvent.DATA_RESPONSE])
def test_message_in_the_wrong_event_is_a_bad_message(event: RaftEvent) -> None:
    with pytest.raises(BadMessage):
        decode(event, append(candidate="a", voter="a", granted=True, success=True))


def test_handshake_for_another_process_is_a_bad_message() -> None:
    event, payload = encode(SENDER, HandshakeRequest(HELLO), Term(3), RaftNode(B), 200.0)
    other = msgspec.to_builtins(replace(SENDER, boot=BootId("another")))
    with pytest.raises(BadMessage):
        decode(event, {**payload, "sender": other})
