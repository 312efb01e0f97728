"""The request for a listing, and its response, which is decoded in pieces to save memory."""

import re
from collections.abc import Iterator

import msgspec

from raftq_k8s.client.errors import InvalidResponse
from raftq_k8s.client.http import DATA_PATH, HttpRequest
from raftq_k8s.client.models import decode
from raftq_k8s.state.listings import Listing

_PIECE_BYTES = 256 << 10
_BETWEEN_KEYS = re.compile(rb'\}(,)"(?:[^"\\]|\\.)*+":\{"revision":')
"""Finds the comma between two keys, and rarely one inside a value."""


class ListedValue(msgspec.Struct, gc=False):
    revision: int
    value: msgspec.Raw


class ListingResponse(msgspec.Struct):
    revision: int
    keys: msgspec.Raw

    def pieces(self) -> Iterator[dict[str, ListedValue]]:
        """Yield the keys in order, some thousands at a time. Raises `InvalidResponse`."""
        rest = memoryview(self.keys)[1:-1]
        piece_bytes = _PIECE_BYTES
        while rest:
            comma = _BETWEEN_KEYS.search(rest, piece_bytes)
            end = comma.start(1) if comma else len(rest)
            try:
                piece = decode(b"".join((b"{", rest[:end], b"}")), dict[str, ListedValue])
            except InvalidResponse:
                if comma is None:
                    raise
                piece_bytes *= 2  # the comma is inside a value, so the brackets do not match
            else:
                yield piece
                rest = rest[end + 1 :]
                piece_bytes = _PIECE_BYTES


def request_for(listing: Listing, consistency: str) -> HttpRequest:
    limit = None if listing.limit is None else f"{listing.limit:d}"
    query = msgspec.structs.asdict(listing) | {"limit": limit, "consistency": consistency}
    return HttpRequest("GET", DATA_PATH, {name: value for name, value in query.items() if value is not None})
