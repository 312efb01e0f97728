"""Raft messages between members that have completed the handshake.

Names and fields follow figure 2 of the Raft paper and the dissertation. Every message carries the sender's term. Times
are durations in milliseconds, never instants: clocks of different machines are not compared.

`is_valid` rejects what no correct member sends. Such a message is counted and otherwise ignored.
"""

from enum import IntEnum
from typing import TypeAlias

import msgspec

from raftq_k8s.raft.membership import Membership, decode_membership
from raftq_k8s.raft.types import NO_TRANSFER, Incarnation, Index, MemberId, Milliseconds, Term, TransferId


class EntryKind(IntEnum):
    NOOP = 0
    """Empty entry that every new leader appends, because only an entry of its own term commits earlier entries (paper
    §5.4.2)."""
    COMMAND = 1
    CONFIGURATION = 2
    """Entry whose command is an encoded `Membership`. It takes effect as soon as it is in the log (dissertation
    §4.1)."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    index: Index
    term: Term
    kind: EntryKind
    command: bytes = b""


class SnapshotMetadata(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a snapshot. Replicas at the same index produce the same bytes."""

    index: Index
    """Last entry that the snapshot covers."""
    term: Term
    membership: Membership
    """Configuration in force at that index."""
    size: int
    """Size of the snapshot in bytes."""
    checksum: int
    """CRC-32 of all bytes."""


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="vote?"):
    """Request a vote in `term`. With `pre_vote`, ask whether a vote would be granted (dissertation §9.6)."""

    source: MemberId
    destination: MemberId
    term: Term
    incarnation: Incarnation
    """Expected incarnation of the voter. A member that lost its volume has forgotten its votes and must not answer."""
    last_index: Index
    last_term: Term
    pre_vote: bool
    transfer_id: TransferId = NO_TRANSFER
    """Leadership transfer that started this election. Such a request overrides the vote refusal period."""


class VoteResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="vote!"):
    """Answer to a `VoteRequest`.

    A granted pre-vote carries the requested term, and any other answer the voter's term.
    """

    source: MemberId
    destination: MemberId
    term: Term
    granted: bool
    pre_vote: bool
    refusal_remaining: Milliseconds
    """Remaining time of the voter's vote refusal period. 0 unless that period is the reason for a refusal."""
    sync_time: Milliseconds = 0.0
    """How long the voter's disk takes to write a vote."""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="append?"):
    source: MemberId
    destination: MemberId
    term: Term
    round: int
    """Heartbeat round of the leader. The response echoes it, which tells the leader which round the peer received."""
    previous_index: Index
    previous_term: Term
    commit: Index
    entries: tuple[Entry, ...]
    cancelled_transfer: TransferId = NO_TRANSFER
    """Highest cancelled leadership transfer of this term. Votes that it caused must be refused."""


class AppendResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="append!"):
    """Answer to `AppendEntries`.

    If `success` is true, the log matches the leader's up to `index`, and is on stable storage up to there. Otherwise
    `index` is the rejected `previous_index`, and the hint is the last position that may match, which lets the leader
    skip a whole term at a time.
    """

    source: MemberId
    destination: MemberId
    term: Term
    round: int
    """Round of the request. 0 if the request was of an earlier term: then nothing is acknowledged."""
    success: bool
    index: Index
    hint_index: Index
    hint_term: Term
    vote_refusal_period: Milliseconds
    """How long the voter refuses votes after it received the request."""
    firm: bool = False
    """Whether the voter refuses votes even if it learns that the leader crashed. The leader lease counts only such
    refusals."""


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="timeout-now"):
    """Tells the target of a leadership transfer to start an election immediately (dissertation §3.10)."""

    source: MemberId
    destination: MemberId
    term: Term
    transfer_id: TransferId


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="read?"):
    """A follower asks the leader for a read index (dissertation §6.4)."""

    source: MemberId
    destination: MemberId
    term: Term
    request_id: int
    """Id that the sender chooses and the response echoes."""


class ReadIndexResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="read!"):
    """Answer to a `ReadIndexRequest`.

    If `granted` is true, `index` is the read index. Otherwise the sender is not the leader or is overloaded, and
    `index` is 0.
    """

    source: MemberId
    destination: MemberId
    term: Term
    request_id: int
    granted: bool
    index: Index


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="snapshot?"):
    """Part of the leader's snapshot, for a peer whose next entries were compacted (paper §7, `InstallSnapshot`). Like
    an append it is a heartbeat: it starts the peer's vote refusal period and belongs to a round."""

    source: MemberId
    destination: MemberId
    term: Term
    round: int
    metadata: SnapshotMetadata
    offset: int
    data: bytes
    cancelled_transfer: TransferId = NO_TRANSFER


class SnapshotResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="snapshot!"):
    """Answer to a `SnapshotChunk`.

    `offset` is the number of bytes of the snapshot at `index` that are on stable storage. If `installed` is true, the
    peer has everything that the snapshot covers, and its log matches up to `index`.
    """

    source: MemberId
    destination: MemberId
    term: Term
    round: int
    index: Index
    offset: int
    installed: bool
    vote_refusal_period: Milliseconds
    firm: bool = False


class JoinRequest(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="join?"):
    """A process asks to become a member. Its term is 0 while it belongs to no cluster."""

    source: MemberId
    destination: MemberId
    term: Term
    incarnation: Incarnation


class JoinResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="join!"):
    """Answer to a `JoinRequest`.

    If `granted` is true, a committed configuration includes that incarnation. Otherwise `reason` is a human-readable
    explanation, and `leader` is the member to ask instead, if known.
    """

    source: MemberId
    destination: MemberId
    term: Term
    incarnation: Incarnation
    granted: bool
    leader: MemberId | None
    reason: str


class LeaveRequest(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="leave?"):
    """A member asks to be removed. It repeats the request until a configuration without it is committed."""

    source: MemberId
    destination: MemberId
    term: Term
    incarnation: Incarnation


Message: TypeAlias = (
    VoteRequest
    | VoteResponse
    | AppendEntries
    | AppendResponse
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexResponse
    | SnapshotChunk
    | SnapshotResponse
    | JoinRequest
    | JoinResponse
    | LeaveRequest
)

MAX_DURATION: Milliseconds = 3_600_000.0
MAX_TERM = Term(1 << 62)
"""Upper bound of terms. No correct member reaches it, because terms grow by 1, or by at most `MAX_TERM_JUMP` when a
term is observed outside of Raft."""
MAX_INDEX = Index(1 << 62)
_MAX_COUNT = 1 << 62
"""Upper bound of all other integers in a message. Larger values would not fit into storage."""


def is_valid(message: Message) -> bool:
    """Return whether a correct member could have sent this message."""
    if not 0 <= message.term < MAX_TERM:
        return False
    match message:
        case VoteResponse():
            has_valid_term = message.term > 0 or not message.granted  # a newly bootstrapped voter refuses in term 0
            return has_valid_term and _is_duration(message.refusal_remaining) and _is_duration(message.sync_time)
        case JoinRequest() | JoinResponse():
            return message.incarnation != ""
        case _ if message.term == 0:
            return False
        case VoteRequest():
            return (
                _are_counts(message.last_index, message.last_term, message.transfer_id)
                and message.last_term <= message.term
                and _is_valid_transfer_vote(message)
            )
        case AppendEntries():
            return _is_valid_append(message)
        case AppendResponse():
            return _is_duration(message.vote_refusal_period) and _are_counts(
                message.round, message.index, message.hint_index, message.hint_term
            )
        case TimeoutNow():
            return 0 < message.transfer_id < _MAX_COUNT
        case ReadIndexRequest():
            return 0 < message.request_id < _MAX_COUNT
        case ReadIndexResponse():
            return 0 < message.request_id < _MAX_COUNT and (
                0 < message.index < MAX_INDEX if message.granted else message.index == 0
            )
        case SnapshotChunk():
            return _are_counts(message.round, message.cancelled_transfer) and _is_valid_chunk(message)
        case SnapshotResponse():
            return _is_duration(message.vote_refusal_period) and _are_counts(
                message.round, message.index, message.offset
            )
        case LeaveRequest():  # pragma: no branch
            return message.incarnation != ""


def _are_counts(*numbers: int) -> bool:
    return min(numbers) >= 0 and max(numbers) < _MAX_COUNT


def _is_duration(duration: Milliseconds) -> bool:
    return 0 <= duration <= MAX_DURATION  # false for NaN


def _is_valid_transfer_vote(request: VoteRequest) -> bool:
    """Check that a vote request of a leadership transfer is not a pre-vote, and is for a term above 1."""
    return request.transfer_id == 0 or (request.transfer_id > 0 and not request.pre_vote and request.term > 1)


def _is_valid_append(append: AppendEntries) -> bool:
    """Check that the entries are contiguous, and that their terms never decrease or exceed the leader's term."""
    counts = (append.round, append.previous_index, append.previous_term, append.commit, append.cancelled_transfer)
    if not _are_counts(*counts):
        return False
    if append.previous_term > append.term or (append.previous_index == 0) != (append.previous_term == 0):
        return False
    index, term = append.previous_index, append.previous_term
    for entry in append.entries:
        if entry.index != index + 1 or not max(term, 1) <= entry.term <= append.term:
            return False
        if entry.kind is EntryKind.CONFIGURATION and decode_membership(entry.command) is None:
            return False
        index, term = entry.index, entry.term
    return True


def _is_valid_chunk(chunk: SnapshotChunk) -> bool:
    """Check that the chunk lies within a valid snapshot. Only an empty snapshot may have an empty chunk."""
    metadata, end = chunk.metadata, chunk.offset + len(chunk.data)
    if not (0 < metadata.index < MAX_INDEX and 0 < metadata.term <= chunk.term and 0 <= metadata.checksum < 1 << 32):
        return False
    if not metadata.membership.is_valid:
        return False
    return 0 <= chunk.offset <= end <= metadata.size < _MAX_COUNT and (chunk.data != b"" or metadata.size == 0)
