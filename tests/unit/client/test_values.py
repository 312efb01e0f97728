"""A value is either refused, or comes back equal. `test_mistaken_writes.py` checks that each write applies this."""

import dataclasses
import enum
import json
import math
from collections import Counter, OrderedDict, defaultdict
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pytest

from raftq_k8s.client import Value
from raftq_k8s.client.values import encode_for_write

ANN = UUID(int=1)
Colour = enum.Enum("Colour", {"RED": "red"})
Size = enum.StrEnum("Size", ["SMALL"])
Level = enum.IntEnum("Level", ["LOW"])


class Count(int):
    pass


class Seat(NamedTuple):
    row: str
    number: int


class Booking(TypedDict):
    guest: UUID


@dataclasses.dataclass(eq=False)
class Job:
    owner: UUID


class Point(msgspec.Struct):
    place: tuple[int, int]


class RepeatedHour(tzinfo):
    def utcoffset(self, time):
        return timedelta(hours=2 - time.fold)


def nestings(value):
    return value, [1, value], {"a": [{"b": value}], "c": None}, OrderedDict(a=value), frozendict(a=value)


@pytest.mark.parametrize(
    "value",
    [None, True, "", 10**40, -0.0, 1e300, [], {}, Size.SMALL, Level.LOW, Count(3), {Size.SMALL: 1}, Counter("aab")],
    ids=repr,
)
def test_value_that_comes_back_equal_is_accepted(value):
    for nested in nestings(value):
        assert msgspec.json.decode(encode_for_write(nested)) == nested


@pytest.mark.parametrize(
    ("value", "remedy"),
    [
        ((3, "A"), "list(value)"),
        (Seat("A", 3), "list(value)"),
        ({"a"}, "sorted(value)"),
        (frozenset("a"), "sorted(value)"),
        (ANN, "str(value)"),
        (Decimal("1.10"), "str(value)"),
        (Colour.RED, "value.value"),
        (date(2030, 1, 1), "msgspec.to_builtins(value)"),
        (datetime(2030, 1, 1, tzinfo=UTC), "msgspec.to_builtins(value)"),
        (timedelta(1), "msgspec.to_builtins(value)"),
        (b"{}", "msgspec.Raw(value)"),
        (bytearray(b"{}"), "msgspec.Raw(value)"),
    ],
    ids=repr,
)
def test_value_that_would_come_back_unequal_is_refused_with_a_remedy_that_works(value, remedy):
    for nested in nestings(value):
        with pytest.raises(TypeError) as refusal:
            encode_for_write(nested)
        assert remedy in str(refusal.value)
    stored = b"{}" if "Raw" in remedy else msgspec.json.encode(value)
    assert encode_for_write(eval(remedy)) == stored


@pytest.mark.parametrize(
    ("key", "remedy"),
    [
        *((key, "str(key)") for key in (7, 1.5, ANN)),
        *((key, "str(key.value)") for key in (Level.LOW, Colour.RED)),
        *((key, "msgspec.to_builtins(key)") for key in (datetime(2030, 1, 1, tzinfo=UTC), timedelta(1), b"a")),
    ],
    ids=repr,
)
def test_key_that_is_not_a_string_is_refused_with_a_remedy_that_stores_the_same_json(key, remedy):
    for nested in nestings({"a": 1, key: 2}):
        with pytest.raises(TypeError) as refusal:
            encode_for_write(nested)
        assert remedy in str(refusal.value)
    assert encode_for_write({eval(remedy): 2}) == msgspec.json.encode({key: 2})


def test_value_that_does_not_fit_the_named_type_is_refused_with_that_cause():
    with pytest.raises(TypeError, match="Expected `int`, got `str`"):
        encode_for_write({("A", "7")}, [set[tuple[str, int]]])


@pytest.mark.parametrize(
    ("part", "named"),
    [
        ((3, "A"), "the tuple at ['shows'][1]"),
        ({7: 1}, "the key 7 in ['shows'][1]"),
        (Value(b"1", 7), "the Value at ['shows'][1]"),
    ],
)
def test_refusal_names_the_place(part, named):
    with pytest.raises(TypeError) as refusal:
        encode_for_write({"name": "a", "shows": [[], part]})
    assert named in str(refusal.value)


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_number_that_json_lacks_is_refused(number):
    for nested in nestings(number):
        with pytest.raises(ValueError, match="float"):
            encode_for_write(nested)


def test_value_that_contains_itself_is_refused():
    value = []
    value += [value, value]
    with pytest.raises(RecursionError):
        encode_for_write(value)


@pytest.mark.parametrize("value", [Job(ANN), Point((1, 2)), msgspec.Raw(b"[1.10]")], ids=["dataclass", "struct", "raw"])
def test_class_and_json_text_need_no_type(value):
    for nested in nestings(value):
        assert encode_for_write(nested) == msgspec.json.encode(nested)


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ([(3, "A")], list[tuple[int, str]]),
        (Seat("A", 3), Seat),
        ((ANN, None), tuple[UUID | None, ...]),
        ({ANN}, frozenset[UUID]),
        ([ANN], set[UUID]),
        (defaultdict(set, {7: {"a"}}), dict[int, set[str]]),
        ({7: Job(ANN)}, dict[int, Job]),
        ({"guest": ANN}, Booking),
        ({"owner": ANN}, Job),
        (Colour.RED, Colour | None),
        (bytearray(b"a"), bytes),
        (datetime(2030, 10, 27, 2, 30, tzinfo=RepeatedHour()), datetime),
        ("a value of another type", int),
    ],
    ids=lambda each: type(each).__name__,
)
def test_value_is_accepted_if_one_of_the_named_types_restores_it(value, kind):
    for kinds in [kind], [bool, kind], [kind, object]:
        assert json.loads(encode_for_write(value, kinds)) == json.loads(msgspec.json.encode(value))


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ([(3, "A")], list),
        ([(3, "A")], list[list[int | str]]),
        ([ANN], list[str]),
        ({ANN}, set),
        ({(3, "A")}, set),
        ({7: 1}, dict),
        ({7: ANN}, dict[int, Any]),
        ((ANN,), tuple),
        (ANN, int),
        ([Value(b"1", 7)], list),
    ],
    ids=repr,
)
def test_type_that_does_not_restore_a_value_does_not_allow_it(value, kind):
    with pytest.raises(TypeError, match="store"):
        encode_for_write(value, [kind])
