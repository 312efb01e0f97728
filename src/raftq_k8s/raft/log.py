"""The replicated log of one member: terms of all entries, the entries that are cached, and what is on stable storage.

**Compaction.** Once a snapshot covers them, old entries are deleted (paper §7): the log starts after its `base`, whose
term is still known. Everything up to the base is committed, so by leader completeness it matches every later leader.
Installing another member's snapshot replaces the whole log.

**Cache.** Only the most recent entries are in memory: those that are not yet applied or synced, and up to
`RaftConfig.cached_log_bytes` of earlier ones for slow peers. Older entries are loaded from storage. The index at which
each term starts is always in memory, so the term of any entry is found by binary search. No operation takes time in
proportion to the length of the log: eviction and compaction proceed in bounded steps.

**Stable storage.** Writes complete later, in order. The log can be truncated while a write is in progress. An entry
that is written, truncated and written again has the same index and perhaps the same term (the ABA problem). Index and
term therefore do not show whether storage holds the current entry. So each write in progress remembers the last index
for which it is still valid, and a truncation lowers that. Installing a snapshot truncates down to what was committed.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.persistence import Compaction, Receipt, TermStart
from raftq_k8s.raft.types import NO_INDEX, NO_TERM, Index, Term

ENTRY_OVERHEAD_BYTES = 24
"""Maximum number of bytes that an encoded entry needs in addition to its command."""

TRIM_STEP = 1024
"""Batch size, in entries, for evicting old log entries from memory.

One call of `Log.trim` marks at most this many applied entries as evictable, and evicts at most twice as many.
"""

COMPACTION_STEP = 1 << 14
"""Maximum number of entries that log compaction deletes in one write. The limit keeps other writes from waiting long.
"""

TRIM_SHARE = 16
"""Threshold for freeing memory in the log cache. Evicted entries are freed in a batch once they exceed 1/`TRIM_SHARE`
of the entries in memory.

They are also freed once their number reaches `TRIM_STEP`.
"""


def encoded_size(entries: Sequence[Entry]) -> int:
    """Return an upper bound on the size of the encoded entries, in bytes."""
    return ENTRY_OVERHEAD_BYTES * len(entries) + sum([len(entry.command) for entry in entries])


class Log:
    """The Raft log of one member. Only the most recent entries are kept in memory.

    `entries` are those recent entries. `base` and `base_term` identify the last entry that compaction deleted.
    `term_starts` gives the terms of the entries that are only in storage.
    """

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
        """Index of the last entry that compaction deleted, or 0. The snapshot may also cover later entries."""
        self._starts = [base]
        """Log index at which each term begins, in the same order as `_terms`.

        The first element is always `base`.
        """
        self._terms = [base_term]
        for start in term_starts:
            self._record_term(start.index, start.term)
        self._entries = entries
        self.first_cached = entries[0].index if entries else Index(base + 1)
        """Index of the first entry in memory.

        It can be at or below `base`, because compaction deletes entries only from storage.
        """
        for entry in entries:
            self._record_term(entry.index, entry.term)
        self.last_index = Index(self.first_cached + len(entries) - 1)
        self.stable = self.last_index
        """Index of the last entry that is on stable storage."""
        self._written = self.last_index
        """Index of the last entry that was passed to storage, whether or not it is synced yet."""
        self._writes_in_progress: deque[tuple[Receipt, Index]] = deque()
        self._evictable = Index(self.first_cached - 1)
        """Index of the last entry that may be evicted from memory. Entries up to it are applied and on stable
        storage."""
        self._evicted = self._evictable
        """Index of the last entry that was evicted from the in-memory cache.

        Evicted entries stay in `_entries` until they are deleted in a batch.
        """
        self._evictable_bytes = 0
        """Size in bytes of the cached entries that are ready to be evicted from memory."""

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
        """Return the term of the entry at `index`. Return `None` if `index` is below `base` or above `last_index`."""
        if not self.base <= index <= self.last_index:
            return None
        if index >= self._starts[-1]:
            return self._terms[-1]
        return self._terms[bisect_right(self._starts, index) - 1]

    def matches(self, index: Index, term: Term) -> bool:
        """Return whether this log matches the leader's log up to `index`. `term` is the term of the leader's entry at
        that index.

        By the log matching property, comparing that one entry is enough (Raft paper §5.3). Compacted entries always
        match.
        """
        return index < self.base or self.term_at(index) == term

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return whether a candidate's log is at least as up-to-date as this log (Raft paper §5.4.1).

        `last_index` and `last_term` identify the candidate's last entry.
        """
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def last_possible_match(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the index and term of the last entry that could match another member's log.

        The other log has `term` at `index`. Terms never decrease along a log, so the result is the last entry at or
        before `index` whose term is at most `term`. The result is never below `base`, because earlier terms are
        unknown.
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
        """Return cached entries, starting at index `first`, up to a total of `max_bytes`.

        The first entry is returned even if it is larger than `max_bytes`.
        """
        entries = self._entries
        size = 0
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
        """Append entries to the end of the log. The first one must have the index `last_index + 1`."""
        self._entries.extend(entries)
        self.last_index = Index(self.last_index + len(entries))
        if entries and entries[-1].term != self._terms[-1]:
            for entry in entries:
                self._record_term(entry.index, entry.term)

    def overwrite(self, entries: Sequence[Entry]) -> None:
        """Delete any existing entries from `entries[0].index` onwards, then append `entries`."""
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
        """Mark all entries above the index `keep` as no longer stored on disk. They are being replaced.

        A write of the old entries that completes later does not mark them as stored again.
        """
        self.stable = min(self.stable, keep)
        self._written = min(self._written, keep)
        self._writes_in_progress = deque((receipt, min(last, keep)) for receipt, last in self._writes_in_progress)

    def _reset_cache(self, index: Index) -> None:
        """Reset the counters of the emptied entry cache, so that the next cached entry is `index + 1`."""
        self._evictable = self._evicted = index
        self._evictable_bytes = 0
        self.first_cached = Index(index + 1)

    def next_compaction(self, compactable: Index) -> Compaction | None:
        """Return the next batch of old entries for storage to delete, or `None` if there is nothing to delete.

        A batch has at most `COMPACTION_STEP` entries, and never extends beyond the index `compactable`.
        """
        index = min(compactable, Index(self.base + COMPACTION_STEP))
        term = self.term_at(index)
        if index <= self.base or term is None:
            return None
        return Compaction(index, term, keep_rest=True)

    def compact(self, index: Index) -> None:
        """Record that storage has deleted the entries up to `index`. The log now starts at `index + 1`."""
        if index <= self.base:
            return
        runs = bisect_right(self._starts, index) - 1
        del self._starts[:runs], self._terms[:runs]
        self._starts[0] = self.base = index

    def reset_to_snapshot(self, index: Index, term: Term, committed: Index) -> None:
        """Replace the whole log with a snapshot. `index` and `term` identify the last entry that the snapshot covers.

        Until the next write is synced, only the old entries up to the index `committed` count as being on stable
        storage.
        """
        self._invalidate_writes_after(committed)
        self.base = self.last_index = self._written = index
        self._starts, self._terms, self._entries = [index], [term], []
        self._reset_cache(index)

    def trim(self, applied: Index, max_bytes: int) -> None:
        """Shrink the cache of applied entries towards `max_bytes` by evicting the oldest ones.

        Only entries on stable storage are evicted. One call evicts at most `2 * TRIM_STEP` entries.
        """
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
        """Return the entries that have not been passed to storage yet. They are recorded as part of the disk write with
        the id `receipt`.
        """
        entries = tuple(self._entries[self._written + 1 - self.first_cached :])
        self._written = self.last_index
        self._writes_in_progress.append((receipt, self._written))
        return entries

    def persisted(self, receipt: Receipt) -> None:
        """Record that the write identified by `receipt`, and all earlier writes, are on stable storage."""
        while self._writes_in_progress and self._writes_in_progress[0][0] <= receipt:
            self.stable = max(self.stable, self._writes_in_progress.popleft()[1])
