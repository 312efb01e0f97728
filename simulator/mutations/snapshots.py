"""Bugs in snapshots: what they contain, and how they replace a log."""

from collections.abc import Iterator
from copy import replace
from typing import Any

from raftq_k8s.raft import lease, snapshots
from raftq_k8s.raft.membership import Membership
from raftq_k8s.raft.messages import SnapshotChunk, SnapshotResponse
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Index, Instant
from raftq_k8s.state.machine import SnapshotRestore, StateMachine, StateSnapshot
from simulator.invariants import Invariant
from simulator.mutations.fault_plans import duplicated_snapshots
from simulator.mutations.registry import mutation


@mutation(
    "snapshot-rewinds",
    Invariant.STATE_MACHINE_SAFETY,
    "a snapshot is installed although later entries are committed",
    snapshots.on_snapshot_chunk,
    faults=("crash", "pause", "break"),
    frequency=2.0,
    adjust_plan=duplicated_snapshots,
    seed=1,
)
def _accept_any_snapshot(state: RaftState, chunk: SnapshotChunk, now: Instant) -> None:
    if chunk.term < state.term or isinstance(state.role, Leader):
        return
    state.become_follower(chunk.term, chunk.source, now)
    state.record_cancelled_transfer(chunk.term, chunk.cancelled_transfer)
    lease.on_leader_contact(state, chunk.source, now)
    receiving = snapshots._incoming_snapshot(state, chunk) if state.received_chunk is None else None
    if receiving is None:
        return
    if chunk.offset != receiving.size:
        snapshots._answer(state, chunk, receiving.size, installed=False)
        return
    receiving.add(chunk.data)
    snapshots._accept_chunk(state, chunk, receiving)


@mutation(
    "snapshot-acknowledged-early",
    Invariant.DURABLE_BEFORE_REPLY,
    "a snapshot is acknowledged before it is finalized and synced",
    snapshots._answer,
    faults=("crash", "partition", "slow-network", "lossy"),
    frequency=2.0,
    seed=1,
)
def _acknowledge_at_once(state: RaftState, chunk: SnapshotChunk, size: int, *, installed: bool) -> None:
    state.send(
        SnapshotResponse(
            state.me,
            chunk.source,
            state.term,
            chunk.round,
            chunk.metadata.index,
            size,
            installed,
            state.config.vote_refusal_period,
        )
    )


_open_sessions = StateSnapshot._sessions_frames


@mutation(
    "replies-not-in-snapshot",
    Invariant.EXACTLY_ONCE,
    "a snapshot lacks the replies of client sessions",
    StateSnapshot._sessions_frames,
    faults=("crash", "partition", "break"),
    frequency=2.0,
    seed=2,
)
def _without_replies(self: StateSnapshot) -> Iterator[Any]:
    for frame in _open_sessions(self):
        sessions = [replace(session, replies=()) for session in frame.sessions]
        yield replace(frame, sessions=sessions)


_install = StateMachine.install


@mutation(
    "sessions-not-restored",
    Invariant.STATE_MACHINE_SAFETY,
    "a restored state keeps the client sessions that it had before",
    StateMachine.install,
    faults=("crash", "partition"),
    seed=2,
)
def _keep_sessions(self: StateMachine, restoring: SnapshotRestore) -> None:
    sessions = self.sessions
    _install(self, restoring)
    self.sessions = sessions


@mutation(
    "snapshot-of-later-members",
    Invariant.LOG_MATCHING,
    "a snapshot holds the latest configuration instead of the one at its index",
    RaftState.membership_at,
    faults=("join", "leave", "replace-voters", "slow-disk"),
    frequency=3.0,
    seed=54,
)
def _latest_configuration(self: RaftState, index: Index) -> Membership:
    return self.configuration.membership
