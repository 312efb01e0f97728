"""Copy-on-write map of the document's keys, in insertion order.

Copying one dict with 500,000 keys stalls the process, and so does growing it. So the keys are stored in segments, each
a small dict. A snapshot shares the segments; from then on a segment is copied before it is changed. A changed key keeps
its position, and a key that was deleted and set again goes to the end, as in a plain dict.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

VersionedValue: TypeAlias = tuple[bytes, int]
"""An encoded value and the revision of its last change."""

SEGMENT_KEYS: Final = 512
"""Maximum number of keys in one segment. A `CowMap` stores its data in many small dicts, called segments."""

INDEX_BUCKETS: Final = 256
"""Number of dicts into which a `CowMap` splits its key index.

The index maps each key to its segment. Splitting it keeps each dict small enough to grow quickly.
"""


class CowMap:
    __slots__ = ("_last", "_length", "_segment_of", "_segments", "_shared", "minimum_revision")

    def __init__(self, items: Iterable[tuple[str, VersionedValue]] = ()) -> None:
        self._segment_of: tuple[dict[str, int], ...] = tuple({} for _ in range(INDEX_BUCKETS))
        """Index that maps each key to the number of the dict in `_segments` that holds it.

        It is split into buckets by the hash of the key.
        """
        self._length = 0
        self.minimum_revision = 0
        """Lower bound for the revisions of all keys. A key with a lower stored revision is reported with this one.

        Raising it updates all keys in constant time.
        """
        self._segments: dict[int, dict[str, VersionedValue]] = {}
        """The small dicts (segments) that hold the keys, by ascending segment number. Empty ones are removed."""
        self._shared: set[int] = set()
        """Identifies the dicts in `_segments` that are shared with a snapshot. Each is copied before it is modified."""
        self._last = 0
        for key, value in items:
            self.put(key, value)

    def __len__(self) -> int:
        return self._length

    def get(self, key: str) -> VersionedValue | None:
        number = self._segment_of[hash(key) % INDEX_BUCKETS].get(key)
        if number is None:
            return None
        found = self._segments[number][key]
        return found if found[1] >= self.minimum_revision else (found[0], self.minimum_revision)

    def put(self, key: str, value: VersionedValue) -> None:
        bucket = self._segment_of[hash(key) % INDEX_BUCKETS]
        number = bucket.get(key)
        if number is None:
            number = bucket[key] = self._segment_with_space()
            self._length += 1
        self._writable_segment(number)[key] = value

    def pop(self, key: str) -> VersionedValue | None:
        number = self._segment_of[hash(key) % INDEX_BUCKETS].pop(key, None)
        if number is None:
            return None
        self._length -= 1
        segment = self._writable_segment(number)
        value = segment.pop(key)
        if not segment:
            del self._segments[number]
        return value

    def items(self) -> Iterator[tuple[str, VersionedValue]]:
        minimum = self.minimum_revision
        for segment in self._segments.values():
            for key, (value, revision) in segment.items():
                yield key, (value, max(revision, minimum))

    def take_dicts(self) -> list[dict[str, Any]]:
        """Return the map's internal dicts, and leave the map unusable.

        The caller frees the dicts gradually, because freeing hundreds of thousands of keys in one step would stall the
        process.
        """
        dicts: list[dict[str, Any]] = [*self._segments.values(), *self._segment_of]
        self._segments = {}
        self._segment_of = ()
        self._length = 0
        return dicts

    def freeze(self) -> tuple[dict[str, VersionedValue], ...]:
        """Return a snapshot of the map as a tuple of dicts. Later writes to the map do not change these dicts.

        The keys are in insertion order.

        The caller must treat any revision below `minimum_revision` in them as `minimum_revision`.
        """
        self._shared.update(self._segments)
        return tuple(self._segments.values())

    def _segment_with_space(self) -> int:
        last = self._segments.get(self._last)
        if last is None or len(last) >= SEGMENT_KEYS:
            self._last += 1
            self._segments[self._last] = {}
        return self._last

    def _writable_segment(self, number: int) -> dict[str, VersionedValue]:
        segment = self._segments[number]
        if number in self._shared:
            self._shared.discard(number)
            segment = self._segments[number] = segment.copy()
        return segment
