"""Validation of JSON text."""

import json
import tracemalloc
from collections import Counter
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from fractions import Fraction
from http import HTTPStatus
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.state.json_text import (
    MAX_DOCUMENT_DEPTH,
    MAX_VALUE_DEPTH,
    MEMBER_BYTES,
    InvalidJson,
    MergePatcher,
    MergeTooExpensive,
    encode_key,
    encode_value,
    validate_document,
    validate_value,
)


def nested(depth: int) -> bytes:
    return b"[" * depth + b"]" * depth


@pytest.mark.parametrize(
    "body", [b"1.10", b"1" * 40, b"-0", b"1e2", b'"a[{"', b'{"a":1,"a":2}', b"null", b'"\\u0000"', b'"\\ud83d\\ude00"']
)
def test_text_is_kept_as_written(body: bytes) -> None:
    assert validate_value(b" \r\n\t" + body + b"\n") == body


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b" ",
        b"NaN",
        b"Infinity",
        b"-Infinity",
        b"1e400",
        b"1" * 5000,
        b"01",
        b"{'a':1}",
        b'{"a":1,}',
        b"1 2",
        b'"\xff"',
        b'{"\xff":1}',
        b'"\xed\xa0\x80"',
        b'"\\ud800"',
        b'"line\nbreak"',
        b"\x0b1",
        b"colour=red",
        nested(5000),
    ],
)
def test_unrepresentable_json_is_rejected(body: bytes) -> None:
    with pytest.raises(InvalidJson):
        validate_value(body)


def test_nesting_is_bounded() -> None:
    deepest = nested(MAX_VALUE_DEPTH)
    assert validate_value(deepest) == deepest
    assert validate_document(b'{"a":' + deepest + b"}")
    for validate, depth in (validate_value, MAX_VALUE_DEPTH), (validate_document, MAX_DOCUMENT_DEPTH):
        with pytest.raises(InvalidJson, match=rf"\b{depth}\b"):
            validate(nested(depth + 1))


def test_deepest_value_may_have_further_arrays() -> None:
    value = b"[[]," + nested(MAX_VALUE_DEPTH - 1) + b"]"
    assert validate_value(value) == value


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_text_saved_on_windows_becomes_utf_8(encoding: str) -> None:
    assert validate_value('"é"'.encode(encoding)) == '"é"'.encode()


def test_nesting_behind_duplicate_name_is_found() -> None:
    with pytest.raises(InvalidJson, match=rf"\b{MAX_VALUE_DEPTH}\b"):
        validate_value(b'{"a":' + nested(MAX_VALUE_DEPTH) + b',"a":1}')


@pytest.mark.parametrize(
    "body",
    [*(b'"%b"' % (part * 50_000) for part in (b"x", b"[x", rb"{\"a\":\n")), b"[%b1]" % ((nested(50) + b",") * 1000)],
    ids=["string", "brackets in a string", "escapes", "arrays"],
)
def test_long_value_is_validated_with_little_memory(body: bytes) -> None:
    tracemalloc.start()
    try:
        validate_value(body)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10 * len(body)


def among_many_arrays(value: bytes) -> bytes:
    return b"[%b%b]" % (b"[]," * 200, value)


@pytest.mark.parametrize(
    "value", [b"1e400", b"1" * 5000, b"01", b'"\xff"', b'{"\xed\xa0\x80":1}', b'"\\ud800"', rb'"\\",1e400,"\""']
)
def test_mistake_among_many_arrays_is_found(value: bytes) -> None:
    with pytest.raises(InvalidJson):
        validate_value(among_many_arrays(value))


def test_number_out_of_range_is_reported_with_its_position() -> None:
    with pytest.raises(InvalidJson, match=r"\$\[200\]"):
        validate_value(among_many_arrays(b"1e400"))


@pytest.mark.parametrize("before", [b"[]," * count + rb'"\\","\"]1e400",' for count in range(4)])
@pytest.mark.parametrize("levels", [1, 2])
def test_depth_is_exact_at_any_position(before: bytes, levels: int) -> None:
    def value(depth: int) -> bytes:
        return b"[" * levels + before + nested(depth - levels) + b",{}" + b"]" * levels

    assert validate_value(value(MAX_VALUE_DEPTH))
    with pytest.raises(InvalidJson):
        validate_value(value(MAX_VALUE_DEPTH + 1))


def test_brackets_in_strings_are_not_nesting() -> None:
    validate_value(json.dumps("[{" * 500 + '"' + "[" * 500).encode())
    validate_value(b"[" + b",".join([b"[]"] * 500) + b"]")


@given(st.binary(max_size=40) | st.text(alphabet='[]{}",:\\u0d8 1e.-tru', max_size=20).map(str.encode))
def test_accepted_text_is_valid_for_json_module(body: bytes) -> None:
    try:
        kept = validate_value(body)
    except InvalidJson:
        return
    json.loads(kept)


def test_keys_are_encoded_alike_by_every_release() -> None:
    """The length counts for the limit of the document, on all members."""
    assert encode_key('\x00\t"\\/\x7fé\u2028😀') == rb'"\u0000\t\"\\/' + '\x7fé\u2028😀"'.encode()


# ---------------------------------------------------------------------------------------------------------- merge patch


def merged(target: bytes | None, patch: bytes) -> bytes | None:
    return MergePatcher(1 << 22).merge(target, patch)


@pytest.mark.parametrize(
    ("target", "patch", "result"),
    [
        (b'{"a":"b"}', b'{"a":"c"}', b'{"a":"c"}'),
        (b'{"a":"b"}', b'{"b":"c"}', b'{"a":"b","b":"c"}'),
        (b'{"a":"b"}', b'{"a":null}', b"{}"),
        (b'{"a":"b","b":"c"}', b'{"a":null}', b'{"b":"c"}'),
        (b'{"a":["b"]}', b'{"a":"c"}', b'{"a":"c"}'),
        (b'{"a":"c"}', b'{"a":["b"]}', b'{"a":["b"]}'),
        (b'{"a":{"b":"c"}}', b'{"a":{"b":"d","c":null}}', b'{"a":{"b":"d"}}'),
        (b'{"a":[{"b":"c"}]}', b'{"a":[1]}', b'{"a":[1]}'),
        (b'["a","b"]', b'["c","d"]', b'["c","d"]'),
        (b'{"a":"b"}', b'["c"]', b'["c"]'),
        (b'{"a":"foo"}', b"null", b"null"),
        (b'{"a":"foo"}', b'"bar"', b'"bar"'),
        (b'{"e":null}', b'{"a":1}', b'{"e":null,"a":1}'),
        (b"[1,2]", b'{"a":"b","c":null}', b'{"a":"b"}'),
        (b"{}", b'{"a":{"bb":{"ccc":null}}}', b'{"a":{"bb":{}}}'),
        (None, b'{"a":null,"b":[null]}', b'{"b":[null]}'),
    ],
)
def test_merge_patch_examples_of_rfc_7396(target: bytes | None, patch: bytes, result: bytes) -> None:
    assert merged(target, patch) == result


def test_patch_keeps_untouched_text() -> None:
    target = b'{ "n" : 1.10, "deep": { "x" : [ 1e2 ] , "big": 1234567890123456789012345 }, "o" : {"\\u0061" : 0.0} }'
    assert merged(target, b'{"deep": {"y" : 1.000}}') == (
        b'{"n":1.10,"deep":{"x":[ 1e2 ],"big":1234567890123456789012345,"y":1.000},"o":{"\\u0061" : 0.0}}'
    )


@pytest.mark.parametrize("patch", [b"{}", b'{"b":null}', b'{"a":{"c":null}}', b'{"a":{}}', b'{"a":{"b":{}}}'])
def test_patch_without_effect_returns_none(patch: bytes) -> None:
    assert merged(b'{"a":{"b":{"d":1}}}', patch) is None


def test_deepest_patch_is_merged() -> None:
    deep = b'{"a":' * 100 + b"1" + b"}" * 100
    assert merged(deep, deep.replace(b"1", b"2")) == deep.replace(b"1", b"2")
    assert merged(b"{}", deep) == deep


def test_patch_keeps_text_of_new_values() -> None:
    assert merged(b"[1]", b'{"a" : { "b":1.10 } }') == b'{"a" : { "b":1.10 } }'


def test_small_patch_does_not_copy_each_member_of_a_large_object() -> None:
    value = b'"%b"' % (b"x" * 1000)
    target = b"{%b}" % b",".join(b'"%d":%b' % (number, value) for number in range(1000))
    tracemalloc.start()
    try:
        result = merged(target, b'{"ann":1}')
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert result == target[:-1] + b',"ann":1}'
    assert peak_bytes < 2 * len(target)


def test_merge_cost_is_bounded() -> None:
    deep = b'{"a":{"a":{"a":1}}}'
    looked_through = sum(
        2 * (len(text) + members * MEMBER_BYTES)
        for members, text in ((3, deep), (2, b'{"a":{"a":1}}'), (1, b'{"a":1}'))
    )
    assert MergePatcher(looked_through).merge(deep, deep) == deep
    with pytest.raises(MergeTooExpensive):
        MergePatcher(looked_through - 1).merge(deep, deep)


@pytest.mark.parametrize("value", [float("nan"), {"a": [1, -float("inf")]}])
def test_number_that_json_does_not_have_is_rejected(value: object) -> None:
    with pytest.raises(ValueError, match="not JSON compliant"):
        encode_value(value)


def test_number_of_an_unknown_type_is_not_truncated_to_an_integer() -> None:
    with pytest.raises(TypeError):
        encode_value(Fraction(3, 2))


@dataclass
class Stock:
    sold: dict


@pytest.mark.parametrize("key", [7, 1.5, 1e20, UUID(int=7), date(2027, 1, 1), Decimal("1.0"), HTTPStatus.OK], ids=repr)
@pytest.mark.parametrize("wrap", [dict, Counter, Stock, lambda sold: [None, {"a": sold}, msgspec.Raw(b"1")]])
def test_only_keys_that_are_equal_in_json_are_rejected(key, wrap) -> None:
    [name] = json.loads(encode_value({key: 1}))
    assert f'{{"{name}":1,"other":2}}'.encode() in encode_value(wrap({key: 1, "other": 2}))
    with pytest.raises(ValueError, match=f"both {name!r}"):
        encode_value(wrap({name: 1, key: 2}))


def test_boolean_key_is_rejected_only_beside_an_equal_one() -> None:
    assert encode_value(Counter([True, False, True])) == b'{"1":2,"0":1}'
    with pytest.raises(ValueError, match="both '1'"):
        encode_value({"1": 2, True: 1})


def test_encoded_json_keeps_its_duplicate_names() -> None:
    assert encode_value({7: msgspec.Raw(b'{"a":1,"a":2}')}) == b'{"7":{"a":1,"a":2}}'


def test_null_and_encoded_json_are_values() -> None:
    assert encode_value({"a": None, "b": msgspec.Raw(b"[null, 1.10]")}) == b'{"a":null,"b":[null, 1.10]}'
