"""Snapshot transfer, for peers that need entries which are no longer in the log (paper §7, dissertation chapter 5).

The leader sends its volume's snapshot in chunks, and loads each one from storage when the peer has acknowledged the
previous one. So a snapshot of any size needs the memory of one chunk and hardly delays heartbeats. Meanwhile, rounds
continue with empty appends whose previous entry is the snapshot's last one. The responses renew the leader lease, and
the first successful one shows that the peer has everything the snapshot covers.

**Resuming.** Each response reports how many bytes the peer has on stable storage, and the leader continues from there.
So chunks may be lost, duplicated or late. A chunk that is not answered within the vote refusal period is sent again, if
the peer has acknowledged a later round. A new leader with the same snapshot continues the transfer, because members
that run the same version of raftq produce the same bytes at the same index. If the snapshot was replaced on the
leader's volume, the transfer restarts with the new one.

**Installing.** A snapshot covers only committed entries. A follower whose log already has the snapshot's last entry
only advances its commit index. Otherwise its log conflicts with the snapshot or is shorter, and is replaced as a whole.
The last chunk, the finalized snapshot and the new start of the log are written in one transaction. Only when that
transaction is synced does the state machine get the snapshot, and the leader the acknowledgement.

A snapshot with a wrong checksum is dropped, and the transfer restarts. A chunk is also a heartbeat: it starts a vote
refusal period and carries cancelled leadership transfers.
"""

from raftq_k8s.raft import lease
from raftq_k8s.raft.messages import SnapshotChunk, SnapshotResponse
from raftq_k8s.raft.output import LoadChunk
from raftq_k8s.raft.persistence import ReceivedChunk
from raftq_k8s.raft.progress import IncomingSnapshot, Leader, OutgoingSnapshot
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NEVER, Instant, MemberId


def start_sending(state: RaftState, leader: Leader, peer: MemberId) -> None:
    """Send this volume's snapshot to a peer that needs compacted entries."""
    assert state.snapshot is not None  # without a snapshot, no entry has been compacted
    _load_chunk(state, peer, leader.progress[peer].start_snapshot(state.snapshot))


def _load_chunk(state: RaftState, peer: MemberId, snapshot: OutgoingSnapshot) -> None:
    snapshot.load = LoadChunk(peer, snapshot.metadata.index, snapshot.offset, state.config.max_chunk_bytes)
    state.load_chunk(snapshot.load)


def send_chunk(state: RaftState, request: LoadChunk, data: bytes | None, now: Instant) -> None:
    """Send a chunk that storage has loaded. `data` is `None` if storage no longer has that snapshot."""
    leader = state.role
    if not isinstance(leader, Leader) or request.peer not in leader.progress:
        return
    snapshot = leader.progress[request.peer].snapshot
    if snapshot is None or snapshot.load != request:
        return
    snapshot.load = None
    snapshot.resend_at = now + state.config.vote_refusal_period
    if data is None:
        if state.snapshot != snapshot.metadata:
            start_sending(state, leader, request.peer)
        return
    snapshot.sent_in_round = leader.round
    if snapshot.advanced_at == NEVER:
        snapshot.advanced_at = now
    state.send(
        SnapshotChunk(
            state.me,
            request.peer,
            state.term,
            leader.round,
            snapshot.metadata,
            snapshot.offset,
            data,
            state.cancelled_transfer,
        )
    )


def resend_if_lost(state: RaftState, leader: Leader, peer: MemberId, now: Instant) -> None:
    snapshot = leader.progress[peer].snapshot
    if snapshot is None or snapshot.load is not None or now < snapshot.resend_at:
        return
    if leader.acknowledged_rounds.get(peer, 0) > snapshot.sent_in_round:
        _load_chunk(state, peer, snapshot)


def on_snapshot_response(state: RaftState, response: SnapshotResponse, now: Instant) -> None:
    leader = lease.accept_response(state, response, response.index, "late-snapshot-response", now)
    if leader is None:
        return
    progress = leader.progress[response.source]
    snapshot = progress.snapshot
    if response.installed:
        progress.record_acknowledged(response.index)
    elif snapshot is None or snapshot.metadata.index != response.index or snapshot.offset == response.offset:
        # A response that reports no progress answers a duplicated chunk. Sending a chunk in reply would duplicate the
        # next chunk too.
        state.count_ignored("late-snapshot-response")
    elif response.offset >= snapshot.metadata.size:
        state.count_ignored("invalid-message")
    else:
        if response.offset > snapshot.offset:
            snapshot.advanced_at = now
        snapshot.offset = response.offset
        _load_chunk(state, response.source, snapshot)


def is_sending(state: RaftState, now: Instant) -> bool:
    """Return whether a snapshot transfer from this leader made progress within the last maximum election timeout."""
    if not isinstance(state.role, Leader):
        return False
    return any(
        progress.snapshot is not None and now < progress.snapshot.advanced_at + state.config.maximum_election_timeout
        for progress in state.role.progress.values()
    )


def on_snapshot_chunk(state: RaftState, chunk: SnapshotChunk, now: Instant) -> None:
    if chunk.term < state.term:
        # As for an append of an earlier term: tell the sender the current term, and acknowledge nothing.
        state.send(SnapshotResponse(state.me, chunk.source, state.term, 0, chunk.metadata.index, 0, False, 0.0))
        return
    if chunk.term == state.term and isinstance(state.role, Leader):
        state.count_ignored("invalid-message")
        return
    state.become_follower(chunk.term, chunk.source, now)
    state.record_cancelled_transfer(chunk.term, chunk.cancelled_transfer)
    lease.on_leader_contact(state, chunk.source, now)

    metadata = chunk.metadata
    if metadata.index <= state.commit or state.log.matches(metadata.index, metadata.term):
        state.commit = max(state.commit, metadata.index)
        _answer(state, chunk, metadata.size, installed=True)
        return
    if state.received_chunk is not None:
        state.count_ignored("snapshot-chunk-too-early")
        return
    incoming = _incoming_snapshot(state, chunk)
    if incoming is None:
        state.count_ignored("late-snapshot-chunk")
    elif chunk.offset != incoming.size:
        _answer(state, chunk, incoming.size, installed=False)
    else:
        incoming.add(chunk.data)
        _accept_chunk(state, chunk, incoming)


def _incoming_snapshot(state: RaftState, chunk: SnapshotChunk) -> IncomingSnapshot | None:
    """Return the download progress of the snapshot that `chunk` belongs to. If the snapshot is new, start tracking it.

    Return `None` if the chunk belongs to an outdated snapshot.
    """
    known = state.incoming_snapshot
    if (
        known is None
        or (known.metadata != chunk.metadata and known.term < chunk.term)
        or known.metadata.index < chunk.metadata.index
    ):
        state.incoming_snapshot = known = IncomingSnapshot(chunk.metadata, chunk.term)
    if known.metadata != chunk.metadata:
        return None
    known.term = chunk.term
    return known


def _accept_chunk(state: RaftState, chunk: SnapshotChunk, incoming: IncomingSnapshot) -> None:
    received = ReceivedChunk(chunk.metadata.index, chunk.offset, chunk.data)
    if not incoming.is_complete:
        state.received_chunk = received
        _answer(state, chunk, incoming.size, installed=False)
        return
    state.incoming_snapshot = None
    if incoming.is_intact:
        state.install_snapshot(received, incoming.metadata)
        _answer(state, chunk, incoming.size, installed=True)
    else:
        state.count_ignored("snapshot-corrupted")
        _answer(state, chunk, 0, installed=False)


def _answer(state: RaftState, chunk: SnapshotChunk, size: int, *, installed: bool) -> None:
    """Send a `SnapshotResponse` as soon as the received bytes are synced to disk."""
    state.send_after_writes(
        SnapshotResponse(
            state.me,
            chunk.source,
            state.term,
            chunk.round,
            chunk.metadata.index,
            size,
            installed,
            state.config.vote_refusal_period,
            state.config.lease_reads,
        )
    )


def is_receiving(state: RaftState) -> bool:
    """Return whether this node is receiving a snapshot that is ahead of its commit index."""
    return state.incoming_snapshot is not None and state.incoming_snapshot.metadata.index > state.commit
