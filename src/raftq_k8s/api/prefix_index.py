"""Finds the watches whose prefix matches a key, without looking at the others."""

from bisect import bisect_right, insort
from collections.abc import Collection, Iterable
from typing import Generic, TypeVar

T = TypeVar("T")


class PrefixIndex(Generic[T]):
    def __init__(self) -> None:
        self._watches: dict[str, list[T]] = {}
        self._sorted: list[str] = []

    def add(self, prefix: str, watch: T) -> None:
        if prefix not in self._watches:
            insort(self._sorted, prefix)
        self._watches.setdefault(prefix, []).append(watch)

    def remove(self, prefix: str, watch: T) -> None:
        self._watches[prefix].remove(watch)
        if not self._watches[prefix]:
            del self._watches[prefix]
            self._sorted.remove(prefix)

    def prefixes_of(self, key: str | None) -> Collection[str]:
        """Return the watched prefixes that match `key`. All match `None`, which stands for the whole document."""
        if key is None:
            return self._watches.keys()
        found = []
        end = len(self._sorted)
        while end := bisect_right(self._sorted, key, hi=end):
            end -= 1
            prefix = self._sorted[end]
            if key.startswith(prefix):
                found.append(prefix)
            else:  # a match that sorts before `prefix` ends before the first difference between the two
                key = key[: next(at for at, character in enumerate(prefix) if character != key[at])]
        return found

    def watching(self, keys: Iterable[str | None]) -> list[T]:
        """Return the watches whose prefix matches any of `keys`."""
        prefixes = {prefix for key in keys for prefix in self.prefixes_of(key)}
        return [watch for prefix in prefixes for watch in self._watches[prefix]]
