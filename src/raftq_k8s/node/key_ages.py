"""The rule by which keys expire: how a member tells that a key has not been written for a period, and never too early.

Keys have revisions, but no timestamps. Each member therefore notes *marks*: a revision of the document, and how long
ago the document had it. A key is at least as old as every mark that is not below the key's revision. No member trusts
another's clock, and losing a mark only makes keys live longer. Time counts only while the member follows a leader or
leads, so an outage does not use up the period in which clients retry.

A cluster whose volumes were restored from copies uses revisions a second time, and an old mark would then age a new
key. The marks are therefore tied to the last log entry that the member had applied. They count only while the log has
that entry, which implies the same history up to there (log matching, Raft paper §5.3). The member must also have
applied an entry of the current leader, because that leader could otherwise still replace the log.

A restored cluster can also use a term a second time, so the marks name the process that led that term too. Another
leader of the same term contradicts them. So does any other leader once the entry is compacted, because that leader's
snapshot may have replaced the document. One accident stays undetected: marks from a history that a restore has
discarded, beside the database of another history with the same index and term. A restore of whole volumes avoids it.
"""

from typing import Final, Literal, NamedTuple

import msgspec

from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NO_INDEX, NO_TERM, BootId, ClusterId, Index, Term

STEPS: Final = 20
"""Number of steps in a period. Noting a mark, thinning the marks out and searching each delay a deletion by a step."""
MAX_TICK_S: Final = 1.0
"""Longest time between two calls of `advance`. Of a longer gap, such as a freeze, at most twice this time counts."""

type Marks = tuple[tuple[int, float], ...]
"""Revisions and their ages in seconds, oldest first."""


class KeyAges(msgspec.Struct, frozen=True):
    """A member's marks, and the log entry to which they are tied. This is also the content of `key-ages.json`."""

    format: Literal[1] = 1
    cluster: ClusterId | None = None
    index: Index = NO_INDEX
    term: Term = NO_TERM
    leader: BootId | None = None
    marks: Marks = ()


class MemberView(NamedTuple):
    """What a member has at one moment."""

    status: NodeStatus
    raft: RaftState | None
    """The state of Raft, or `None` if the member belongs to no cluster yet."""
    revision: int
    """Revision of the document."""

    @property
    def leader(self) -> BootId | None:
        """The process of the leader that the member knows, if any."""
        if self.raft is None or self.status.leader is None:
            return None
        process = self.raft.identity if self.status.leader == self.status.member else self.raft.crash_evidence.heard
        return None if process is None else process.boot


def is_contradicted(ages: KeyAges, view: MemberView) -> bool:
    """Return whether there are marks, and the member's log does not show that they are from its history."""
    if not ages.marks:
        return False
    if view.raft is None or view.status.cluster != ages.cluster:
        return True
    has_other_leader = view.leader not in (None, ages.leader)
    if ages.index < view.raft.log.base:
        return has_other_leader
    return view.raft.log.term_at(ages.index) != ages.term or (has_other_leader and view.status.term == ages.term)


def advance(ages: KeyAges, view: MemberView, elapsed_s: float) -> KeyAges:
    """Return the ages after `elapsed_s` more seconds, with a mark for the document's present revision."""
    if is_contradicted(ages, view):
        return KeyAges()
    if not _follows_leader(ages, view):
        return ages
    marks = _aged(ages.marks, min(elapsed_s, 2 * MAX_TICK_S))
    if not marks or marks[-1][0] < view.revision:
        marks += ((view.revision, 0.0),)
    status = view.status
    return KeyAges(1, status.cluster, status.applied_index, status.term, view.leader, marks)


def expired_up_to(ages: KeyAges, view: MemberView, period_s: float) -> int:
    """Return the highest revision that is known to be `period_s` seconds old, or 0."""
    if is_contradicted(ages, view) or not _follows_leader(ages, view):
        return 0
    return max((revision for revision, age_s in ages.marks if age_s >= period_s), default=0)


def _follows_leader(ages: KeyAges, view: MemberView) -> bool:
    """Return whether the member has applied the entry of the marks, and an entry of the leader that it knows now."""
    applied = view.status.applied_index
    if view.raft is None or view.leader is None or applied < ages.index:
        return False
    return view.raft.log.term_at(applied) == view.status.term


def _aged(marks: Marks, elapsed_s: float) -> Marks:
    """Add to all ages, and drop each mark whose neighbours are within a step. Fewer than 1,000 remain after years."""
    kept: list[tuple[int, float]] = []
    for revision, former_s in marks:
        age_s = former_s + elapsed_s
        if len(kept) > 1 and kept[-2][1] - age_s <= age_s / STEPS:
            kept.pop()
        kept.append((revision, age_s))
    return tuple(kept)
