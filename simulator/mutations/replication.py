"""Bugs in replication, in waiting for disk writes, and in the order in which entries are applied."""

from typing import Any

from raftq_k8s.node.driver import Driver
from raftq_k8s.raft import replication
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, Entry, EntryKind
from raftq_k8s.raft.output import Outgoing
from raftq_k8s.raft.progress import Leader, Progress
from raftq_k8s.raft.quorum import committed_index
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Index, Instant, MemberId, Term
from simulator.invariants import Invariant
from simulator.mutations.registry import mutation


def _commit_by_counting(state: RaftState, own: Index, only: Term | None) -> None:
    """Commit what a quorum holds, counting `own` for the leader; only entries of the term `only`, if it is given."""
    leader = state.role
    if not isinstance(leader, Leader):
        return
    held = {peer: progress.match_index for peer, progress in leader.progress.items()}
    index = committed_index({**held, state.me: own}, state.configuration)
    if index > state.commit and only in (None, state.log.term_at(index)):
        state.commit = index


# ---------------------------------------------------------------------------------------------------------- replication


@mutation(
    "rewrite-own-tail",
    Invariant.LEADER_APPEND_ONLY,
    "a leader replaces its uncommitted entries with new commands",
    replication.append_commands,
)
def _rewrite_own_tail(state: RaftState, leader: Leader, commands: Any) -> Index:
    first = Index(state.commit + 1 if state.commit > leader.first_index else state.log.last_index + 1)
    state.log.overwrite([Entry(Index(first + i), state.term, EntryKind.COMMAND, c) for i, c in enumerate(commands)])
    return first


_on_append_response = replication.on_append_response


@mutation(
    "drop-own-tail",
    Invariant.LEADER_APPEND_ONLY,
    "a leader replaces its last entry when a follower rejects an append",
    replication.on_append_response,
    seed=1,
)
def _drop_own_tail(state: RaftState, response: AppendResponse, now: Instant) -> None:
    leader = state.role
    if isinstance(leader, Leader) and not response.success and state.log.last_index > max(state.commit, 1):
        last = state.log.last_index
        state.log.overwrite([Entry(last, state.term, EntryKind.NOOP)])
    _on_append_response(state, response, now)


@mutation(
    "skip-the-match",
    Invariant.LOG_MATCHING,
    "a follower accepts appends without comparing the entry before them",
    Log.matches,
    faults=("partition", "crash", "bridge"),
    frequency=3.0,
    seed=7,
)
def _always_matches(self: Log, index: Index, term: Term) -> bool:
    return index <= self.last_index


@mutation(
    "count-old-terms",
    Invariant.LEADER_COMPLETENESS,
    "a leader commits entries of earlier terms by counting replicas",
    replication.advance_commit,
    seed=1,
)
def _commit_old_terms(state: RaftState, now: Instant) -> None:
    _commit_by_counting(state, state.log.stable, None)


_on_append_entries = replication.on_append_entries


@mutation(
    "commit-past-agreed",
    Invariant.STATE_MACHINE_SAFETY,
    "a follower commits entries that it has not compared with the leader's",
    replication.on_append_entries,
    seed=9,
)
def _commit_past_agreed(state: RaftState, append: AppendEntries, now: Instant) -> None:
    _on_append_entries(state, append, now)
    if append.term == state.term and not isinstance(state.role, Leader):
        state.commit = max(state.commit, min(append.commit, state.log.last_index))


@mutation(
    "never-probe",
    Invariant.LIVENESS,
    "a leader does not retry from an earlier index when a follower rejects an append",
    Progress.record_rejected,
    seed=53,
)
def _ignore_rejection(self: Progress, previous: Index, agreed_at_most: Index) -> bool:
    return True


# ------------------------------------------------------------------------------------------------------------- applying

_apply = Driver._apply


@mutation("apply-twice", Invariant.STATE_MACHINE_SAFETY, "the last entry of each batch is applied twice", Driver._apply)
def _apply_twice(self: Driver) -> None:
    if self._to_apply:
        self._to_apply = (*self._to_apply, self._to_apply[-1])
    _apply(self)


@mutation(
    "apply-with-gaps", Invariant.STATE_MACHINE_SAFETY, "the first entry of a batch is skipped", Driver._apply, seed=1
)
def _skip_one(self: Driver) -> None:
    if len(self._to_apply) > 1:
        self._to_apply = self._to_apply[1:]
    _apply(self)


# ---------------------------------------------------------------------------------------------------------------- disks


@mutation(
    "persist-after-sending",
    Invariant.DURABLE_BEFORE_REPLY,
    "a member sends messages before the disk write that they depend on is synced",
    RaftState.send,
    seed=1,
)
def _send_at_once(self: RaftState, outgoing: Outgoing) -> None:
    self._release(outgoing)


@mutation(
    "acknowledge-unsynced",
    Invariant.DURABLE_BEFORE_REPLY,
    "a follower acknowledges entries before they are synced",
    replication._acknowledge,
    seed=1,
)
def _acknowledge_at_once(state: RaftState, append: AppendEntries, agreed: Index) -> None:
    state.send(replication._success(state, append, agreed))


_follow = RaftState.become_follower


@mutation(
    "term-not-kept",
    Invariant.DURABLE_BEFORE_REPLY,
    "a member adopts a higher term without writing it to disk",
    RaftState.become_follower,
    seed=1,
)
def _adopt_without_writing(self: RaftState, term: Term, leader: MemberId | None, now: Instant) -> None:
    changed = self.outbox.hard_state_changed
    _follow(self, term, leader, now)
    self.outbox.hard_state_changed = changed


@mutation(
    "count-own-unsynced",
    Invariant.DURABLE_BEFORE_REPLY,
    "a leader counts its own entries before they are synced",
    replication.advance_commit,
)
def _commit_unsynced(state: RaftState, now: Instant) -> None:
    _commit_by_counting(state, state.log.last_index, state.term)


@mutation(
    "late-receipt-counts",
    Invariant.DURABLE_BEFORE_REPLY,
    "a disk write of entries that were later truncated marks their replacements as synced",
    Log._invalidate_writes_after,
    seed=2,
)
def _forget_nothing_unsynced(self: Log, keep: Index) -> None:
    self._written = min(self._written, keep)


@mutation(
    "truncate-always",
    Invariant.DURABLE_BEFORE_REPLY,
    "a follower that receives entries it already has truncates the entries after them",
    Log.count_matching,
    seed=6,
)
def _always_conflicts(self: Log, entries: Any) -> int:
    return 0
