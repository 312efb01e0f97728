"""Reads a stream of manifests, and writes it back without changing the meaning of any value.

YAML parsers disagree about unquoted words such as `on`, `0755` and `1.10`, so values are read as kubectl reads them.
Keys and other words stay `Unquoted`, because a later step such as envsubst may still turn `${PORT}` into a number.
An unchanged document keeps its text and its comments.
"""

import base64
import copy
import json
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import yaml

from raftq_k8s.kube.yaml_text import Unquoted, as_yaml
from raftq_k8s.util.text_input import decode_text

Manifest: TypeAlias = dict[str, Any]

MAX_BYTES: Final = 64 << 20
_MAX_DEPTH: Final = 100
_MAX_ALIASED: Final = 4 << 20
"""Characters that aliases may add to one document."""
_SEPARATOR: Final = re.compile(r"^\ufeff?---(?:[ \t]*\n|(?=\s)|\Z)", re.MULTILINE)
_KEYWORDS: Final = {
    spelling: value
    for words, value in (("y yes on true", True), ("n no off false", False), ("null ~", None))
    for word in words.split()
    for spelling in (word, word.title(), word.upper())
} | {"": None}
_INTEGER: Final = re.compile(r"[-+]?(0x[0-9a-f]+|0o?[0-7]+|0b[01]+|0|[1-9][0-9]{0,19})", re.IGNORECASE)
_OCTAL: Final = re.compile(r"[-+]?0[0-7]+")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_MAX_INTEGER: Final = 1 << 63


class Unreadable(Exception):
    """The input is not a stream of Kubernetes manifests."""


class _Switch(Unquoted):
    """A word such as `yes` or `off`. It keeps its spelling, because kubectl reads a boolean, but Kustomize a string."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return bool(_KEYWORDS[self])


class Document(NamedTuple):
    manifest: Manifest
    text: str | None
    """The YAML from which the manifest was read, if that text contains nothing else."""


def read(data: bytes) -> list[Document]:
    """Return the manifests in YAML or JSON, with the items of a `List` in its place. Raises `Unreadable`."""
    if len(data) > MAX_BYTES:
        raise Unreadable(f"the input is larger than {MAX_BYTES >> 20} MiB")
    try:
        stream = decode_text(data).replace("\r\n", "\n")
    except ValueError:
        raise Unreadable("the input is not text in UTF-8") from None
    stream = stream.removesuffix("\n") + "\n"  # as kubectl does, which matters if the file ends in a block of text
    documents, line = [], 1
    for text, separator in zip(_SEPARATOR.split(stream), [*_SEPARATOR.findall(stream), ""], strict=True):
        try:
            values = _json_values(text)
            is_yaml = values is None
            values = _yaml_values(text) if values is None else values
            found = list(_manifests(values))
        except yaml.MarkedYAMLError as error:
            offset = error.problem_mark.line if error.problem_mark else 0
            raise Unreadable(f"line {line + offset} is not valid YAML: {error.problem}") from None
        except (yaml.YAMLError, ValueError, Unreadable) as error:
            raise Unreadable(f"the document that begins in line {line} cannot be read: {error}") from None
        documents += [Document(each, text if is_yaml and values == [each] else None) for each in found]
        line += (text + separator).count("\n")
    return documents


def write(manifests: Iterable[Manifest], originals: Sequence[Document]) -> str:
    """Return the manifests as a YAML stream. A manifest that equals one of `originals` keeps that document's text."""
    texts = {repr(each.manifest): each.text for each in originals}
    documents = (texts.get(repr(each)) or as_yaml(each) for each in manifests)
    return "".join("---\n" + text.removesuffix("\n") + "\n" for text in documents)


def write_json(manifests: Sequence[Manifest]) -> str:
    """Return the manifests as a `List` in JSON."""
    items = _for_json(list(manifests))
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=2) + "\n"


def _for_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {_key_text(key): _for_json(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_for_json(each) for each in value]
    return bool(value) if isinstance(value, _Switch) else value


def _key_text(key: Any) -> str:
    meaning = _resolved(str(key)) if isinstance(key, Unquoted) else key
    return meaning if isinstance(meaning, str) else json.dumps(meaning)


def _read_word(word: str) -> Any:
    """Return the value of an unquoted word, in a form that is written back with the same meaning for every reader."""
    value = _resolved(word)
    if isinstance(value, bool) and word.lower() not in ("true", "false"):
        return _Switch(word)
    return Unquoted(word) if isinstance(value, str) else value


def _resolved(word: str) -> Any:
    """Return the value that kubectl sends to the API server for an unquoted word. For `3.0`, that is the integer 3."""
    if word in _KEYWORDS:
        return _KEYWORDS[word]
    digits = word if word.startswith("_") else word.replace("_", "")
    if _INTEGER.fullmatch(digits):
        return int(digits, 8 if _OCTAL.fullmatch(digits) else 0)
    if not _FLOAT.fullmatch(digits) or not math.isfinite(number := float(digits)):
        return word
    return int(number) if number.is_integer() and abs(number) < _MAX_INTEGER else number


_JSON: Final = json.JSONDecoder(parse_float=_resolved, parse_constant=str)


def _manifests(values: Iterable[Any]) -> Iterator[Manifest]:
    for value in values:
        if value is None:
            continue
        if not isinstance(value, dict) or not isinstance(value.get("kind"), str):
            raise Unreadable("it has no field kind, so it is not a Kubernetes object")
        if value["kind"].endswith("List") and isinstance(value.get("items", ""), list | None):
            yield from _manifests(value["items"] or ())
        else:
            yield value


def _json_values(text: str) -> list[Any] | None:
    """Return the JSON objects that make up `text`, or `None` if it is anything else. JSON is not quite YAML."""
    values, rest = [], text.strip()
    while rest.startswith("{"):
        try:
            value, end = _JSON.raw_decode(rest)
        except (ValueError, RecursionError):
            return None
        values.append(value)
        rest = rest[end:].lstrip()
    if any(_is_deeper_than(_MAX_DEPTH, each) for each in values):
        raise Unreadable(f"it is nested more than {_MAX_DEPTH} levels deep")
    return None if rest else values


def _is_deeper_than(levels: int, value: Any) -> bool:
    children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return any(levels == 0 or _is_deeper_than(levels - 1, each) for each in children)


def _yaml_values(text: str) -> list[Any]:
    try:
        return list(_YamlReader(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)).documents())
    except yaml.scanner.ScannerError:
        if "\\'" not in text:
            raise
        return list(_YamlReader(text, _LenientLoader).documents())


class _LenientLoader(yaml.SafeLoader):
    """Accepts an escaped apostrophe between double quotes, as kubectl does. It is much slower than libyaml."""

    ESCAPE_REPLACEMENTS = yaml.SafeLoader.ESCAPE_REPLACEMENTS | {"'": "'"}  # type: ignore[misc]


class _YamlReader:
    """Builds values from PyYAML's events. Each alias becomes a copy, so that a change affects only one place."""

    def __init__(self, text: str, loader: Any) -> None:
        self._events = yaml.parse(text, loader)
        self._anchors: dict[str | None, Any] = {}
        self._aliased = 0

    def documents(self) -> Iterator[Any]:
        return (self._value(event, 0) for event in self._events if isinstance(event, yaml.NodeEvent))

    def _value(self, event: Any, depth: int, *, is_key: bool = False) -> Any:
        value: Any
        if depth > _MAX_DEPTH:
            raise Unreadable(f"it is nested more than {_MAX_DEPTH} levels deep")
        if isinstance(event, yaml.AliasEvent):
            return self._copy(event.anchor, depth)
        if isinstance(event, yaml.ScalarEvent) and event.tag == "tag:yaml.org,2002:binary":
            value = base64.b64decode(event.value).decode(errors="replace")
        elif isinstance(event, yaml.ScalarEvent):
            is_text = event.tag.endswith(("!", ":str")) if event.tag else bool(event.style)
            value = event.value if is_text else _read_word(event.value)
            if is_key and not is_text:
                self._anchors[event.anchor] = value
                return Unquoted(event.value)
        else:
            is_mapping = isinstance(event, yaml.MappingStartEvent)
            value = []
            while not isinstance(child := next(self._events), yaml.CollectionEndEvent):
                value.append(self._value(child, depth + 1, is_key=is_mapping and len(value) % 2 == 0))
            value = _mapping(value) if is_mapping else value
        self._anchors[event.anchor] = value
        return value

    def _copy(self, anchor: str | None, depth: int) -> Any:
        if anchor not in self._anchors:
            raise Unreadable(f"the alias *{anchor} has no anchor before it")
        value = self._anchors[anchor]
        self._aliased += len(repr(value))
        if self._aliased > _MAX_ALIASED or _is_deeper_than(_MAX_DEPTH - depth, value):
            raise Unreadable(f"its aliases expand to more than {_MAX_ALIASED >> 20} MiB or {_MAX_DEPTH} levels")
        return copy.deepcopy(value)


def _mapping(keys_and_values: list[Any]) -> dict[Any, Any]:
    mapping: dict[Any, Any] = {}
    for key, value in zip(keys_and_values[::2], keys_and_values[1::2], strict=True):
        if isinstance(key, dict | list):
            raise Unreadable("a key is not text; a template such as {{ name }} must be rendered first")
        sources = value if isinstance(value, list) else [value]
        if key == "<<" and isinstance(key, Unquoted) and all(isinstance(each, dict) for each in sources):
            for source in reversed(sources):  # as in kubectl, a merge replaces the keys that precede it
                mapping.update(source)
        else:
            mapping[key] = value
    return mapping
