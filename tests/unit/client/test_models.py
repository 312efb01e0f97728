import pytest

from raftq_k8s.client import Change, InvalidResponse, LeaderInfo, Value
from raftq_k8s.client.models import decode


def test_values_keep_the_text_as_it_was_written():
    value = Value(b'{"exact": 1.10}', 7)
    assert (value.text, value.value) == (b'{"exact": 1.10}', {"exact": 1.1})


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
