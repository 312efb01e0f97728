import copy
import pickle

import pytest

from raftq_k8s.client import Change, InvalidResponse, LeaderInfo, Value
from raftq_k8s.client.models import decode


def test_values_keep_the_text_as_it_was_written():
    value = Value(b'{"exact": 1.10}', 7)
    assert (value.text, value.value) == (b'{"exact": 1.10}', {"exact": 1.1})


@pytest.fixture(params=[lambda text: Value(text, 7), lambda text: Change("a", text)], ids=["Value", "Change"])
def found(request):
    return request.param(b'{"n": 1, "step": 2, "items": [], "exact": 1.10, "large": %d}' % 10**40)


@pytest.mark.parametrize(
    "change",
    [
        'found.value["n"] += 1',
        'found.value["n"] += found.value["step"]',
        'found.value["items"].append([found.value["n"], found.value["step"], found.value["exact"]])',
        'found.value["n"] = True',
        'found.value["n"] = 1.0',
        'found.value["n"] = object()',
        'del found.value["n"]',
        'value = found.value; value["n"] += 1',
        'value = found.value; value["n"] = value.pop("n")',
        'value = found.value; value["items"].append(value)',
    ],
)
def test_value_that_would_lack_a_change_is_refused(found, change):
    exec(change, {"found": found})
    for _ in range(2):
        with pytest.raises(RuntimeError, match=r"value = found\.value"):
            _ = found.value


def test_copies_are_independent(found):
    before, after = found.value, found.value
    after["items"].append(1)
    assert (before["items"], after["items"]) == ([], [1])


def test_value_can_be_read_any_number_of_times_with_bounded_memory(found):
    assert {found.value["n"] for _ in range(100)} == {1}
    assert len(found.__dict__["copies"]) < 10


def test_changed_copy_does_not_affect_equality_hashing_or_pickling(found):
    untouched = copy.copy(found)
    found.value["n"] += 1
    assert (found, hash(found), repr(found)) == (untouched, hash(untouched), repr(untouched))
    assert pickle.loads(pickle.dumps(found)).value == copy.copy(found).value == untouched.value


def test_text_distinguishes_deleted_keys_from_null():
    deleted, null = Change("a", None), Change("a", b"null")
    assert deleted.value is null.value is None
    assert (deleted.text, null.text) == (None, b"null")


def test_unknown_fields_are_ignored():
    leader = decode(b'{"id":"raftq-1","address":null,"term":7,"since_a_later_release":1}', LeaderInfo)
    assert (leader.id, leader.term, leader.is_me) == ("raftq-1", 7, False)


@pytest.mark.parametrize("text", [b"", b"<html>", b'{"id":"raftq-1"}', b"\xff"])
def test_unexpected_response_is_invalid(text):
    with pytest.raises(InvalidResponse):
        decode(text, LeaderInfo)
