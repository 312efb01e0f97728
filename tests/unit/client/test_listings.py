"""Decoding a listing in pieces gives the same keys as decoding it at once."""

import json
import random

import pytest

from raftq_k8s.client import InvalidResponse, listings
from raftq_k8s.client.models import decode

LISTING_AS_VALUE = {"a": {"revision": 1, "value": 2}, "b": {"revision": 3, "value": 4}}
MISLEADING = ['},"x":{"revision":', "a},", "\\", '"', "é", ""]


def decoded(body):
    found = decode(body, listings.ListingResponse)
    items = (item for piece in found.pieces() for item in piece.items())
    return [(key, {"revision": at.revision, "value": json.loads(bytes(at.value))}) for key, at in items]


@pytest.mark.parametrize("piece_bytes", [1, 40, 300])
def test_no_key_or_value_is_cut(monkeypatch, piece_bytes):
    monkeypatch.setattr(listings, "_PIECE_BYTES", piece_bytes)
    rng = random.Random(piece_bytes)
    values = [*MISLEADING, 1, {}, LISTING_AS_VALUE, [LISTING_AS_VALUE] * 9]
    for count in range(40):
        keys = {f"{n}{rng.choice(MISLEADING)}": {"revision": n, "value": rng.choice(values)} for n in range(count)}
        assert decoded(json.dumps({"revision": 9, "keys": keys}, separators=(",", ":")).encode()) == list(keys.items())


def test_large_listing_is_never_decoded_at_once():
    keys = {f"a/{number}": {"revision": number, "value": {"a": {}, "b": 1}} for number in range(30_000)}
    body = json.dumps({"revision": 9, "keys": keys}, separators=(",", ":")).encode()
    found = decode(body, listings.ListingResponse)
    assert [key for piece in found.pieces() for key in piece] == list(keys)
    assert max(map(len, found.pieces())) < len(keys) / 5


@pytest.mark.parametrize("keys", [b"null", b"[1]", b'{"a":1}', b'{"a":{"revision":1}}'])
def test_response_that_is_no_listing_is_refused(keys):
    with pytest.raises(InvalidResponse):
        decoded(b'{"revision":1,"keys":%b}' % keys)
