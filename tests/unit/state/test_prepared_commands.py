"""Commands that are prepared in steps."""

from unittest.mock import patch

import pytest
from hypothesis import given

from raftq_k8s.raft.types import Index
from raftq_k8s.state import transaction
from raftq_k8s.state.commands import (
    DocumentCommand,
    OpenSession,
    PatchDocument,
    PutKey,
    ReplaceDocument,
    RevisionCondition,
    SessionCommand,
    Transaction,
    encode,
)
from raftq_k8s.state.document import UnreadableCommand
from raftq_k8s.state.machine import StateMachine
from tests.support.raft.document_commands import commands

MANY_KEYS = b"{%b}" % b",".join(b'"key/%d":%d' % (number, number) for number in range(3500))


def visible(state: StateMachine) -> object:
    document = state.document
    history = state.changes.since(state.changes.oldest)
    return b"".join(state.freeze().chunks(1 << 16)), document.checksum, document.size_bytes, history


@given(commands)
def test_preparing_is_invisible_and_changes_no_result(log: list[DocumentCommand]) -> None:
    direct, prepared = StateMachine(limit_bytes=200), StateMachine(limit_bytes=200)
    with patch.object(transaction, "KEYS_PER_STEP", 1):
        for index, command in enumerate(map(encode, log), 1):
            while prepared.prepare(Index(index), command):
                assert visible(prepared) == visible(direct)
            assert prepared.apply(Index(index), command) == direct.apply(Index(index), command)
            assert visible(prepared) == visible(direct)


def test_prepared_patch_leaves_the_stored_keys_readable() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(ReplaceDocument(b'{"gone":1,"large":"%b"}' % (b"x" * 1000))))
    before = state.document.get("gone"), state.document.get("large")
    while state.prepare(Index(2), encode(PatchDocument(b'{"gone":null,"large":1,%b' % MANY_KEYS[1:]))):
        assert (state.document.get("gone"), state.document.get("large")) == before
        assert state.document.get("key/0") is None
    assert state.document.key_count == 2


@pytest.mark.parametrize(
    "command",
    [
        PatchDocument(MANY_KEYS),
        ReplaceDocument(MANY_KEYS),
        Transaction((), (PutKey("key/0", b"1"), PatchDocument(MANY_KEYS))),
        SessionCommand(1, 1, encode(PatchDocument(MANY_KEYS))),
    ],
    ids=lambda command: type(command).__name__,
)
def test_many_keys_are_changed_in_steps_before_the_command_is_applied(command: DocumentCommand) -> None:
    state = StateMachine()
    state.apply(Index(1), encode(OpenSession()))
    steps = sum(iter(lambda: state.prepare(Index(2), encode(command)), False))
    assert steps >= 3500 // transaction.KEYS_PER_STEP
    with patch.object(transaction.CowMap, "swap", side_effect=AssertionError):
        state.apply(Index(2), encode(command))
    assert state.document.key_count == 3500


def test_patch_whose_condition_fails_is_not_prepared() -> None:
    stale = Transaction((RevisionCondition(None, (7,)),), (PatchDocument(MANY_KEYS),))
    assert not StateMachine().prepare(Index(1), encode(stale))


@pytest.mark.parametrize("command", [b"\xc1", encode(PatchDocument(b'{"a":'))])
def test_unreadable_command_is_reported_when_it_is_applied(command: bytes) -> None:
    state = StateMachine()
    assert not state.prepare(Index(1), command)
    with pytest.raises(UnreadableCommand):
        state.apply(Index(1), command)
