"""Which commands may enter the log, and how they are encoded. Holds on every interpreter and release."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import (
    AdvanceTime,
    ApplicationStarting,
    ApplicationStopped,
    CloseSession,
    Command,
    DeleteKey,
    DocumentCommand,
    OpenSession,
    PatchDocument,
    PauseCluster,
    PutKey,
    PutKeyIf,
    ReplaceDocument,
    ResumeCluster,
    RevisionCondition,
    SessionCommand,
    Transaction,
    UploadKeys,
    decode,
    encode,
    may_enter_log,
)
from raftq_k8s.state.machine import StateMachine
from tests.support.raft.document_commands import one_command

PUT = PutKey("k", b"1")
PUT_BYTES = b"\x93\xa3put\xa1k\xc4\x011"


@pytest.mark.parametrize(
    ("command", "encoded"),
    [
        (ReplaceDocument(b"{}"), b"\x92\xa7replace\xc4\x02{}"),
        (PUT, PUT_BYTES),
        (PutKeyIf("é", b"1", 300), b"\x94\xa6put-if\xa2\xc3\xa9\xc4\x011\xcd\x01\x2c"),
        (DeleteKey("k"), b"\x92\xa6delete\xa1k"),
        (PatchDocument(b"{}"), b"\x92\xa5patch\xc4\x02{}"),
        (
            Transaction((RevisionCondition(None, (0, 7)), RevisionCondition("k", None)), (DeleteKey("k"),)),
            b"\x93\xabtransaction\x92\x92\xc0\x92\x00\x07\x92\xa1k\xc0\x91\x92\xa6delete\xa1k",
        ),
        (OpenSession(), b"\x91\xacopen-session"),
        (SessionCommand(1, 2, PUT_BYTES), b"\x94\xaain-session\x01\x02\xc4\x0a" + PUT_BYTES),
        (CloseSession(1), b"\x92\xadclose-session\x01"),
        (AdvanceTime(1), b"\x92\xa6elapse\x01"),
        (PauseCluster("why"), b"\x92\xa5pause\xa3why"),
        (ResumeCluster(), b"\x91\xa6resume"),
        (ApplicationStarting(1, "a", 2), b"\x94\xa8starting\x01\xa1a\x02"),
        (ApplicationStopped(1), b"\x92\xa7stopped\x01"),
    ],
)
def test_encoding_of_a_command_never_changes(command: Command, encoded: bytes) -> None:
    """Members of other releases read it, and logs and the digests of sessions keep it."""
    assert encode(command) == encoded
    assert decode(encoded) == command


def with_unknown_field(field: bytes) -> bytes:
    return b"\x94" + PUT_BYTES[1:] + field


@pytest.mark.parametrize(
    "command",
    [
        b"",
        b"no command at all",
        b"\x93\xa3put\xa1\xff\xc4\x011",
        b"\x93\xa3put\xa3\xed\xa0\x80\xc4\x011",
        PUT_BYTES + b"\x00",
        with_unknown_field(b"\xc0"),
        with_unknown_field(b"\x91" * 500 + b"\x90"),
        with_unknown_field(b"\x91" * 2_000 + b"\x90"),  # whether msgspec can skip it depends on the interpreter
        b"\xdc\x00\x03" + PUT_BYTES[1:],
        b"\x93\xd9\x03put" + PUT_BYTES[5:],
        b"\x92\xadclose-session\xcf" + (1).to_bytes(8, "big"),
        encode(SessionCommand(1, 1, with_unknown_field(b"\xc0"))),
        encode(SessionCommand(1, 1, encode(OpenSession()))),
        encode(AdvanceTime(1)),
        encode(PauseCluster("a" * 1025)),
        encode(PutKey("k", b"{not json")),
        encode(PutKey("k", b" 1")),
        encode(PutKey("k", b"[" * 101 + b"]" * 101)),
        encode(PutKey("k", b"[" * 2_000 + b"]" * 2_000)),
        encode(PutKeyIf("k", b"NaN", 0)),
        encode(ReplaceDocument(b'  {"a":1}')),
        encode(PatchDocument(b'{"a":"\\ud800"}')),
        encode(Transaction((), (PUT, ReplaceDocument(b'{"a"')))),
        encode(SessionCommand(1, 1, encode(PutKey("k", b"1" * 5_000)))),
        encode(SessionCommand(1, 1, encode(UploadKeys('{"a":1}'.encode("utf-16-le"))))),
    ],
)
def test_command_that_members_may_read_differently_does_not_enter_the_log(command: bytes) -> None:
    assert not may_enter_log(command)


@given(one_command)
def test_valid_command_may_enter_the_log_unless_its_patch_is_no_object(command: DocumentCommand) -> None:
    operations = command.operations if isinstance(command, Transaction) else (command,)
    patches = [json.loads(each.patch) for each in operations if isinstance(each, PatchDocument)]
    is_allowed = all(isinstance(patch, dict) for patch in patches)
    assert may_enter_log(encode(command)) == is_allowed
    assert may_enter_log(encode(SessionCommand(1, 1, encode(command)))) == is_allowed


@given(one_command.map(encode) | st.just(encode(CloseSession(300))), st.integers(0, 40), st.integers(0, 3), st.binary())
def test_altered_command_that_enters_the_log_is_canonical_and_applied(
    command: bytes, place: int, removed: int, added: bytes
) -> None:
    altered = command[:place] + added + command[place + removed :]
    if may_enter_log(altered):
        assert encode(decode(altered)) == altered
        StateMachine().apply(Index(1), altered)
