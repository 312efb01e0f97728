"""The table of keys that `raftq data get --prefix` prints.

As Python objects, the rows would take many times the document's size, and sorting them would cost the agent seconds. So
each piece of the listing is sorted and compressed here, and the pieces are merged while they are printed.
"""

import gzip
import heapq
import io
import json
from collections.abc import Iterator
from itertools import chain

import msgspec

from raftq_k8s.client.listings import ListingResponse

_encode_rows = msgspec.json.Encoder().encode_lines
_decode_row = msgspec.json.Decoder(tuple[str, int, msgspec.Raw]).decode


def key_table(listing: ListingResponse, *, sorts: bool) -> Iterator[bytes]:
    """Return the table's lines, by name if `sorts` is true, and otherwise in the listing's order."""
    width = 0
    pieces = []
    for piece in listing.pieces():
        width = max([width, *map(len, map(printable, piece))])
        rows = [(key, at.revision, msgspec.Raw(one_line(bytes(at.value)))) for key, at in piece.items()]
        pieces.append(gzip.compress(_encode_rows(sorted(rows) if sorts else rows), compresslevel=1))
    readers = [map(_decode_row, gzip.GzipFile(fileobj=io.BytesIO(piece))) for piece in pieces]
    return (
        f"{printable(key):<{width}}  {revision:>9}  ".encode() + bytes(value) + b"\n"
        for key, revision, value in (heapq.merge(*readers) if sorts else chain(*readers))
    )


def printable(key: str) -> str:
    """Return the key for display in a terminal. If it has unprintable characters, return it as a JSON string."""
    return key if key.isprintable() else json.dumps(key)


def one_line(text: bytes) -> bytes:
    return msgspec.json.format(text, indent=-1) if b"\n" in text else text
