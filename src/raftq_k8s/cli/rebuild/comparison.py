"""Decides which copies of a cluster's data are worth saving. A *copy* is a member's volume or one of its archives.

Rules:

 1. Copies are compared only within one cluster ID, because each cluster has its own log.
 2. A copy is dropped if another copy has all its writes. A *write* is a log entry that changed the document. Raft's
    order (last term, then last index) cannot decide this: members that have run on old copies have the highest term,
    but not the newest writes. Whether a copy is valid, archived or from a removed member makes no difference.
 3. Among copies that have the same writes, Raft's order decides. The newest log in that order has every write that was
    acknowledged before the earliest copy was taken, so the copies that contain it come first.
 4. A write that a snapshot covers counts as present, unless the terms show otherwise. The verdict says when a copy was
    dropped on this assumption alone.

A volume does not show which entries are committed, so a write that was never acknowledged can keep a copy.
"""

from collections.abc import Iterable, Mapping, Set
from typing import NamedTuple

import msgspec

from raftq_k8s.raft.types import ClusterId, Index, Term


class EntryMark(NamedTuple):
    """Identifies a log entry. Its term is not enough, because members that run on old copies can repeat a term."""

    term: Term
    checksum: int


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    cluster: ClusterId
    last_term: Term
    last_index: Index
    base_term: Term
    """Term of the last entry that compaction has removed."""
    entries: Mapping[int, EntryMark]
    """The entries that are still in the log, by index."""
    writes: Set[int]
    """Indexes of the writes. Of those that a snapshot covers, only the latest write of each key is known."""
    revision: int
    """Index of the last write, or 0 if there is none."""
    digest: str
    """Hash of the document and its revision."""


class Verdict(NamedTuple):
    copy: Copy
    contained_in: Copy | None
    """The kept copy that has all writes of `copy`, or `None` if `copy` itself is kept."""
    is_compared: bool = True
    """False if `contained_in` has no log entry left that could confirm the verdict (rule 4)."""


def compare_copies(copies: Iterable[Copy]) -> list[Verdict]:
    """Return a verdict for each copy. The copies of one cluster are adjacent, and in the order of rule 3."""
    ordered = sorted(copies, key=lambda each: (each.cluster, -each.last_term, -each.last_index))
    kept: list[Copy] = []
    # Only a copy with the same or a higher revision can contain another, so no kept copy is dropped later.
    for copy in sorted(ordered, key=lambda each: -each.revision):
        if not any(_contains(other, copy) for other in kept):
            kept.append(copy)
    # The newest log may be dropped, and the next one in Raft's order may lack its writes (Raft paper, figure 8).
    newest = {each.cluster: each for each in reversed(ordered)}
    ordered.sort(key=lambda each: (each.cluster, not _contains(each, newest[each.cluster])))
    return [_judge(copy, kept) for copy in ordered]


def _judge(copy: Copy, kept: list[Copy]) -> Verdict:
    if any(each is copy for each in kept):
        return Verdict(copy, None)
    verdicts = [Verdict(copy, each, _confirms(each, copy)) for each in kept if _contains(each, copy)]
    return max(verdicts, key=lambda each: each.is_compared)


def _contains(copy: Copy, other: Copy) -> bool:
    return copy.cluster == other.cluster and count_missing_writes(copy, other) == 0


def count_missing_writes(copy: Copy, other: Copy) -> int:
    """Return how many writes of `other` the first copy is known to lack. Both must belong to one cluster."""
    if copy.digest == other.digest:
        return 0
    missing = sum(_lacks(copy, other, index) for index in other.writes)
    lacks_last_write = other.revision >= copy.revision  # at one revision, the documents differ
    return max(missing, int(lacks_last_write or _forks_within_snapshot(copy, other)))


def _lacks(copy: Copy, other: Copy, index: int) -> bool:
    """Return whether `copy` lacks the write that `other` has at `index`.

    Terms never decrease within a log, so a compacted entry has at most the log's `base_term`.
    """
    if index > copy.revision:
        return True
    entry = copy.entries.get(index)
    write = other.entries.get(index)
    if entry is None:
        return write is not None and write.term > copy.base_term
    return entry.term > other.base_term if write is None else entry != write


def _forks_within_snapshot(copy: Copy, other: Copy) -> bool:
    """Return whether the logs have parted before the end of a snapshot that has the last write of `other`.

    Nothing then shows that the write precedes the fork, so it counts as missing.
    """
    base = other.last_index - len(other.entries)
    entry = copy.entries.get(min(base, copy.last_index))
    has_parted = copy.base_term < other.base_term if entry is None else entry.term != other.base_term
    return 0 < other.revision <= base and has_parted


def _confirms(copy: Copy, other: Copy) -> bool:
    """Return whether `copy` has the document of `other`, or one of its entries from the last write on."""
    if copy.digest == other.digest or other.revision == 0:
        return True
    return any(index >= other.revision and copy.entries.get(index) == mark for index, mark in other.entries.items())
