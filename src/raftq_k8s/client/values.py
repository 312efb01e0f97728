"""Encodes the values that a caller writes, and refuses those that would come back unequal.

JSON has no tuple, `UUID` or integer key. A program that stored one would get a list or a string back, and a test such
as `seat in taken` would silently be false. Such a value is accepted only if a type that its reader has named restores
it. A dataclass is always accepted, whatever its fields hold, because its reader can name the class.
"""

from collections.abc import Iterable
from decimal import Decimal
from enum import Enum
from itertools import zip_longest
from math import isfinite
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from raftq_k8s.client.models import Change, KeyValues, Value
from raftq_k8s.state.json_text import encode_unchecked, encode_value

_SCALARS = frozenset({str, int, bool, type(None), msgspec.Raw})
"""The types of which every value can be stored. A `float` can be NaN."""
_RESULTS = (Value, Change, KeyValues)
_REMEDIES = (
    (tuple, "a list", "list(value)"),
    (set | frozenset, "a list", "sorted(value)"),
    (UUID | Decimal, "a string", "str(value)"),
    (Enum, "its value", "value.value"),
    (bytes | bytearray | memoryview, "base64 text", "a string, or for JSON such as found.text, msgspec.Raw(value)"),
    (object, "a string", "msgspec.to_builtins(value)"),  # dates, times and durations
)
_KEY_REMEDIES = (
    (Enum, "str(key.value)"),
    (bool, "str(int(key))"),
    (int | float | UUID | Decimal, "str(key)"),
    (object, "msgspec.to_builtins(key)"),  # `str` would differ from the keys that are already stored
)
_NAME_A_TYPE = (
    "In a function of State, you can instead first read this key with a type that restores it, as in "
    "data.get(key, type=dict[int, UUID])"
)


class _Mismatch(NamedTuple):
    """A part of a value that would come back unequal."""

    part: object
    is_key: bool = False
    path: str = ""
    """The subscripts that lead to the part, or to the dictionary of a key, such as `['seats'][0]`."""


def encode_for_write(value: Any, kinds: Iterable[Any] = ()) -> bytes:
    """Encode a value that the caller wants to store. `kinds` are the types with which the caller has read its key.

    Raises `TypeError` if the value would come back unequal, and `ValueError` if JSON cannot represent it, as for NaN.
    """
    if _is_plain(value):
        return encode_unchecked(value)
    text = encode_value(value)
    mismatch = _find_mismatch(value, None)
    hint = _NAME_A_TYPE
    for kind in kinds:
        if mismatch is None:
            break
        try:
            read = msgspec.json.decode(text, type=kind)
        except (msgspec.ValidationError, TypeError) as error:  # the caller may be changing the key's type
            hint = f"The type {kind!r}, with which this call has read the key, does not fit the value: {error}"
            continue
        mismatch = _find_mismatch(value, read)
    if mismatch is not None:
        raise TypeError(_describe(mismatch, hint))
    return text


def _is_plain(value: Any) -> bool:
    """Return whether a value has only the exact types of JSON. This is faster than the checks that it saves."""
    kind = type(value)
    if kind is dict:
        for key in value:
            if type(key) is not str:
                return False
        value = value.values()
    elif kind is not list:
        return kind in _SCALARS or (kind is float and isfinite(value))
    for each in value:
        kind = type(each)
        if kind not in _SCALARS and not (isfinite(each) if kind is float else _is_plain(each)):
            return False
    return True


def _find_mismatch(value: Any, read: Any) -> _Mismatch | None:
    """Return the first part that would come back unequal. `read` is what a named type makes of `value`, or `None`."""
    parts: Iterable[tuple[Any, tuple[Any, Any]]]
    if isinstance(value, _RESULTS):
        return _Mismatch(value)
    if hasattr(value, "__dataclass_fields__") or isinstance(value, msgspec.Struct) or hasattr(value, "__attrs_attrs__"):
        return None
    if isinstance(value, (dict, frozendict)):
        if not isinstance(read, (dict, frozendict, type(None))):  # the type is a class
            return None
        read = read or {}
        for key in value:
            if not isinstance(key, str) and key not in read:
                return _Mismatch(key, is_key=True)
        parts = ((key, (each, read.get(key))) for key, each in value.items() if type(each) not in _SCALARS)
    elif isinstance(value, list) or (isinstance(value, tuple) and isinstance(read, tuple)):
        if not isinstance(read, (list, tuple, type(None))):  # the type is a set or a class
            return None
        parts = enumerate(zip_longest(value, read or ()))
    else:
        return None if _comes_back(value, read) else _Mismatch(value)
    for place, (part, read_part) in parts:
        if type(part) not in _SCALARS and (found := _find_mismatch(part, read_part)):
            return found._replace(path=f"[{place!r:.60}]{found.path}")
    return None


def _comes_back(value: object, read: object) -> bool:
    if isinstance(value, (str, int, float)):  # a member of a `StrEnum` equals its value
        return True
    if isinstance(value, (set, frozenset)):
        return value == read
    # The type is enough, because in the hour that daylight saving time repeats, no time equals one of another zone.
    return type(value) is type(read) or value == read


def _describe(mismatch: _Mismatch, hint: str) -> str:
    part, is_key, path = mismatch
    name = type(part).__name__
    where = f" {'in' if is_key else 'at'} {path}" if path else ""
    if isinstance(part, _RESULTS):
        return f"cannot store the {name}{where}: pass the value in it, such as found.value"
    result, remedy = next(texts for kind, *texts in _REMEDIES if isinstance(part, kind))
    if is_key:
        name, result = f"key {part!r:.60}", "a string"
        remedy = next(text for kind, text in _KEY_REMEDIES if isinstance(part, kind))
    return f"the {name}{where} would come back as {result}, and no longer be equal: store and compare {remedy}. {hint}"
