"""Tests that the linearizability checker accepts valid histories and rejects invalid ones."""

import random

from simulator import linearizability
from simulator.linearizability import KeyOperation, OperationKind, is_explained_by_log_order, is_linearizable


def put(value: str, began: float, ended: float | None = None, existed: bool | None = None) -> KeyOperation:
    return _done(KeyOperation(OperationKind.PUT, value.encode(), began), ended, existed)


def delete(began: float, ended: float | None = None, existed: bool | None = None) -> KeyOperation:
    return _done(KeyOperation(OperationKind.DELETE, None, began), ended, existed)


def get(value: str | None, began: float, ended: float) -> KeyOperation:
    return _done(KeyOperation(OperationKind.GET, None if value is None else value.encode(), began), ended, None)


def cas(expected: str, value: str, began: float, ended: float, succeeded: bool) -> KeyOperation:
    operation = _done(KeyOperation(OperationKind.CAS, value.encode(), began), ended, None)
    operation.expected, operation.succeeded = expected.encode(), succeeded
    return operation


def _done(operation: KeyOperation, ended: float | None, existed: bool | None) -> KeyOperation:
    if ended is not None:
        operation.returned = ended
    operation.existed = existed
    return operation


def test_sequential_operations_are_linearizable() -> None:
    assert is_linearizable([put("a", 0, 1, existed=False), get("a", 2, 3), delete(4, 5, existed=True), get(None, 6, 7)])


def test_stale_read_is_found() -> None:
    assert is_linearizable([put("a", 0, 1), put("b", 2, 3), get("a", 4, 5)]) is False


def test_stale_read_is_found_after_too_many_concurrent_writes_to_search() -> None:
    writes = [put(str(writer), 0, 1) for writer in range(30)]
    assert is_linearizable([*writes, put("b", 2, 3), get("7", 4, 5)]) is False


def random_operation(rng: random.Random) -> KeyOperation:
    began = rng.randrange(8)
    ended = began + rng.randrange(3)
    return rng.choice(
        [
            put(rng.choice("ab"), began, rng.choice([ended, None])),
            delete(began, rng.choice([ended, None])),
            cas(rng.choice("ab"), rng.choice("ab"), began, ended, rng.random() < 0.5),
            get(rng.choice(["a", "b", None]), began, ended),
        ]
    )


def test_shortcut_for_stale_reads_agrees_with_the_search(monkeypatch) -> None:
    rng = random.Random(0)
    histories = [[random_operation(rng) for _ in range(5)] for _ in range(2000)]
    stale = list(filter(linearizability._has_stale_read, histories))
    monkeypatch.setattr(linearizability, "_has_stale_read", lambda operations: False)
    assert set(map(is_linearizable, stale)) == {False}


def test_read_of_a_value_never_written_is_found() -> None:
    assert is_linearizable([put("a", 0, 1), get("z", 2, 3)]) is False


def test_concurrent_writes_may_take_effect_in_any_order() -> None:
    for last in ("a", "b"):
        assert is_linearizable([put("a", 0, 10), put("b", 0, 10), get(last, 11, 12)])


def test_all_readers_see_the_same_order() -> None:
    writes = [put("a", 0, 1), put("b", 2, 20)]
    assert is_linearizable([*writes, get("b", 3, 4), get("a", 5, 6)]) is False
    assert is_linearizable([*writes, get("a", 3, 4), get("b", 5, 6)])


def test_write_without_answer_may_take_effect_late_or_never() -> None:
    lost = put("x", 0)
    assert is_linearizable([lost, put("a", 1, 2), get("x", 3, 4)])
    assert is_linearizable([lost, put("a", 1, 2), get("a", 3, 4)])
    assert is_linearizable([lost, put("a", 1, 2), get("x", 3, 4), get("a", 5, 6)]) is False


def test_answer_says_whether_the_key_existed() -> None:
    assert is_linearizable([put("a", 0, 1, existed=False), put("b", 2, 3, existed=False)]) is False
    assert is_linearizable([put("a", 0, 1), delete(2, 3), put("b", 4, 5, existed=True)]) is False


def test_one_of_two_concurrent_compare_and_sets_wins() -> None:
    first = put("a", 0, 1)
    assert is_linearizable([first, cas("a", "b", 2, 9, True), cas("a", "c", 2, 9, False)])
    assert is_linearizable([first, cas("a", "b", 2, 9, True), cas("a", "c", 2, 9, True)]) is False


def test_long_history_of_concurrent_writers_is_decided() -> None:
    history = [put(f"{writer}-{turn}", turn * 10 + writer, turn * 10 + 9) for turn in range(200) for writer in range(4)]
    history += [get(f"3-{turn}", turn * 10 + 9.5, turn * 10 + 9.6) for turn in range(200)]
    assert is_linearizable(history)


def placed(place: int, operation: KeyOperation) -> KeyOperation:
    operation.log_position = place
    return operation


def test_log_order_counts_only_if_it_explains_every_answer() -> None:
    first, second = placed(1, put("a", 0, 1)), placed(2, put("b", 2, 3))
    assert is_explained_by_log_order([placed(2, get("b", 4, 5)), second, placed(1, get("a", 0, 2)), first])
    assert not is_explained_by_log_order([first, second, placed(1, get("a", 4, 5))])
    assert not is_explained_by_log_order([first, second, placed(2, get("a", 4, 5))])
    assert not is_explained_by_log_order([placed(2, first), placed(1, second)])
