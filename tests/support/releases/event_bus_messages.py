"""Messages between nodes on the event bus, by the names that the stored messages of released mains have."""

from typing import Final

from raftq_k8s.eventbus.codec import EventBusMessage, HandshakeRequest, HandshakeResponse
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalOutcome, ProposalRejected, ProposalUnknown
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
from raftq_k8s.state import commands

A, B = MemberId("a"), MemberId("b")
OWN, THEIRS = Incarnation("volume"), Incarnation("theirs")
SENDER: Final = Identity(ClusterId("cluster"), A, OWN, Generation(3), BootId("boot"))
BLANK: Final = Identity(None, A, OWN, Generation(1), BootId("boot"))
PEER: Final = Identity(None, B, THEIRS, Generation(2), BootId("their boot"))

_TERM = Term(3)
_PREVIOUS = (Index(7), Term(2))
_RECORD = BootstrapRecord(ClusterId("cluster"), (Member(A, OWN), Member(B, THEIRS)), Term(1))
_SNAPSHOT = SnapshotMetadata(*_PREVIOUS, Membership((Member(A, OWN),), learners=(Member(B, THEIRS),)), 9, 0xFFFFFFFF)
_ENTRIES = (Entry(Index(8), Term(2), EntryKind.NOOP), Entry(Index(9), Term(3), EntryKind.COMMAND, b"\x00\xff"))
_HELLO = Hello(1, 1, SENDER, _RECORD, "host:1")

_OUTCOMES: dict[str, ProposalOutcome] = {
    "applied": commands.Applied(4, existed=True),
    "transaction applied": commands.TransactionApplied(4, (True, False)),
    "document not an object": commands.DocumentNotObject(4),
    "document too large": commands.DocumentTooLarge(4, 100),
    "patch too expensive": commands.PatchTooExpensive(4, 100),
    "revision mismatch": commands.RevisionMismatch(4, 3, 1),
    "recorded": commands.Recorded(4),
    "session opened": commands.SessionOpened(4),
    "session closed": commands.SessionClosed(4),
    "session limit reached": commands.SessionLimitReached(100),
    "unknown session": commands.UnknownSession(4),
    "reply expired": commands.ReplyExpired(4),
    "sequence conflict": commands.SequenceConflict(4),
    "time advanced": commands.TimeAdvanced(1000, 2),
    "rejected, not the leader": ProposalRejected("not-leader"),
    "rejected, overloaded": ProposalRejected("overloaded"),
    "rejected, too large": ProposalRejected("too-large"),
    "rejected, malformed": ProposalRejected("malformed"),
    "rejected, disk full": ProposalRejected("full"),
    "unknown": ProposalUnknown(),
}

_REJECTIONS = {
    "removed": "removed",
    "stale process": "stale-process",
    "rolled back": "rolled-back",
    "duplicate name": "duplicate-name",
    "name conflict": "name-conflict",
    "other cluster": "other-cluster",
    "version": "version",
    "malformed": "malformed",
    "stopped": "stopped",
}

MESSAGES: Final[dict[str, EventBusMessage]] = {
    "vote request": VoteRequest(A, B, _TERM, THEIRS, *_PREVIOUS, pre_vote=False),
    "pre-vote request": VoteRequest(A, B, _TERM, THEIRS, Index(0), Term(0), pre_vote=True),
    "vote request of a transfer": VoteRequest(A, B, _TERM, THEIRS, *_PREVIOUS, False, TransferId(4)),
    "vote response": VoteResponse(A, B, _TERM, True, False, 0.0),
    "vote refusal": VoteResponse(A, B, _TERM, False, True, 1.5),
    "vote response of a slow disk": VoteResponse(A, B, _TERM, True, False, 0.0, 12.5),
    "append": AppendEntries(A, B, _TERM, 4, *_PREVIOUS, Index(6), _ENTRIES),
    "heartbeat after a cancelled transfer": AppendEntries(A, B, _TERM, 4, *_PREVIOUS, Index(6), (), TransferId(2)),
    "append response": AppendResponse(A, B, _TERM, 4, True, Index(9), Index(0), Term(0), 200.0),
    "append rejection": AppendResponse(A, B, _TERM, 4, False, Index(7), Index(5), Term(1), 200.0),
    "firm append response": AppendResponse(A, B, _TERM, 4, True, Index(9), Index(0), Term(0), 200.0, firm=True),
    "transfer of leadership": TimeoutNow(A, B, _TERM, TransferId(2)),
    "read index request": ReadIndexRequest(A, B, _TERM, (9 << 32) + 1),
    "read index response": ReadIndexResponse(A, B, _TERM, (9 << 32) + 1, True, Index(7)),
    "read index refusal": ReadIndexResponse(A, B, _TERM, 1, False, Index(0)),
    "snapshot chunk": SnapshotChunk(A, B, _TERM, 4, _SNAPSHOT, 5, b"\x00\xff"),
    "snapshot chunk after a cancelled transfer": SnapshotChunk(
        A, B, _TERM, 4, _SNAPSHOT, 5, b"\x00\xff", TransferId(2)
    ),
    "snapshot response": SnapshotResponse(A, B, _TERM, 4, Index(7), 9, True, 200.0),
    "firm snapshot response": SnapshotResponse(A, B, _TERM, 4, Index(7), 9, True, 200.0, firm=True),
    "join request": JoinRequest(A, B, Term(0), OWN),
    "join response": JoinResponse(A, B, _TERM, THEIRS, True, A, ""),
    "join rejection": JoinResponse(A, B, _TERM, THEIRS, False, None, "why"),
    "leave request": LeaveRequest(A, B, _TERM, OWN),
    "forwarded command": ForwardRequest(A, B, 9, commands.encode(commands.PutKeyIf("key", b"1", 4))),
    **{f"outcome: {name}": ForwardResponse(A, B, 9, outcome) for name, outcome in _OUTCOMES.items()},
    "hello": HandshakeRequest(_HELLO),
    "hello with a state": HandshakeRequest(Hello(1, 2, SENDER, _RECORD, "host:1", Term(7), B, Index(9), True)),
    "hello of a node without a cluster": HandshakeRequest(Hello(1, 1, BLANK, None, "")),
    "hello accepted": HandshakeResponse(_HELLO, PEER, None),
    **{
        f"hello rejected: {name}": HandshakeResponse(_HELLO, PEER, Rejection(kind, "why"))
        for name, kind in _REJECTIONS.items()
    },
}


def sender_of(message: EventBusMessage) -> Identity:
    return message.hello.identity if isinstance(message, HandshakeRequest | HandshakeResponse) else SENDER
