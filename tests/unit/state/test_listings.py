"""Listings of a snapshot have the keys, and the order, that sorting a plain `dict` by UTF-8 gives."""

import random
from itertools import chain

import pytest

from raftq_k8s.state import cow_map, listings
from raftq_k8s.state.cow_map import MAX_PACKED_BYTES, CowMap, FrozenMap
from raftq_k8s.state.listings import Listing
from tests.support.random_calls import listed, random_name


def random_document(rng, writes):
    keys = CowMap()
    model = {}
    for revision in range(1, writes + 1):
        name = random_name(rng)
        if rng.random() < 0.2:
            keys.swap(name, None, revision)
            model.pop(name, None)
        else:
            value = b"%d" % revision + b"0" * rng.choice([0, 0, 0, 100, MAX_PACKED_BYTES])
            keys.swap(name, value, revision)
            model[name] = value, revision
        keys.commit()
    return keys.freeze(), model


def numbered(count):
    keys = CowMap()
    keys.load([(f"a/{number:06}", b"1", 1) for number in range(count)])
    return keys.freeze()


@pytest.mark.parametrize("seed", range(12))
def test_random_listings_match_a_sorted_dict(monkeypatch, seed):
    monkeypatch.setattr(listings, "_MAX_PAGE_KEYS", 50)
    monkeypatch.setattr(cow_map, "_RUN_SEGMENTS", 7)
    rng = random.Random(seed)
    keys, model = random_document(rng, [0, 30, 3000][seed % 3])
    for _ in range(100):
        prefix = random_name(rng)[: rng.randrange(3)]
        order = rng.choice([None, "name", "name", "-name", "-name"])
        after = order and rng.choice([None, "", prefix, random_name(rng), prefix + random_name(rng)])
        fields = prefix, rng.choice([None, 0, 1, 2, 50, 51, 10**19]), order, after
        expected = listed(model, *fields)
        listing = Listing(*fields).without_empty_cursor()
        found = chain.from_iterable(listing.search(keys))
        assert [(key, (value, revision)) for key, value, revision in found] == expected, fields
        assert listing.select(model) == [key for key, _ in expected], fields


@pytest.mark.parametrize(("order", "first"), [(None, "a/000000"), ("name", "a/000000"), ("-name", "a/000002")])
def test_empty_after_gives_the_first_page(order, first):
    listing = Listing("a/", 1, order, "").without_empty_cursor()
    assert [key for key, _, _ in chain.from_iterable(listing.search(numbered(3)))] == [first]


@pytest.mark.parametrize("limit", [50, None])
def test_search_pauses_after_each_part_of_a_large_document(limit):
    class CountedSegments(tuple):
        read = 0

        def __getitem__(self, part):
            found = super().__getitem__(part)
            self.read += len(found) if isinstance(part, slice) else 1
            return found

    segments = CountedSegments(numbered(40_000).segments)
    assert len(segments) > 1000
    for _ in Listing("a/", limit, "-name").search(FrozenMap(segments, {}, 0)):
        assert segments.read <= 512
        segments.read = 0


@pytest.mark.parametrize(
    ("fields", "error", "cause"),
    [
        ({"after": "a"}, ValueError, "add the order"),
        ({"order": "Name"}, ValueError, "name or -name"),
        ({"order": ""}, ValueError, "name or -name"),
        ({"order": "name", "after": 7}, TypeError, "after must be a string"),
        ({"order": "name", "after": "\ud800"}, ValueError, "Unicode"),
        ({"prefix": "\ud800"}, ValueError, "Unicode"),
        ({"limit": -1}, ValueError, "limit"),
        ({"limit": "5"}, ValueError, "limit"),
    ],
)
def test_invalid_listing_names_the_cause(fields, error, cause):
    with pytest.raises(error, match=cause):
        Listing(**fields)
