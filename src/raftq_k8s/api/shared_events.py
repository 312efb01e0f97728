"""Keeps one copy of the large events that wait to be sent, however many clients wait for them.

Equal events are shared whole. Watches of nested prefixes get events that differ but overlap, so one write can become
hundreds of large events. Once `MAX_WHOLE_BYTES` wait, such events are cut into pieces, and equal pieces are shared.
Whether a piece ends after a change depends only on that change (content-defined chunking). Two events therefore have
the same pieces except around the changes that only one of them has.
"""

from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import ClassVar
from weakref import WeakValueDictionary, ref

MAX_WHOLE_BYTES = 32 << 20
PIECE_BYTES = 16 << 10
"""Average size of a piece. Smaller pieces are shared more often, but each takes about 120 bytes for each client."""


class _Shared(bytearray):
    """Unlike `bytes`, this class allows weak references."""

    total_bytes: ClassVar[int] = 0

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        _Shared.total_bytes += len(self)
        self._last_view: Callable[[], memoryview | None] = lambda: None

    def __del__(self) -> None:
        type(self).total_bytes -= len(self)

    def view(self) -> memoryview:
        """Return a read-only view. Clients share that too, because a view takes about 300 bytes."""
        if (view := self._last_view()) is None:
            view = memoryview(self).toreadonly()
            self._last_view = ref(view)
        return view


_waiting = WeakValueDictionary[int, _Shared]()
"""The events and pieces that wait to be sent, by the hash of their bytes. Each leaves with its last view."""


def has_room() -> bool:
    """Return whether so little is waiting that another event can be shared whole, which is faster."""
    return _Shared.total_bytes < MAX_WHOLE_BYTES


def share(data: bytes) -> memoryview:
    """Return a view of the same bytes, in memory that is shared with each client that still waits for them."""
    shared = _waiting.get(hash(data))
    if shared is None or shared != data:  # type: ignore[comparison-overlap]  # they compare by content
        shared = _waiting[hash(data)] = _Shared(data)
    return shared.view()


def share_in_pieces(event: bytes, start: int, items: Iterable[bytes]) -> list[memoryview]:
    """Return shared views that add up to `event`. It contains `items`, separated by commas, from the offset `start`."""
    cuts = {0, len(event)}
    for item in items:
        end = start + len(item) + len(b",")
        if len(item) >= PIECE_BYTES:
            cuts |= {start, end}
        elif hash(item) % PIECE_BYTES < len(item):
            cuts.add(end)
        start = end
    return [share(event[first:last]) for first, last in pairwise(sorted(cuts))]
