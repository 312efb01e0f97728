"""The document compared with a model of plain dicts, and its limits."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import (
    AdvanceTime,
    Applied,
    DeleteKey,
    DocumentCommand,
    DocumentNotObject,
    DocumentTooLarge,
    Operation,
    PatchDocument,
    PatchTooExpensive,
    PutKey,
    PutKeyIf,
    ReplaceDocument,
    RevisionCondition,
    RevisionMismatch,
    Transaction,
    TransactionApplied,
    encode,
)
from raftq_k8s.state.cow_map import MAX_PACKED_BYTES
from raftq_k8s.state.document import (
    MAX_CHANGE_BYTES,
    MAX_CHANGES,
    ChangeHistory,
    Document,
    HistoryCompacted,
    KeyChange,
    NoKeysError,
    UnreadableCommand,
)
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.state.transaction import MAX_MERGED_BYTES
from tests.support.memory import without_collector
from tests.support.raft.document_commands import commands

ROOM = 1 << 20


def applied(document: Document, *sequence: DocumentCommand) -> list[object]:
    results: list[object] = []
    for command in sequence:
        document.applied_index = Index(document.applied_index + 1)
        results.append(document.apply(document.applied_index, command))
    return results


class NoObject(Exception):
    pass


def merge_patch(target: object, patch: object) -> object:
    """The pseudocode of RFC 7396, section 2."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = merge_patch(result.get(name), value)
    return result


def carry_out(model: object, operation: DocumentCommand) -> tuple[object, bool]:
    """Resulting document, and whether the target existed."""
    match operation:
        case ReplaceDocument(body):
            return json.loads(body), True
        case PatchDocument(body):
            return merge_patch(model, json.loads(body)), True
    if not isinstance(model, dict):
        raise NoObject
    model = dict(model)
    match operation:
        case PutKey(key, value) | PutKeyIf(key, value):
            existed = key in model
            model[key] = json.loads(value)
        case DeleteKey(key):
            existed = key in model
            model.pop(key, None)
    return model, existed


@given(commands)
def test_document_behaves_like_dict(sequence: list[DocumentCommand]) -> None:
    document = Document(ROOM)
    model: object = {}
    for index, command in enumerate(sequence, start=1):
        found = {key: document.get(key) for key in model} if isinstance(model, dict) else {}
        revisions = {key: held[1] for key, held in found.items() if held is not None}
        changed = document.whole()[1]
        [result] = applied(document, command)
        try:
            match command:
                case Transaction(conditions, operations):
                    assert result == transacted(index, model, revisions, changed, conditions, operations)
                    if isinstance(result, TransactionApplied):
                        for operation in operations:
                            model, _ = carry_out(model, operation)
                case PutKeyIf(key, _, expected) if isinstance(model, dict) and expected != revisions.get(key, 0):
                    assert result == RevisionMismatch(index, revisions.get(key, 0))
                case _:
                    model, existed = carry_out(model, command)
                    assert result == Applied(index, existed)
        except NoObject:
            assert result == DocumentNotObject(index)
        whole, _ = document.whole()
        assert json.loads(whole) == model
        assert document.size_bytes == len(whole)
        if isinstance(model, dict):
            assert list(json.loads(whole)) == list(model)


def transacted(
    index: int,
    model: object,
    revisions: dict[str, int],
    changed: int,
    conditions: tuple[RevisionCondition, ...],
    operations: tuple[Operation, ...],
) -> object:
    for number, condition in enumerate(conditions):
        if condition.key is not None and not isinstance(model, dict):
            raise NoObject
        found = changed if condition.key is None else revisions.get(condition.key, 0)
        exists = condition.key is None or condition.key in revisions
        if not (exists if condition.revisions is None else found in condition.revisions):
            return RevisionMismatch(index, found, number)
    all_existed = []
    for operation in operations:
        model, existed = carry_out(model, operation)
        all_existed.append(existed)
    return TransactionApplied(index, tuple(all_existed))


@pytest.mark.slow
@given(commands)
def test_revision_is_that_of_last_change(sequence: list[DocumentCommand]) -> None:
    document = Document(ROOM)
    before: object = {}
    for index, command in enumerate(sequence, start=1):
        held = {key: document.get(key) for key in before} if isinstance(before, dict) else {}
        changed = document.whole()[1]
        applied(document, command)
        whole, revision = document.whole()
        after = json.loads(whole)
        assert revision in (index, changed)
        assert revision == index or after == before
        if isinstance(after, dict):
            for key, value in after.items():
                now = document.get(key)
                assert now is not None
                assert json.loads(now[0]) == value
                assert now[1] == index or now == held[key]
        before = after


@pytest.mark.slow
@given(commands)
def test_change_history_reproduces_document(sequence: list[DocumentCommand]) -> None:
    document = Document(ROOM)
    copy: object = {}
    seen = 0
    for command in sequence:
        applied(document, command)
        for change in document.changes.since(seen):
            if change.key is None:
                assert change.value is not None
                copy = json.loads(change.value)
                continue
            assert isinstance(copy, dict)
            if change.value is None:
                del copy[change.key]
            else:
                copy[change.key] = json.loads(change.value)
        whole, seen = document.whole()
        assert copy == json.loads(whole)
        assert document.changes.since(seen) == ()


@given(commands)
def test_replay_is_deterministic(sequence: list[DocumentCommand]) -> None:
    first, second = Document(200), Document(200)
    assert applied(first, *sequence) == applied(second, *sequence)
    assert first.whole() == second.whole()


@given(commands, st.integers(2, 120))
def test_document_never_exceeds_limit(sequence: list[DocumentCommand], limit: int) -> None:
    document = Document(limit)
    for command in sequence:
        before = document.whole()
        [result] = applied(document, command)
        assert len(document.whole()[0]) <= limit
        if isinstance(result, DocumentTooLarge):
            assert document.whole() == before


def test_document_limit_is_exact() -> None:
    document = Document(len(b'{"a":12,"b":3}'))
    assert applied(document, PutKey("a", b"12"), PutKey("b", b"3")) == [Applied(1, False), Applied(2, False)]
    assert applied(document, PutKey("b", b"34"), PutKey("c", b"5")) == [
        DocumentTooLarge(3, 14),
        DocumentTooLarge(4, 14),
    ]
    assert document.whole() == (b'{"a":12,"b":3}', 2)
    assert applied(document, DeleteKey("a"), PutKey("b", b'"seven"')) == [Applied(5, True), Applied(6, True)]


def test_document_of_exactly_the_limit_can_be_written_as_a_whole() -> None:
    assert applied(Document(len(b'{"a":1}')), ReplaceDocument(b'{"a":1}')) == [Applied(1, True)]


def test_deletion_changes_document_revision() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b"1"), DeleteKey("a"))
    assert document.whole() == (b"{}", 2)


def test_rejected_write_does_not_bring_a_deleted_key_back() -> None:
    document = Document(20)
    *_, result = applied(document, PutKey("a", b"1"), DeleteKey("a"), PutKey("b", b"1" * 20))
    assert result == DocumentTooLarge(3, 20)
    assert document.get("a") is None


def test_numbers_are_returned_as_written() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b"1.10"), PutKey("b", b"1" * 40))
    assert document.get("a") == (b"1.10", 1)
    assert document.get("b") == (b"1" * 40, 2)


def test_replaced_document_has_new_keys() -> None:
    document = Document(ROOM)
    applied(document, PutKey("old", b"1"), ReplaceDocument(b'{"a" : [1, 2] , "b":{"c":3},"\\u0061":4}'))
    assert document.get("old") is None
    assert document.get("a") == (b"4", 2)  # the last of duplicate names counts
    assert document.whole() == (b'{"a":4,"b":{"c":3}}', 2)
    applied(document, PutKey("b", b"5"))
    assert document.whole() == (b'{"a":4,"b":5}', 3)
    assert document.get("a") == (b"4", 2)


def test_non_object_has_no_keys() -> None:
    document = Document(ROOM)
    assert applied(document, ReplaceDocument(b"[1, 2]"), PutKey("a", b"1"), DeleteKey("a")) == [
        Applied(1, True),
        DocumentNotObject(2),
        DocumentNotObject(3),
    ]
    with pytest.raises(NoKeysError):
        document.get("a")
    assert document.whole() == (b"[1, 2]", 1)
    applied(document, ReplaceDocument(b"{}"), PutKey("a", b"1"))
    assert document.whole() == (b'{"a":1}', 5)


def test_conditional_put_is_checked_when_applied() -> None:
    document = Document(ROOM)
    assert applied(
        document, PutKeyIf("a", b"1", 0), PutKeyIf("a", b"2", 0), PutKeyIf("a", b"3", 1), PutKeyIf("a", b"4", 1)
    ) == [Applied(1, False), RevisionMismatch(2, 1), Applied(3, True), RevisionMismatch(4, 3)]
    assert document.get("a") == (b"3", 3)
    assert applied(document, DeleteKey("a"), PutKeyIf("a", b"5", 3)) == [Applied(5, True), RevisionMismatch(6, 0)]
    assert applied(document, ReplaceDocument(b"[]"), PutKeyIf("a", b"5", 0)) == [Applied(7, True), DocumentNotObject(8)]


def test_invalid_json_document_stops_and_changes_nothing() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b"1"))
    with pytest.raises(UnreadableCommand) as raised:
        document.apply(Index(2), ReplaceDocument(b'{"a":'))
    assert raised.value.index == 2
    assert document.whole() == (b'{"a":1}', 1)


# --------------------------------------------------------------------------------------------------------- transactions


@pytest.mark.parametrize(
    ("last", "result"),
    [
        (PutKey("d", b"1" * 200), DocumentTooLarge(2, 100)),
        (ReplaceDocument(b"1" * 101), DocumentTooLarge(2, 100)),
        (PutKey("e", b"5"), DocumentNotObject(2)),
    ],
)
def test_failed_transaction_changes_nothing(last: Operation, result: object) -> None:
    document = Document(100)
    applied(document, ReplaceDocument(b'{"a":1,"b":2,"c":3}'))
    before, held, keys = document.whole(), document.get("a"), document.snapshot().keys
    first: tuple[Operation, ...] = (DeleteKey("a"), PutKey("b", b"9"))
    if isinstance(result, DocumentNotObject):
        first = (DeleteKey("a"), ReplaceDocument(b"[]"))
    assert applied(document, Transaction((), (*first, last))) == [result]
    assert (document.whole(), document.get("a"), document.snapshot().keys) == (before, held, keys)
    assert document.changes.since(1) == ()


def test_operations_see_previous_results() -> None:
    document = Document(ROOM)
    operations = (
        PutKey("a", b"1"),
        PutKey("b", b"2"),
        DeleteKey("a"),
        PutKey("a", b"3"),
        PatchDocument(b'{"b":null}'),
        DeleteKey("b"),
    )
    assert applied(document, Transaction((), operations)) == [
        TransactionApplied(1, (False, False, True, False, True, False))
    ]
    assert document.whole() == (b'{"a":3}', 1)


def test_transaction_may_exceed_limit_temporarily() -> None:
    document = Document(20)
    applied(document, PutKey("a", b"1111111111"))
    assert applied(document, Transaction((), (PutKey("b", b"2222222222"), DeleteKey("a")))) == [
        TransactionApplied(2, (False, True))
    ]


def test_conditions_are_checked_before_operations() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b"1"), PutKey("b", b"2"))
    moves = (PutKey("a", b"2"), PutKey("b", b"1"))
    assert applied(document, Transaction((RevisionCondition("a", (1,)), RevisionCondition("b", (1, 3))), moves)) == [
        RevisionMismatch(3, 2, condition=1)
    ]
    assert document.whole() == (b'{"a":1,"b":2}', 2)
    assert applied(document, Transaction((RevisionCondition("a", (1,)), RevisionCondition("b", (1, 2))), moves)) == [
        TransactionApplied(4, (True, True))
    ]
    assert document.whole() == (b'{"a":2,"b":1}', 4)


def test_conditions_on_revision_existence_and_absence() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b"1"))

    def holds(*conditions: RevisionCondition) -> bool:
        [result] = applied(document, Transaction(conditions, ()))
        return isinstance(result, TransactionApplied)

    assert holds(
        RevisionCondition("a", None),
        RevisionCondition("b", (0,)),
        RevisionCondition(None, None),
        RevisionCondition(None, (1,)),
    )
    assert not holds(RevisionCondition("b", None))
    assert not holds(RevisionCondition("a", (0,)))
    assert not holds(RevisionCondition("a", ()))
    assert not holds(RevisionCondition(None, (0, 2)))
    assert document.whole() == (b'{"a":1}', 1)


def test_document_that_never_changed_has_any_revision() -> None:
    transaction = Transaction((RevisionCondition(None, None),), (PutKey("a", b"1"),))
    assert applied(Document(ROOM), transaction) == [TransactionApplied(1, (False,))]


# -------------------------------------------------------------------------------------------------------------- patches


def test_patch_keeps_untouched_revisions() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b'{"x":1.10}'), PutKey("b", b"1e2"), PutKey("c", b"3"))
    applied(document, PatchDocument(b'{"a":{"y":{"z":1.0,"n":null}},"c":null,"d":null,"b":{}}'))
    assert document.whole() == (b'{"a":{"x":1.10,"y":{"z":1.0}},"b":{}}', 4)
    applied(document, PatchDocument(b'{"a":{"y":{}},"e":null,"b":{"f":null}}'))
    assert document.get("a") == (b'{"x":1.10,"y":{"z":1.0}}', 4)
    applied(document, PatchDocument(b'{"b":2}'))
    assert (document.get("a"), document.get("b")) == ((b'{"x":1.10,"y":{"z":1.0}}', 4), (b"2", 6))


@pytest.mark.parametrize("command", [PatchDocument(b"{}"), Transaction((), (PatchDocument(b'{"b":null}'),))])
def test_patch_without_effect_changes_document_revision(command: DocumentCommand) -> None:
    document = Document(ROOM)
    _, done = applied(document, PutKey("a", b"1"), command)
    assert isinstance(done, Applied | TransactionApplied)
    assert (document.revision, document.changes.since(1)) == (done.revision, ())
    again = Transaction((RevisionCondition(None, (done.revision,)),), (PutKey("a", b"2"),))
    assert applied(document, again) == [TransactionApplied(3, (True,))]


def test_patch_turns_document_into_object() -> None:
    document = Document(ROOM)
    assert applied(
        document, ReplaceDocument(b"[1]"), PatchDocument(b'{"a":1}'), PatchDocument(b"null"), PatchDocument(b"{}")
    ) == [Applied(index, True) for index in range(1, 5)]
    assert document.whole() == (b"{}", 4)
    assert [change.value for change in document.changes.since(0)] == [b"[1]", b'{"a":1}', b"null", b"{}"]


@pytest.mark.parametrize("patch", [b'{"a":', b'{"a":{"b":}}', b"{1:2}"])
def test_invalid_json_patch_stops_and_changes_nothing(patch: bytes) -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b'{"b":1}'))
    with pytest.raises(UnreadableCommand) as raised:
        document.apply(Index(2), Transaction((), (PutKey("c", b"1"), PatchDocument(patch))))
    assert raised.value.index == 2
    assert document.whole() == (b'{"a":{"b":1}}', 1)


def test_too_expensive_patch_changes_nothing() -> None:
    document = Document(100 << 20)
    large = b'{"a":' * 20 + b'{"x":"' + b"x" * (1 << 20) + b'"}' + b"}" * 20
    applied(document, PutKey("k", large), PutKey("l", large))
    patch = large.replace(b"x" * (1 << 20), b"")
    assert applied(
        document,
        PatchDocument(b'{"k":%s}' % patch),
        Transaction((), (PutKey("m", b"1"), PatchDocument(b'{"l":%s}' % patch))),
    ) == [Applied(3, True), TransactionApplied(4, (False, True))]
    applied(document, PutKey("k", large), PutKey("l", large))
    both = b'{"k":%s,"l":%s}' % (patch, patch)
    before = document.whole()
    assert applied(document, Transaction((), (PutKey("m", b"2"), PatchDocument(both)))) == [
        PatchTooExpensive(7, MAX_MERGED_BYTES)
    ]
    assert document.whole() == before


def test_work_of_patches_adds_up() -> None:
    """The node uses the total to interrupt a batch of patches before it misses its heartbeats."""
    document = Document(ROOM)
    value = b'{"x":"%s"}' % (b"x" * 1000)
    applied(document, PutKey("a", value), *3 * [PatchDocument(b'{"a":{"y":1}}')])
    assert document.merged_bytes >= 3 * len(value)


def test_patched_value_takes_no_more_memory_than_its_size() -> None:
    document = Document(ROOM)
    applied(document, PutKey("a", b'{"x":"%s"}' % (b"x" * 100_000)))
    with without_collector() as allocated:
        applied(document, PatchDocument(b'{"a":{"y":1}}'))
        assert 100_000 < allocated() < 101_000


def test_patch_over_many_members_is_bounded() -> None:
    document = Document(100 << 20)
    dense = b"{" + b",".join(b'"%d":1' % number for number in range(20_000)) + b"}"
    applied(document, *(PutKey(f"{number}", dense) for number in range(20)))
    few, many = (b"{" + b",".join(b'"%d":{"x":1}' % key for key in range(keys)) + b"}" for keys in (10, 20))
    assert applied(document, PatchDocument(few), PatchDocument(many)) == [
        Applied(21, True),
        PatchTooExpensive(22, MAX_MERGED_BYTES),
    ]


# ------------------------------------------------------------------------------------------------------- change history


def revisions(journal: ChangeHistory, after: int) -> list[int]:
    return [change.revision for change in journal.since(after)]


def compacted_at(journal: ChangeHistory, after: int) -> int:
    with pytest.raises(HistoryCompacted) as refused:
        journal.since(after)
    return refused.value.oldest


def test_changes_have_key_value_and_revision() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(PutKey("a", b"1")))
    state.apply(Index(2), encode(DeleteKey("b")))  # does not exist
    state.apply(Index(3), encode(Transaction((), (PutKey("b", b"2"), DeleteKey("a")))))
    assert state.changes.since(0) == (
        KeyChange(Index(1), "a", b"1"),
        KeyChange(Index(3), "b", b"2"),
        KeyChange(Index(3), "a", None),
    )
    assert state.changes.since(1) == state.changes.since(0)[1:]
    assert state.changes.since(3) == state.changes.since(99) == ()


def test_number_of_kept_changes_is_bounded() -> None:
    journal = ChangeHistory()
    for revision in range(1, MAX_CHANGES + 3):
        journal.add(Index(revision), "a", b"1")
    assert journal.oldest == 2
    assert len(journal.since(2)) == MAX_CHANGES
    assert compacted_at(journal, 1) == 2


def test_size_of_kept_changes_is_bounded() -> None:
    journal = ChangeHistory()
    journal.add(Index(1), "a", b"1" * (MAX_CHANGE_BYTES - 1))
    assert revisions(journal, 0) == [1]
    journal.add(Index(2), "b", None)
    assert compacted_at(journal, 0) == 1
    assert revisions(journal, 1) == [2]
    journal.add(Index(3), None, b"1" * (MAX_CHANGE_BYTES + 1))
    assert compacted_at(journal, 2) == 3
    assert revisions(journal, 3) == []


def test_dropped_changes_free_the_room_of_their_keys() -> None:
    journal = ChangeHistory()
    key = "k" * (MAX_CHANGE_BYTES // 4)
    for revision in range(1, 11):
        journal.add(Index(revision), key, None)
    assert revisions(journal, journal.oldest) == [7, 8, 9, 10]


def test_partly_dropped_transaction_is_not_returned() -> None:
    journal = ChangeHistory()
    journal.add(Index(1), "a", b"1" * (MAX_CHANGE_BYTES - 3))
    journal.add(Index(1), "b", b"1")
    journal.add(Index(2), "c", b"1")
    assert compacted_at(journal, 0) == 1
    assert revisions(journal, 1) == [2]


def test_history_starts_after_snapshot() -> None:
    first = StateMachine()
    first.apply(Index(1), encode(PutKey("a", b"1")))
    first.apply(Index(2), encode(AdvanceTime(1)))
    second = StateMachine()
    restoring = second.start_restore()
    for part in first.freeze().chunks(1 << 16):
        restoring.feed(part)
    second.install(restoring)
    assert compacted_at(second.changes, 0) == 1
    second.apply(Index(3), encode(PutKey("b", b"1")))
    assert revisions(second.changes, 1) == [3]


AWKWARD_TEXT = st.text('a"\\\n\0\x7fé\xff\u2028\U0001f511', max_size=4) | st.text() | st.just("x" * MAX_PACKED_BYTES)


@given(st.lists(st.lists(st.tuples(AWKWARD_TEXT, AWKWARD_TEXT), max_size=5), max_size=4))
def test_restoring_keys_equals_putting_each_key(frames: list[list[tuple[str, str]]]) -> None:
    ours, control = StateMachine(), StateMachine()
    for frame in frames:
        items, repeated = [], set()
        for key, text in frame:
            value = json.dumps(text, ensure_ascii=False).encode()
            if control.document.get(key):
                repeated.add(key)
            applied(control.document, PutKey(key, value))
            items.append((key, value, control.document.revision))
        refused = ours.document.restore_keys(items)
        if repeated:
            assert refused in repeated
            return
        assert refused is None
        assert ours.document.size_bytes == control.document.size_bytes == len(ours.document.whole()[0])
        ours.document.restore(control.document.applied_index, Index(control.document.revision), None)
        assert list(ours.freeze().chunks(ROOM)) == list(control.freeze().chunks(ROOM))


def test_document_that_is_not_an_object_refuses_restored_keys() -> None:
    document = Document()
    document.restore(Index(1), Index(1), b"[]")
    assert document.restore_keys([]) is None
    assert document.restore_keys([("a", b"1", 1)]) == "a"
