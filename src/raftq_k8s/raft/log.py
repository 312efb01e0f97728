"""The replicated log of one member: terms of all entries, the entries that are cached, and what is on stable storage.

**Compaction.** Once a snapshot covers them, old entries are deleted (paper §7): the log starts after its `base`, whose
term is still known. Everything up to the base is committed, so by leader completeness it matches every later leader.
Installing another member's snapshot replaces the whole log.

**Cache.** Only the tail is in memory: entries that are not applied or not yet stable, and some more for slow peers.
Older entries are loaded from storage. The terms of all entries are kept as runs (the index at which each term starts),
so a term is found by bisection. No operation takes time in proportion to the length of the log: eviction and compaction
proceed in bounded steps.

**Stable storage.** Writes complete later, in order. A truncation can overtake a write in progress: entries that were
written, truncated and written again have the same index and perhaps the same term (ABA), so neither tells whether
storage holds the current entry. So each write in progress remembers the last index for which it is still valid, and a
truncation lowers that. Installing a snapshot truncates down to what was committed.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.persistence import Compaction, Receipt, TermStart
from raftq_k8s.raft.types import NO_INDEX, NO_TERM, Index, Term

ENTRY_OVERHEAD_BYTES = 24
"""Maximum encoded size of an entry without its command."""

TRIM_STEP = 1024
"""Maximum number of entries whose size one call of `Log.trim` measures. The call can evict twice as many."""

COMPACTION_STEP = 1 << 14
"""Maximum number of entries deleted by one write, so that other writes do not wait long."""

TRIM_SHARE = 16
"""Evicted entries are deleted from the list in batches, because deleting moves all remaining entries. A batch is due
when it exceeds 1/`TRIM_SHARE` of the list, or has `TRIM_STEP` entries."""


def encoded_size(entries: Sequence[Entry]) -> int:
    """Return the maximum encoded size of the entries in bytes."""
    return ENTRY_OVERHEAD_BYTES * len(entries) + sum([len(entry.command) for entry in entries])


class Log:
    """The log of one member. `entries` is its tail, and `term_starts` gives the terms between the base and the tail."""

    __slots__ = (
        "_entries", "_evictable", "_evictable_bytes", "_evicted", "_starts", "_terms", "_writes_in_progress",
        "_written", "base", "first_cached", "last_index", "stable",
    )  # fmt: skip

    def __init__(
        self,
        entries: list[Entry],
        base: Index = NO_INDEX,
        base_term: Term = NO_TERM,
        term_starts: Sequence[TermStart] = (),
    ) -> None:
        self.base = base
        """Index after which the log starts."""
        self._starts = [base]
        """First index of each run of one term. The first run starts at the base."""
        self._terms = [base_term]
        for start in term_starts:
            self._record_term(start.index, start.term)
        self._entries = entries
        self.first_cached = entries[0].index if entries else Index(base + 1)
        """Index of the first entry in memory. That entry may already be compacted."""
        for entry in entries:
            self._record_term(entry.index, entry.term)
        self.last_index = Index(self.first_cached + len(entries) - 1)
        self.stable = self.last_index
        """Last index on stable storage."""
        self._written = self.last_index
        """Last index that was passed to storage."""
        self._writes_in_progress: deque[tuple[Receipt, Index]] = deque()
        self._evictable = Index(self.first_cached - 1)
        """Last index up to which entries are applied, stable and measured, so that they may be evicted."""
        self._evicted = self._evictable
        """Last index up to which entries are no longer needed in memory."""
        self._evictable_bytes = 0
        """Size of the entries after `_evicted` up to `_evictable`."""

    def _record_term(self, index: Index, term: Term) -> None:
        if term != self._terms[-1]:
            self._starts.append(index)
            self._terms.append(term)

    @property
    def base_term(self) -> Term:
        return self._terms[0]

    @property
    def last_term(self) -> Term:
        return self._terms[-1]

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the entry at `index`, or `None` if `index` is before the base or after the last entry."""
        if not self.base <= index <= self.last_index:
            return None
        if index >= self._starts[-1]:
            return self._terms[-1]
        return self._terms[bisect_right(self._starts, index) - 1]

    def matches(self, index: Index, term: Term) -> bool:
        """Return whether this log equals the leader's up to `index`, where the leader's entry has `term` (log matching
        property, paper §5.3)."""
        return index < self.base or self.term_at(index) == term

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return whether a log with this last entry is at least as up-to-date as this log (paper §5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def last_possible_match(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the index and term of the last entry at or before `index` whose term is at most `term`.

        Later entries cannot match. Terms never decrease along a log, so whole terms are skipped. The result is never
        below the base, because earlier terms are unknown.
        """
        runs = bisect_right(self._terms, term)
        end = self.last_index if runs == len(self._terms) else self._starts[runs] - 1
        found = Index(max(self.base, min(index, end)))
        return found, self._terms[bisect_right(self._starts, found) - 1]

    def count_matching(self, entries: Sequence[Entry]) -> int:
        """Return the number of leading `entries` that this log already holds."""
        if not entries or entries[0].index > self.last_index:
            return 0
        if self.matches(entries[-1].index, entries[-1].term):
            return len(entries)
        return next(count for count, entry in enumerate(entries) if not self.matches(entry.index, entry.term))

    def entries_from(self, first: Index, max_bytes: int) -> tuple[Entry, ...]:
        """Return the cached entries from `first` on that fit into `max_bytes`, but at least one if there is one."""
        entries, size = self._entries, 0
        begin = end = first - self.first_cached
        while end < len(entries):
            size += len(entries[end].command) + ENTRY_OVERHEAD_BYTES
            if size > max_bytes and end > begin:
                break
            end += 1
        return tuple(entries[begin:end])

    def entries_between(self, first: Index, last: Index) -> tuple[Entry, ...]:
        """Return the cached entries from `first` to `last`, both included."""
        return tuple(self._entries[first - self.first_cached : last + 1 - self.first_cached])

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that continue the log."""
        self._entries.extend(entries)
        self.last_index = Index(self.last_index + len(entries))
        if entries and entries[-1].term != self._terms[-1]:
            for entry in entries:
                self._record_term(entry.index, entry.term)

    def overwrite(self, entries: Sequence[Entry]) -> None:
        """Truncate the log before the first of `entries`, and append them."""
        keep = Index(entries[0].index - 1)
        if keep < self.last_index:
            self._invalidate_writes_after(keep)
            runs = bisect_right(self._starts, keep)
            del self._starts[runs:], self._terms[runs:]
            del self._entries[max(0, keep + 1 - self.first_cached) :]
            self.last_index = keep
            if keep + 1 < self.first_cached:
                self._reset_cache(keep)
        self.append(entries)

    def _invalidate_writes_after(self, keep: Index) -> None:
        """Stop counting the entries after `keep` as written, both for completed writes and for writes in progress."""
        self.stable = min(self.stable, keep)
        self._written = min(self._written, keep)
        self._writes_in_progress = deque((receipt, min(last, keep)) for receipt, last in self._writes_in_progress)

    def _reset_cache(self, index: Index) -> None:
        """Reset the bookkeeping of an empty cache, so that it continues after `index`."""
        self._evictable = self._evicted = index
        self._evictable_bytes = 0
        self.first_cached = Index(index + 1)

    def next_compaction(self, compactable: Index) -> Compaction | None:
        """Return the next step of compacting the log up to `compactable`, or `None` if there is nothing to delete."""
        index = min(compactable, Index(self.base + COMPACTION_STEP))
        term = self.term_at(index)
        if index <= self.base or term is None:
            return None
        return Compaction(index, term, keep_rest=True)

    def compact(self, index: Index) -> None:
        """Move the base to `index`, after storage has deleted the entries up to there."""
        if index <= self.base:
            return
        runs = bisect_right(self._starts, index) - 1
        del self._starts[:runs], self._terms[:runs]
        self._starts[0] = self.base = index

    def reset_to_snapshot(self, index: Index, term: Term, committed: Index) -> None:
        """Replace the whole log by a snapshot whose last entry (`index`, `term`) is not in this log.

        The old log in storage stays valid up to `committed`. The new base becomes stable with the next write.
        """
        self._invalidate_writes_after(committed)
        self.base = self.last_index = self._written = index
        self._starts, self._terms, self._entries = [index], [term], []
        self._reset_cache(index)

    def trim(self, applied: Index, max_bytes: int) -> None:
        """Evict the oldest applied and stable entries beyond `max_bytes` from memory, in bounded steps."""
        measured = min(applied, self.stable, self._evictable + TRIM_STEP)
        if measured > self._evictable:
            first = self.first_cached
            self._evictable_bytes += encoded_size(self._entries[self._evictable + 1 - first : measured + 1 - first])
            self._evictable = Index(measured)
        elif self._evictable_bytes <= max_bytes:
            return
        last = min(self._evictable, self._evicted + 2 * TRIM_STEP)
        while self._evictable_bytes > max_bytes and self._evicted < last:
            self._evicted = Index(self._evicted + 1)
            entry = self._entries[self._evicted - self.first_cached]
            self._evictable_bytes -= len(entry.command) + ENTRY_OVERHEAD_BYTES
        count = self._evicted + 1 - self.first_cached
        if count >= TRIM_STEP or count * TRIM_SHARE > len(self._entries):
            del self._entries[:count]
            self.first_cached = Index(self._evicted + 1)

    @property
    def unsynced_count(self) -> int:
        """Number of entries that are not on stable storage."""
        return self.last_index - self.stable

    @property
    def has_unwritten(self) -> bool:
        return self._written < self.last_index

    def take_unwritten(self, receipt: Receipt) -> tuple[Entry, ...]:
        """Return the entries that were not yet passed to storage, and assign them to the write of `receipt`."""
        entries = tuple(self._entries[self._written + 1 - self.first_cached :])
        self._written = self.last_index
        self._writes_in_progress.append((receipt, self._written))
        return entries

    def persisted(self, receipt: Receipt) -> None:
        """Record that the write of `receipt` and all earlier writes are on stable storage."""
        while self._writes_in_progress and self._writes_in_progress[0][0] <= receipt:
            self.stable = max(self.stable, self._writes_in_progress.popleft()[1])
