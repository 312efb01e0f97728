"""Dicts in the shape of the first release. Stored ones are tested in `tests/compatibility`."""

import json
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import msgspec
import pytest

from raftq_k8s import RaftEvent, RaftNode
from raftq_k8s.eventbus.codec import EventBusMessage, decode, encode
from raftq_k8s.eventbus.legacy_codec import reads_only_earlier
from raftq_k8s.node.errors import BadMessage
from raftq_k8s.raft.messages import AppendResponse, SnapshotResponse, VoteResponse
from raftq_k8s.raft.types import Term
from tests.support.releases.event_bus_messages import MESSAGES, B, sender_of


def encoded(message: EventBusMessage, *, earlier: bool = True) -> tuple[RaftEvent, dict[str, Any]]:
    event, payload = encode(sender_of(message), message, Term(5), RaftNode(B, 1234), 200.0, earlier=earlier)
    return event, json.loads(json.dumps(payload))


def without_newer_values(message: EventBusMessage) -> EventBusMessage:
    match message:
        case VoteResponse():
            return msgspec.structs.replace(message, sync_time=0.0)
        case AppendResponse() | SnapshotResponse():
            return msgspec.structs.replace(message, firm=False)
        case _:
            return message


@pytest.mark.parametrize("message", MESSAGES.values(), ids=MESSAGES)
def test_only_values_that_the_first_release_lacks_are_lost(message: EventBusMessage) -> None:
    event, payload = encoded(message)
    assert decode(event, payload) == (sender_of(message), B, without_newer_values(message))


def test_sender_says_which_shapes_it_reads() -> None:
    _, today = encoded(MESSAGES["hello"], earlier=False)
    _, earlier = encoded(MESSAGES["hello"])
    of_the_first_release = {name: value for name, value in earlier.items() if name != "readsMessage"}
    assert [reads_only_earlier(payload) for payload in (today, earlier, of_the_first_release)] == [False, False, True]


def places(value: object) -> Iterator[list[Any]]:
    """Paths to everything in a JSON value."""
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for place, item in inner:
        yield [place]
        yield from ([place, *rest] for rest in places(item))


def changed(payload: dict[str, Any], path: list[Any], value: object) -> dict[str, Any]:
    copy = deepcopy(payload)
    inner: Any = copy
    for place in path[:-1]:
        inner = inner[place]
    inner[path[-1]] = value
    return copy


@pytest.mark.parametrize("message", MESSAGES.values(), ids=MESSAGES)
def test_damaged_message_is_a_bad_message_or_another_valid_one(message: EventBusMessage) -> None:
    event, payload = encoded(message)
    rejected = 0
    for path in places(payload):
        for value in (None, True, -1, 1 << 70, 0.5, "", "\ud800", [], [[]], [1, 2], {}, {"a": 1}):
            try:
                decode(event, changed(payload, path, value))
            except BadMessage:
                rejected += 1
    assert rejected > 0


@pytest.mark.parametrize("message", MESSAGES.values(), ids=MESSAGES)
def test_message_without_one_of_its_parts_is_a_bad_message(message: EventBusMessage) -> None:
    event, payload = encoded(message)
    needed = [name for name, value in payload.items() if name != "readsMessage" and value != []]
    for name in needed:
        incomplete = {other: value for other, value in payload.items() if other != name}
        with pytest.raises(BadMessage):
            decode(event, incomplete)


@pytest.mark.parametrize("event", [RaftEvent.VOTE_REQUEST, RaftEvent.VOTE_RESPONSE, RaftEvent.DATA_RESPONSE])
def test_message_in_the_wrong_event_is_a_bad_message(event: RaftEvent) -> None:
    _, payload = encoded(MESSAGES["append"])
    with pytest.raises(BadMessage):
        decode(event, payload | {"candidate": "a", "voter": "a", "granted": True, "success": True})
