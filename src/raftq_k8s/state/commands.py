"""The commands in the log, the check that admits a command to the log, and the results of commands.

During an upgrade, the members run different releases, interpreters and libraries, and all of them must interpret a
command in the same way:

- **One encoding.** A command enters the log only if decoding and encoding it again gives the same bytes. So it contains
  nothing that one member skips and another rejects, such as an unknown field that is nested more deeply than some
  interpreters allow.
- **Commands never change.** Their fields and tags stay as they are. A change that needs another field gets a new
  command, which is proposed only when the cluster version shows that every member supports it.
"""

from typing import Annotated, Final, TypeAlias

import msgspec

from raftq_k8s.renamed import keep_earlier_names
from raftq_k8s.state import json_text

Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]

MAX_TRANSACTION_SIZE: Final = 64
"""Maximum number of conditions, of revisions in a condition, and of operations in a transaction."""

MAX_REASON_LENGTH: Final = 1024
"""Maximum number of characters in a reason or a name."""

MAX_ADVANCE_MS: Final = 1 << 32
"""Maximum step of one `AdvanceTime`. It keeps the sum of all steps far below the largest integer in an entry."""


class ReplaceDocument(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="replace"):
    """Replace the whole document by this JSON value."""

    document: bytes


class PutKey(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="put"):
    """Set one key of the document to this JSON value."""

    key: str
    value: bytes


class PutKeyIf(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="put-if"):
    """Set a key if its revision is `expected` when the command is applied. With 0, the key must not exist."""

    key: str
    value: bytes
    expected: Count


class DeleteKey(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="delete"):
    """Delete one key of the document."""

    key: str


class PatchDocument(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="patch"):
    """Apply a JSON merge patch (RFC 7396) to the whole document."""

    patch: bytes


Operation: TypeAlias = ReplaceDocument | PutKey | DeleteKey | PatchDocument


class RevisionCondition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Condition on the revision of a key or of the whole document, in a transaction or at the end of an upload."""

    key: str | None
    """Key to check, or `None` for the whole document, which always exists and has the revision of its last change."""
    revisions: Annotated[tuple[Count, ...], msgspec.Meta(max_length=MAX_TRANSACTION_SIZE)] | None
    """Accepted revisions, where 0 means that the key does not exist. `None` accepts any revision of an existing key."""

    def holds(self, revision: int) -> bool:
        """Return whether the condition accepts `revision` as the current revision."""
        if self.revisions is None:
            return self.key is None or revision > 0
        return revision in self.revisions


class Transaction(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="transaction"):
    """Check all conditions, then carry out all operations in order, or none. The size limit applies to the resulting
    document, not to intermediate ones."""

    conditions: Annotated[tuple[RevisionCondition, ...], msgspec.Meta(max_length=MAX_TRANSACTION_SIZE)]
    operations: Annotated[tuple[Operation, ...], msgspec.Meta(max_length=MAX_TRANSACTION_SIZE)]


class UploadKeys(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="upload"):
    """Add the members of this JSON object to the document that the session is uploading.

    Readers do not see them before `FinishUpload`. The command is valid only in a session, and requires cluster version
    `UPLOAD_VERSION` or later.
    """

    members: bytes


class FinishUpload(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="finish-upload"):
    """Replace the document by the uploaded one, if the upload has exactly `keys` keys and the conditions hold.

    The command is valid only in a session, and requires cluster version `UPLOAD_VERSION` or later.
    """

    keys: Count
    conditions: Annotated[tuple[RevisionCondition, ...], msgspec.Meta(max_length=MAX_TRANSACTION_SIZE)]
    """Conditions on the revision of the whole document that is being replaced. Their `key` is ignored."""


class OpenSession(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="open-session"):
    """Open a session. Its id is the index of this command."""


class SessionCommand(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="in-session"):
    """A `DocumentCommand` or `UploadCommand` that takes effect once, however often it is repeated with the same
    sequence number.

    Clients use increasing sequence numbers, and never have more unanswered commands than the number of replies that a
    session keeps.
    """

    session: Count
    sequence: Count
    command: bytes


class CloseSession(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="close-session"):
    """Close a session before it expires."""

    session: Count


class AdvanceTime(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="elapse"):
    """Advance the clock of the state machine, which expires idle sessions. Only the leader proposes this command."""

    milliseconds: Annotated[int, msgspec.Meta(ge=0, le=MAX_ADVANCE_MS)]


class PauseCluster(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="pause"):
    """Stop automatic changes: no member is promoted or removed, and no leadership is transferred."""

    reason: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]


class ResumeCluster(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="resume"):
    """Resume the automatic changes that `PauseCluster` stopped."""


class ApplicationStarting(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="starting"):
    """The leader of `term` is about to start the application in its own pod."""

    term: Count
    holder: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]
    stops_within_ms: Count
    """Time within which the application stops after another leader is elected, whatever happens to the holder."""


class ApplicationStopped(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="stopped"):
    """The application that was started in `term` has stopped."""

    term: Count


class ElectionStarting(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="election-starting"):
    """The leader of `term` is about to allow a candidate to start its singleton.

    The command may be proposed only in that term, and requires cluster version `ELECTION_VERSION` or later.
    """

    election: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]
    token: Count
    """Fencing token, which identifies this start. It is higher than the token of every earlier start in any
    election."""
    term: Count
    container: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]
    """Container in which the singleton runs, if a restart of that container proves that the singleton has exited.
    Otherwise empty."""
    pod: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]
    """Name of the singleton's pod, for display."""
    stops_within_ms: Count
    """Time within which the singleton stops if its lease is not renewed."""
    key_digest: Annotated[bytes, msgspec.Meta(max_length=64)]
    """SHA-256 of the random key with which the candidate later proves that this start is its own."""
    started_at: Count
    """Start time in seconds since the epoch, for display."""


class ElectionStopped(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="election-stopped"):
    """The singleton that was started with this fencing token has exited, and never starts with this token again."""

    election: Annotated[str, msgspec.Meta(max_length=MAX_REASON_LENGTH)]
    token: Count


DocumentCommand: TypeAlias = ReplaceDocument | PutKey | PutKeyIf | DeleteKey | PatchDocument | Transaction
UploadCommand: TypeAlias = UploadKeys | FinishUpload
FlagCommand: TypeAlias = PauseCluster | ResumeCluster | ApplicationStarting | ApplicationStopped
ElectionCommand: TypeAlias = ElectionStarting | ElectionStopped
Command: TypeAlias = (
    DocumentCommand | FlagCommand | ElectionCommand | OpenSession | SessionCommand | CloseSession | AdvanceTime
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)
_nested_decoder: msgspec.msgpack.Decoder[DocumentCommand | UploadCommand] = msgspec.msgpack.Decoder(
    DocumentCommand | UploadCommand
)


def encode(command: Command | UploadCommand) -> bytes:
    """Encode a command for the log, or for a `SessionCommand`."""
    return _encoder.encode(command)


def decode(command: bytes) -> Command:
    """Decode a command, but not the command nested in a `SessionCommand`. Raises `msgspec.DecodeError`."""
    try:
        return _decoder.decode(command)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from error


def decode_nested(command: SessionCommand) -> DocumentCommand | UploadCommand:
    """Decode the command inside a `SessionCommand`. Raises `msgspec.DecodeError`."""
    try:
        return _nested_decoder.decode(command.command)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from error


def may_enter_log(command: bytes) -> bool:
    """Return whether a caller's command may be proposed: every member must be able to read it, with the same result.

    The answer depends only on the bytes of the command.
    """
    try:
        decoded = decode(command)
        if encode(decoded) != command:
            return False
        match decoded:
            case SessionCommand():
                nested = decode_nested(decoded)
                return encode(nested) == decoded.command and _has_valid_json(nested)
            case PutKey() | PutKeyIf() | DeleteKey() | Transaction() | PatchDocument() | ReplaceDocument():
                return _has_valid_json(decoded)
            case AdvanceTime():
                return False  # only the leader proposes it, based on its own clock
            case _:
                return True
    except (msgspec.DecodeError, json_text.InvalidJson):
        return False


def _has_valid_json(command: DocumentCommand | UploadCommand) -> bool:
    match command:
        case PutKey(value=text) | PutKeyIf(value=text):
            return json_text.validate_value(text) == text
        case ReplaceDocument(document=text) | PatchDocument(patch=text):
            return json_text.validate_document(text) == text
        case Transaction(operations=operations):
            return all(map(_has_valid_json, operations))
        case UploadKeys(members=text):
            return json_text.is_object(text) and json_text.validate_document(text) == text
        case DeleteKey() | FinishUpload():
            return True


class Applied(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="applied"):
    """The command took effect. `revision` is its index in the log; `existed` tells whether the key existed before. The
    document as a whole always exists."""

    revision: int
    existed: bool


class TransactionApplied(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="transacted"):
    """All operations took effect. `existed` has one value per operation."""

    revision: int
    existed: tuple[bool, ...]


class DocumentNotObject(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="not-an-object"):
    """The command refers to a key, but the document is not a JSON object. Nothing changed."""

    revision: int


class DocumentTooLarge(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="too-large"):
    """The document would exceed its size limit. Nothing changed."""

    revision: int
    limit_bytes: int


class PatchTooExpensive(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="patch-too-expensive"):
    """Merging the patch would process more than `limit_bytes`. Nothing changed."""

    revision: int
    limit_bytes: int


class RevisionMismatch(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="revision-mismatch"):
    """The revision was `found` instead of an expected one, where 0 means that the key does not exist.

    Nothing changed.
    """

    revision: int
    found: int
    condition: int = 0
    """Position of the failed condition in its transaction."""


class Recorded(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="recorded"):
    """A `FlagCommand` or `ElectionCommand` was processed.

    Read the flags or elections to see whether it had an effect.
    """

    revision: int


class SessionOpened(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="session-opened"):
    """The session is open, and `session` is its id."""

    session: int


class SessionClosed(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="session-closed"):
    """The session is closed. It may have been closed already."""

    session: int


class SessionLimitReached(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="session-limit-reached"):
    """No session was opened, because `limit` sessions are already open."""

    limit: int


class UnknownSession(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="unknown-session"):
    """The session was never opened, is closed, or has expired. Nothing was done now; an earlier attempt of the command
    may have taken effect."""

    session: int


class ReplyExpired(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="reply-expired"):
    """The session no longer has the reply: it keeps replies only from sequence number `oldest` on.

    Nothing was done now, but an earlier attempt of the command may have taken effect.
    """

    oldest: int


class SequenceConflict(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="sequence-conflict"):
    """A different command used this sequence number. Nothing was done."""

    sequence: int


class TimeAdvanced(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="time-advanced"):
    """The clock of the state machine was advanced to `log_time` milliseconds, and `expired` sessions expired."""

    log_time: int
    expired: int


DocumentRejection: TypeAlias = DocumentNotObject | DocumentTooLarge | PatchTooExpensive | RevisionMismatch
DocumentResult: TypeAlias = Applied | TransactionApplied | DocumentRejection
SessionRejection: TypeAlias = SessionLimitReached | UnknownSession | ReplyExpired | SequenceConflict
CommandResult: TypeAlias = DocumentResult | Recorded | SessionOpened | SessionClosed | SessionRejection | TimeAdvanced

keep_earlier_names(
    __name__,
    {
        "Agreement": "FlagCommand",
        "Condition": "RevisionCondition",
        "Delete": "DeleteKey",
        "DocumentRefusal": "DocumentRejection",
        "Elapse": "AdvanceTime",
        "Elapsed": "TimeAdvanced",
        "InSession": "SessionCommand",
        "NoSuchSession": "UnknownSession",
        "NotAnObject": "DocumentNotObject",
        "NotAsExpected": "RevisionMismatch",
        "Noted": "Recorded",
        "Patch": "PatchDocument",
        "Pause": "PauseCluster",
        "Put": "PutKey",
        "PutIf": "PutKeyIf",
        "Replace": "ReplaceDocument",
        "ReplyForgotten": "ReplyExpired",
        "Result": "CommandResult",
        "Resume": "ResumeCluster",
        "SequenceReused": "SequenceConflict",
        "SessionRefusal": "SessionRejection",
        "Starting": "ApplicationStarting",
        "Stopped": "ApplicationStopped",
        "TooBig": "DocumentTooLarge",
        "TooManySessions": "SessionLimitReached",
        "TooMuchToMerge": "PatchTooExpensive",
        "Transacted": "TransactionApplied",
        "ApplicationStarting.within_ms": "stops_within_ms",
    },
)
