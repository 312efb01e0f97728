"""The events of one batch for many prefixes: their bytes, and what they cost."""

import json
import random
from unittest.mock import Mock

import pytest

from raftq_k8s.api import change_events, shared_events
from raftq_k8s.api.change_events import ChangeBatch, EventEncoder, Message
from raftq_k8s.raft.types import Index
from raftq_k8s.state.document import KeyChange

REVISION = Index(7)
NESTED = ["k" * length for length in range(1, 101)]


def compact(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def batch_of(members: dict[str, str], *, replaces: bool) -> ChangeBatch:
    if replaces:
        return ChangeBatch([KeyChange(REVISION, None, compact(members))], REVISION)
    return ChangeBatch([KeyChange(REVISION, key, compact(value)) for key, value in members.items()], REVISION)


def expected_event(members: dict[str, str], prefix: str, *, replaces: bool) -> bytes:
    selected = {key: value for key, value in members.items() if key.startswith(prefix)}
    changes = [{"document": selected}] if replaces else [{"key": key, "value": each} for key, each in selected.items()]
    return b"id: 7\nevent: change\ndata: %b\n\n" % compact({"revision": 7, "changes": changes})


def joined(message: Message) -> bytes:
    return message if isinstance(message, bytes) else b"".join(message)


def test_replaced_document_is_parsed_once_and_keeps_its_order_for_each_prefix(monkeypatch: pytest.MonkeyPatch) -> None:
    parse = Mock(wraps=change_events.raw_members_of)
    monkeypatch.setattr(change_events, "raw_members_of", parse)
    rng = random.Random(7)
    keys = ["".join(rng.choices('ab"\x00é\uffff\U0010ffff', k=rng.randint(1, 4))) for _ in range(300)]
    members = dict.fromkeys(keys, "value")
    encoder = EventEncoder(batch_of(members, replaces=True))
    for prefix in [*keys, "A", "c", "\U0010ffff" * 5]:
        assert joined(encoder.encode(0, prefix).data) == expected_event(members, prefix, replaces=True)
    assert parse.call_count == 1


def test_each_replaced_document_of_a_batch_has_its_own_keys() -> None:
    documents = b'{"a":1,"b":2}', b"[1]", b'{"b":3,"a":4}'
    changes = [KeyChange(Index(revision), None, text) for revision, text in enumerate(documents, 1)]
    encoder = EventEncoder(ChangeBatch(changes, Index(3)))
    for _ in range(10):
        lines = joined(encoder.encode(0, "a").data).splitlines()
        events = [json.loads(line.removeprefix(b"data: ")) for line in lines if line.startswith(b"data: ")]
        assert [event["changes"] for event in events] == [[{"document": each}] for each in ({"a": 1}, {}, {"a": 4})]


@pytest.mark.parametrize("replaces", [False, True], ids=["patch", "replacement"])
@pytest.mark.parametrize(("count", "value_bytes"), [(1, 1_000_000), (400, 2500)], ids=["large-value", "many-values"])
def test_events_of_nested_prefixes_share_what_they_have_in_common(
    monkeypatch: pytest.MonkeyPatch, count: int, value_bytes: int, replaces: bool
) -> None:
    monkeypatch.setattr(shared_events, "MAX_WHOLE_BYTES", 2 << 20)
    items = [(key, "small") for key in NESTED]
    items += [(f"{NESTED[-1]}/{number}", "x" * value_bytes) for number in range(count)]
    random.Random(7).shuffle(items)
    members = dict(items)
    encoder = EventEncoder(batch_of(members, replaces=replaces))
    messages = {prefix: encoder.encode(0, prefix).data for prefix in NESTED}
    buffers = {id(part.obj): len(part.obj) for message in messages.values() for part in message}
    assert sum(buffers.values()) < 20 << 20  # a copy for each prefix would take 100 MB
    for prefix in NESTED[::9]:
        assert joined(messages[prefix]) == expected_event(members, prefix, replaces=replaces)


def test_large_events_are_not_cut_while_each_is_sent_before_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_events, "MAX_WHOLE_BYTES", shared_events._Shared.total_bytes + 50_000)
    encoder = EventEncoder(batch_of({"ka": "x" * 50_000, "kb": "x" * 50_000}, replaces=False))
    for _ in range(3):
        assert len(encoder.encode(0, "k").data) == 1
