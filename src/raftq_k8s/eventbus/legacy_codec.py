"""Converts event bus messages to and from the format of the first 0.1.0 release. This allows rolling upgrades.

In the current format (`codec`), a dict has a field `message`, which is the list of values that msgspec writes. In the
earlier format, a field named after the kind of message holds a dict of named values instead, and `sender` is a dict
without the name of the member. Everything else is the same, so this module converts dicts between the two formats:

| current `message`                          | earlier field                                    |
| ------------------------------------------ | ------------------------------------------------ |
| `["read?", "a", "b", 3, 9]`                | `"readIndex": {"ticket": 9}`                     |
| `["vote!", "a", "b", 3, true, false, 0.0]` | `"vote": {"preVote": false, "windowLeft": 0.0}` |

Values that the earlier format lacks are left out. A receiver assumes their defaults, which are the safe values.

A node that reads both formats announces this with `"readsMessage": true` in every dict of the earlier format. The first
release ignores that field. Without it, two such nodes could each mistake the other for a node of the first release.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeGuard

import msgspec

from raftq_k8s.eventbus.bus import RaftEvent, RaftNode
from raftq_k8s.state.legacy_tags import EARLIER_TAGS, TODAYS_REJECTIONS, TODAYS_TAGS, retagged

_READS_MESSAGE: Final = "readsMessage"


class _Layout(NamedTuple):
    """Describes how the first 0.1.0 release lays out one type of message in a dict."""

    event: RaftEvent
    part: str
    """Key under which the first 0.1.0 release nests this message's fields, such as `vote`."""
    values: tuple[str, ...]
    """Field names that the first 0.1.0 release uses for this message type.

    They are listed in the order of the current format, without source, destination and term. A name that starts with
    `/` is a top-level key instead of a key of the nested dict.
    """
    defaults: Mapping[str, Any] = {}
    """Default value of each optional field. A field that has its default value is omitted from the encoded message."""
    has_term: bool = True


_ENTRIES: Final = "/entries"
"""Name that stands for the `entries` field of `AppendEntries` in `_Layout.values`.

It is only a placeholder, because both message formats carry the log entries in `data`.
"""

_LAYOUTS: Final = {
    "vote?": _Layout(
        RaftEvent.VOTE_REQUEST, "vote", ("incarnation", "lastIndex", "lastTerm", "preVote", "transfer"), {"transfer": 0}
    ),
    "vote!": _Layout(RaftEvent.VOTE_RESPONSE, "vote", ("/granted", "preVote", "windowLeft")),
    "append?": _Layout(
        RaftEvent.SYNC_DATA,
        "append",
        ("round", "previousIndex", "previousTerm", "commit", _ENTRIES, "cancelled"),
        {"cancelled": 0},
    ),
    "append!": _Layout(
        RaftEvent.DATA_RESPONSE, "append", ("round", "/success", "index", "hintIndex", "hintTerm", "window")
    ),
    "timeout-now": _Layout(RaftEvent.SYNC_DATA, "handOver", ("transfer",)),
    "read?": _Layout(RaftEvent.DATA_RESPONSE, "readIndex", ("ticket",)),
    "read!": _Layout(RaftEvent.SYNC_DATA, "readIndex", ("ticket", "granted", "index")),
    "snapshot?": _Layout(
        RaftEvent.SYNC_DATA, "snapshot", ("round", "mark", "offset", "data", "cancelled"), {"cancelled": 0}
    ),
    "snapshot!": _Layout(RaftEvent.DATA_RESPONSE, "snapshot", ("round", "index", "offset", "installed", "window")),
    "join?": _Layout(RaftEvent.DATA_RESPONSE, "join", ("incarnation",)),
    "join!": _Layout(RaftEvent.SYNC_DATA, "join", ("incarnation", "granted", "leader", "reason")),
    "leave?": _Layout(RaftEvent.DATA_RESPONSE, "leave", ("incarnation",)),
    "forward?": _Layout(RaftEvent.DATA_RESPONSE, "forward", ("ticket", "command"), has_term=False),
    "forward!": _Layout(RaftEvent.SYNC_DATA, "forwarded", ("ticket", "outcome"), has_term=False),
}
"""Describes how the first 0.1.0 release encodes each message type. The keys are the current type tags."""

_HELLO_VALUES: Final = ("protocolMin", "protocolMax", "birth", "httpAddress", "term", "vote", "lastIndex", "full")
_HELLO_DEFAULTS: Final[Mapping[str, Any]] = {"term": 0, "vote": None, "lastIndex": 0, "full": False}

_EARLIER_REJECTIONS: Final = {today: earlier for earlier, today in TODAYS_REJECTIONS.items()}


def _retagged(tagged: object, tags: Mapping[str, str]) -> list[Any]:
    """Return the list `tagged` with its first element, the type tag, translated through `tags`.

    Raises `ValueError` unless `tagged` is a list that starts with a string.
    """
    tag, *values = msgspec.convert(tagged, list[Any])
    return retagged([msgspec.convert(tag, str), *values], tags)


# ---------------------------------------------------------------------------------------------------------- to earlier


def encode_earlier(payload: Mapping[str, Any]) -> dict[str, Any]:
    """Convert an encoded message from the current format to that of the first 0.1.0 release."""
    common = {name: value for name, value in payload.items() if name not in ("sender", "message", "data")}
    common |= {"sender": _process(payload["sender"]), _READS_MESSAGE: True}
    tag, *values = payload["message"]
    if tag == "hello?":
        return common | {"hello": _hello(values[0])}
    if tag == "hello!":
        hello, process, rejection = values
        response = common | {"hello": _hello(hello), "judged": _process(process)}
        if rejection is not None:
            response["refusal"] = _retagged(rejection, _EARLIER_REJECTIONS)
        return response
    layout = _LAYOUTS[tag]
    named = zip(layout.values, values[3 if layout.has_term else 2 :], strict=False)
    part = _without_defaults({name: value for name, value in named if not name.startswith("/")}, layout.defaults)
    if tag == "forward!":
        part["outcome"] = _retagged(part["outcome"], EARLIER_TAGS)
    if layout.event == RaftEvent.SYNC_DATA:
        common["data"] = [[term, kind, command] for _, term, kind, command in payload["data"]]
    return common | {layout.part: part}


def _process(identity: Sequence[Any]) -> dict[str, Any]:
    cluster, _, incarnation, generation, boot = identity
    return {"cluster": cluster, "incarnation": incarnation, "generation": generation, "boot": boot}


def _hello(hello: Sequence[Any]) -> dict[str, Any]:
    """Convert an encoded handshake greeting (`Hello`) to the format of the first 0.1.0 release.

    That format omits the type tag, and carries the identity separately in `sender`.
    """
    values = (*hello[1:3], *hello[4:])
    return _without_defaults(dict(zip(_HELLO_VALUES, values, strict=False)), _HELLO_DEFAULTS)


def _without_defaults(values: dict[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name not in defaults or value != defaults[name]}


# -------------------------------------------------------------------------------------------------------- from earlier


class _Process(msgspec.Struct, frozen=True):
    cluster: str | None
    incarnation: str
    generation: int
    boot: str

    def identity(self, member: str) -> list[Any]:
        return [self.cluster, member, self.incarnation, self.generation, self.boot]


class _Envelope(msgspec.Struct, frozen=True):
    """Top-level fields of a message in the format of the first 0.1.0 release. Each event uses only some of them."""

    destination: RaftNode
    sender: _Process
    term: int
    candidate: str = ""
    voter: str = ""
    node: str = ""
    granted: bool = False
    success: bool = False
    judged: _Process | None = None
    refusal: tuple[str, str] | None = None

    @property
    def sender_name(self) -> str:
        return self.candidate or self.voter or self.node


def is_earlier(payload: object) -> TypeGuard[dict[str, Any]]:
    return isinstance(payload, dict) and "message" not in payload


def reads_only_earlier(payload: object) -> bool:
    """Return whether this message comes from a node that understands only the first 0.1.0 release's format."""
    return is_earlier(payload) and payload.get(_READS_MESSAGE) is not True


def decode_earlier(event: RaftEvent, payload: Mapping[str, Any]) -> dict[str, Any]:
    """Convert an encoded message from the format of the first 0.1.0 release to the current format.

    Raises `ValueError` if that is impossible. The caller must still validate the result.
    """
    envelope = msgspec.convert(payload, _Envelope)
    tag = next((tag for tag, layout in _LAYOUTS.items() if layout.event == event and layout.part in payload), None)
    message = _handshake(event, payload, envelope) if tag is None else _message(tag, payload, envelope)
    entries: list[list[Any]] = []
    if tag == "append?":
        after = msgspec.convert(message[5], int)
        data = msgspec.convert(payload.get("data"), list[tuple[int, int, str]])
        entries = [[index, *entry] for index, entry in enumerate(data, after + 1)]
    sender = envelope.sender.identity(envelope.sender_name)
    return {**payload, "sender": sender, "message": message, "data": entries}


def _message(tag: str, payload: Mapping[str, Any], envelope: _Envelope) -> list[Any]:
    layout = _LAYOUTS[tag]
    outside = {"/granted": envelope.granted, "/success": envelope.success, _ENTRIES: []}
    values = _values(payload[layout.part], layout.values, {**layout.defaults, **outside})
    if tag == "forward!":
        values[1] = _retagged(values[1], TODAYS_TAGS)
    term = [envelope.term] if layout.has_term else []
    return [tag, envelope.sender_name, envelope.destination.id, *term, *values]


def _handshake(event: RaftEvent, payload: Mapping[str, Any], envelope: _Envelope) -> list[Any]:
    values = _values(payload.get("hello"), _HELLO_VALUES, _HELLO_DEFAULTS)
    hello = ["hello", *values[:2], envelope.sender.identity(envelope.sender_name), *values[2:]]
    if event == RaftEvent.VOTE_REQUEST:
        return ["hello?", hello]
    if envelope.judged is None:
        raise ValueError(
            "the handshake response lacks the field 'judged', which identifies the process that sent the handshake "
            "request"
        )
    rejection = None if envelope.refusal is None else _retagged(envelope.refusal, TODAYS_REJECTIONS)
    return ["hello!", hello, envelope.judged.identity(envelope.destination.id), rejection]


def _values(part: object, names: Sequence[str], defaults: Mapping[str, Any]) -> list[Any]:
    given = {**defaults, **msgspec.convert(part, dict[str, Any])}
    if missing := [name for name in names if name not in given]:
        raise ValueError(f"missing fields: {', '.join(missing)}")
    return [given[name] for name in names]
