"""The copy-on-write map compared with a dict, and the memory that it needs."""

import random
import tracemalloc
import zlib
from collections.abc import Callable, Iterator
from itertools import chain, islice

import pytest

from raftq_k8s.state import cow_map
from raftq_k8s.state.cow_map import MAX_PACKED_BYTES, CowMap, FrozenMap, KeyItem, VersionedValue

KEYS = ("", "a", "ab", "1", "é", "\xff", "\xfe", "\0", "\U0001f511", "k" * 600, *(f"a/{n}" for n in range(50)))
PREFIXES = ("", "", "a", "a/1", "1", "é", "\xff", "none", "\ud800")
VALUES = (*[b"1", b'"a"', b"a/1"] * 4, b"", b"\xffa", b"a\xfe", b"1" * MAX_PACKED_BYTES, b"2" * (MAX_PACKED_BYTES + 1))
HASHES: dict[str, Callable[[str], int]] = {
    "spread": lambda key: zlib.crc32(repr(key).encode()) - (1 << 31),
    "one-bucket": lambda key: zlib.crc32(repr(key).encode()) << 15,
    "colliding": lambda key: len(key) % 2,
}


def extend_or_skip(key: str, before: bytes | None, patch: bytes) -> bytes | None:
    return None if patch == b"1" else (before or key.encode()) + patch


def listed(model: dict[str, VersionedValue], prefix: str = "") -> list[KeyItem]:
    return [(key, value, revision) for key, (value, revision) in model.items() if key.startswith(prefix)]


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))])
@pytest.mark.parametrize("hashes", HASHES)
@pytest.mark.parametrize(("segment_bytes", "slots"), [(1, 1), (30, 4), (60, 7), (cow_map.SEGMENT_BYTES, 128)])
def test_map_behaves_like_a_dict(
    seed: int, hashes: str, segment_bytes: int, slots: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cow_map, "SEGMENT_BYTES", segment_bytes)
    monkeypatch.setattr(cow_map, "PAGE_SLOTS", slots)
    monkeypatch.setattr(cow_map, "BATCH_SEGMENTS", 2)
    monkeypatch.setattr(cow_map, "hash", HASHES[hashes], raising=False)
    rng = random.Random(seed)
    ours, model = CowMap(), dict[str, VersionedValue]()
    readers: list[tuple[Iterator[KeyItem], list[KeyItem], list[KeyItem]]] = []
    for revision in range(1, 150):
        draft, deletions = dict(model), rng.random()
        for key in rng.choices(KEYS, k=rng.choice((1, 3, 40))):
            value = None if rng.random() < deletions else rng.choice(VALUES)
            before = draft[key][0] if key in draft else None
            merge = rng.choice((None, None, extend_or_skip))
            assert ours.swap(key, value, revision, merge) == before
            if value is None:
                draft.pop(key, None)
            elif (stored := merge(key, before, value) if merge else value) is not None:
                draft[key] = stored, revision
            assert ours.get(key) == draft.get(key)
        if rng.random() < 0.3:
            ours.roll_back()
        else:
            ours.commit()
            model = draft
        if rng.random() < 0.03:
            ours.minimum_revision = revision
            model = {key: (value, revision) for key, (value, _) in model.items()}
        assert len(ours) == len(model)
        assert {key: found for key in (*KEYS, "\ud800") if (found := ours.get(key))} == model
        frozen, prefix = ours.freeze(), rng.choice(PREFIXES)
        assert list(chain.from_iterable(frozen.batches())) == listed(model)
        assert all(model[key][0] == value for key, value in frozen.large_values.items())
        for reader, read, _ in readers:  # each snapshot is read one key at a time, between later writes
            read.extend(islice(reader, 1))
        readers.append((chain.from_iterable(frozen.batches(prefix)), [], listed(model, prefix)))
    for reader, read, expected in readers:
        assert [*read, *reader] == expected


@pytest.mark.parametrize("hashes", HASHES)
@pytest.mark.parametrize(("segment_bytes", "slots"), [(1, 1), (30, 4), (60, 7), (cow_map.SEGMENT_BYTES, 128)])
def test_load_equals_adding_each_key(
    hashes: str, segment_bytes: int, slots: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cow_map, "SEGMENT_BYTES", segment_bytes)
    monkeypatch.setattr(cow_map, "PAGE_SLOTS", slots)
    monkeypatch.setattr(cow_map, "hash", HASHES[hashes], raising=False)
    rng = random.Random(1)
    for _ in range(20):
        ours, control = CowMap(), CowMap()
        snapshots: list[tuple[FrozenMap, FrozenMap]] = []
        for revision in range(5):
            absent = [key for key in KEYS if control.get(key) is None]
            new_keys = rng.sample(absent, rng.randint(0, len(absent)))
            items = [(key, rng.choice(VALUES), rng.getrandbits(40)) for key in new_keys]
            assert ours.load(items) is None
            for item in items:
                control.swap(*item)
            control.commit()
            snapshots.append((ours.freeze(), control.freeze()))
            for key in rng.choices(KEYS, k=60):
                value = rng.choice((None, None, rng.choice(VALUES)))
                assert ours.swap(key, value, revision) == control.swap(key, value, revision)
            finish = rng.choice((CowMap.commit, CowMap.roll_back))
            finish(ours)
            finish(control)
            assert len(ours) == len(control)
            assert list(map(ours.get, KEYS)) == list(map(control.get, KEYS))
        for frozen, expected in snapshots:
            assert list(chain(*frozen.batches())) == list(chain(*expected.batches()))
        repeated = rng.choice(KEYS)
        new_keys = [*(key for key in KEYS if control.get(key) is None), repeated]
        rng.shuffle(new_keys)
        assert ours.load([(key, rng.choice(VALUES), 1) for key in new_keys]) == repeated


def tickets(count: int) -> CowMap:
    keys = CowMap()
    for number in range(count):
        keys.swap(f"ticket/{number}", b'"ord-%08d"' % number, number)
    keys.commit()
    return keys


def test_load_fills_segments_as_single_writes_do() -> None:
    ours, expected = CowMap(), tickets(5000).freeze()
    ours.load(list(chain(*expected.batches())))
    assert ours.freeze() == expected


@pytest.mark.parametrize("others", [[], [("small", b"1", 1)]], ids=["alone", "beside a small value"])
def test_load_keeps_large_values_out_of_the_segments(others: list[KeyItem]) -> None:
    """Otherwise, one step of a search would copy many megabytes while heartbeats wait."""
    ours = CowMap()
    ours.load([*others, ("large", b"1" * 100 * MAX_PACKED_BYTES, 1)])
    assert max(map(len, ours.freeze().segments)) <= cow_map.SEGMENT_BYTES


def test_write_copies_only_its_segment() -> None:
    ours = tickets(1000)
    before = ours.freeze().segments
    ours.swap("ticket/500", b"2", 2)
    ours.commit()
    assert sum(one is not other for one, other in zip(before, ours.freeze().segments, strict=True)) == 1


def test_thinned_out_segments_are_joined() -> None:
    ours = tickets(10_000)
    before = len(ours.freeze().segments)
    for number in range(10_000):
        if number % 20:
            ours.swap(f"ticket/{number}", None, 1)
    ours.commit()
    assert len(ours.freeze().segments) < before / 3


def test_deleted_keys_leave_no_empty_segments_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a queue would make a member's memory grow without bound."""
    monkeypatch.setattr(cow_map, "PAGE_SLOTS", 1)
    ours = tickets(200)
    for number in range(200):
        ours.swap(f"ticket/{number}", None, 1)
    ours.commit()
    assert len(ours.freeze().segments) <= 1


@pytest.mark.parametrize("limit", [1, 50, 200])
def test_listing_ends_at_its_limit(limit: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cow_map, "BATCH_SEGMENTS", 1)
    found = chain.from_iterable(tickets(100).freeze().batches("ticket/", limit))
    assert [key for key, _, _ in found] == [f"ticket/{number}" for number in range(100)][:limit]


def test_search_without_matches_pauses_regularly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Heartbeats are sent only between two batches."""
    monkeypatch.setattr(cow_map, "SEGMENT_BYTES", 1)
    monkeypatch.setattr(cow_map, "BATCH_SEGMENTS", 1)
    frozen = tickets(1000).freeze()
    batches = list(frozen.batches("locks/"))
    assert not any(batches)
    assert len(batches) >= len(frozen.segments) / 64


def test_prefix_decodes_only_the_matching_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    decoded: list[bytes] = []
    monkeypatch.setattr(FrozenMap, "decode", lambda self, records: decoded.append(records))
    list(tickets(2000).freeze().batches("ticket/123"))
    assert b"".join(decoded).count(b"ticket/") == 11


@pytest.mark.parametrize("deleted", ["oldest", "random"])
def test_memory_stays_bounded_while_keys_come_and_go(deleted: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cow_map, "hash", lambda key: hash(key) & ~0x7FF0, raising=False)  # as full as in a large map
    monkeypatch.setattr(cow_map, "PAGE_SLOTS", 16)
    rng, numbers, alive = random.Random(1), list(range(10_000)), list[int]()
    tracemalloc.start()
    try:
        ours = CowMap()
        for number in numbers:
            ours.swap(f"ticket/{number}", b'"ord-%08d"' % number, number)
            alive.append(number)
            if len(alive) > 500:
                ours.swap(f"ticket/{alive.pop(rng.randrange(500) if deleted == 'random' else 0)}", None, number)
            ours.commit()
        held_bytes, _ = tracemalloc.get_traced_memory()
        count = len(ours)
        del ours
        held_bytes -= tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held_bytes / count < 70
