"""Decides which copies of a cluster's data are worth saving. A *copy* is a member's volume or one of its archives.

Rules:

 1. Copies are compared only within one cluster ID, because each cluster has its own log.
 2. A copy is dropped only on proof that a saved copy has all its writes. A *write* is a log entry that changed the
    document. The proof is the same document, or logs and checksums that agree up to the copy's last write. Whether a
    copy is valid, archived or from a removed member makes no difference.
 3. Raft's order (last term, then last index) cannot replace that proof: members that have run on old copies have the
    highest term, but not the newest writes. But the newest log in that order has every write that was acknowledged
    before the earliest copy was taken, so the copies that seem to contain it come first.
 4. Compaction removes the proof. A copy whose writes another one only seems to have is saved too, but comes last.

A volume does not show which entries are committed, so a write that was never acknowledged can keep a copy.
"""

from collections.abc import Callable, Iterable, Mapping, Set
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
    checksums: Mapping[int, int]
    """The document's checksum at each revision from that of the snapshot on."""
    digest: str
    """Hash of the document and its revision."""


class Verdict(NamedTuple):
    copy: Copy
    contained_in: Copy | None
    """The kept copy that has all writes of `copy`, or `None` if `copy` itself is kept."""


def compare_copies(copies: Iterable[Copy]) -> list[Verdict]:
    """Return a verdict for each copy. The copies of one cluster are adjacent, and in the order of rules 3 and 4."""
    ordered = sorted(copies, key=lambda each: (each.cluster, -each.last_term, -each.last_index))
    needed = _keep(ordered, [], _seems_to_contain)
    kept = _keep(ordered, needed, _contains)
    unproven = {each.name for each in kept[len(needed) :]}
    # The newest log may be dropped, and the next one in Raft's order may lack its writes (Raft paper, figure 8).
    newest = {each.cluster: each for each in reversed(ordered)}
    ordered.sort(
        key=lambda each: (each.cluster, each.name in unproven, not _seems_to_contain(each, newest[each.cluster]))
    )
    return [_judge(copy, kept) for copy in ordered]


def _keep(copies: list[Copy], earlier: list[Copy], contains: Callable[[Copy, Copy], bool]) -> list[Copy]:
    """Return `earlier`, followed by the copies that no copy in the result contains."""
    kept = list(earlier)
    # Only a copy with the same or a higher revision can contain another, so no kept copy is dropped later.
    for copy in sorted(copies, key=lambda each: -each.revision):
        if not any(contains(other, copy) for other in kept):
            kept.append(copy)
    return kept


def _judge(copy: Copy, kept: list[Copy]) -> Verdict:
    if any(each is copy for each in kept):
        return Verdict(copy, None)
    return Verdict(copy, next(each for each in kept if _contains(each, copy)))


def _contains(copy: Copy, other: Copy) -> bool:
    """Return whether it is proven that `copy` has all writes of `other` (rule 2).

    A later entry in both logs proves nothing, because two histories can repeat a term, and agree in an entry that is
    no write. Nor do equal entries suffice, because the documents may have differed before them.
    """
    if not _seems_to_contain(copy, other):
        return False
    if copy.digest == other.digest or other.revision == 0:
        return True
    shared = {index for index in other.entries if index <= other.revision and index in copy.entries}
    is_comparable = other.revision in shared and other.revision in copy.checksums
    return is_comparable and all(copy.entries[index] == other.entries[index] for index in shared)


def _seems_to_contain(copy: Copy, other: Copy) -> bool:
    """Return whether nothing suggests that `copy` lacks a write of `other`."""
    if copy.cluster != other.cluster:
        return False
    return copy.digest == other.digest or not (count_missing_writes(copy, other) or _forks_within_snapshot(copy, other))


def count_missing_writes(copy: Copy, other: Copy) -> int:
    """Return how many writes of `other` the first copy lacks at least. Both must belong to one cluster."""
    if copy.digest == other.digest:
        return 0
    missing = sum(_lacks(copy, other, index) for index in other.writes)
    lacks_last_write = other.revision >= copy.revision  # at one revision, the documents differ
    checksum = other.checksums[other.revision]
    has_differed = copy.checksums.get(other.revision, checksum) != checksum
    return max(missing, int(lacks_last_write or has_differed))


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
    """Return whether the logs have parted before the end of a snapshot that has the last write of `other`."""
    base = other.last_index - len(other.entries)
    entry = copy.entries.get(min(base, copy.last_index))
    has_parted = copy.base_term < other.base_term if entry is None else entry.term != other.base_term
    return 0 < other.revision <= base and has_parted
