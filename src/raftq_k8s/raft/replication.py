"""Log replication: how followers get the leader's log, and when an entry is committed (paper §5.3 and §5.4.2).

Each append identifies the entry before its first one, and a follower accepts the append only if that entry matches. So
two logs that match at one position match up to it. A rejection carries a hint that lets both sides skip a whole term.

An entry is committed when a quorum has it on stable storage. An entry from an earlier term is committed only together
with an entry from the leader's own term.

At least once per heartbeat interval, the leader sends a *round*: an append to every peer, empty if there is nothing to
send. The response renews the leader lease, and a rejection reveals lost messages. A follower answers immediately, even
while its disk is busy, and acknowledges only what is synced.

Entries that are no longer in memory are loaded from storage, one append at a time. For entries that are no longer in
the log the peer gets a snapshot (`snapshots`).
"""

from collections.abc import Sequence

from raftq_k8s.raft import checksums, lease, snapshots
from raftq_k8s.raft.log import encoded_size
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, Entry, EntryKind
from raftq_k8s.raft.output import LoadEntries
from raftq_k8s.raft.progress import Leader, Progress, ReplicationMode
from raftq_k8s.raft.quorum import committed_index
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, NO_INDEX, NO_TERM, Index, Instant, MemberId, Milliseconds, Term

COMMIT_BROADCAST_DELAY: Milliseconds = 5.0
"""Delay in milliseconds before the leader announces a new commit index with an extra heartbeat.

If a new proposal arrives first, its append carries the commit index instead.
"""
_MAX_PEERS_TO_SEND_AHEAD = 2
"""Most peers with which `RaftConfig.max_unsynced_bytes` applies.

The windows of more peers can already fill a shared link of 20 Mbit/s for long enough to cause an election.
"""


def send_round(state: RaftState, leader: Leader, now: Instant) -> None:
    """Send a heartbeat to every peer. Also send each peer the entries that it lacks, within its in-flight limits."""
    lease.start_round(state, leader, now)
    checksums.start_round(state, leader)
    for peer in state.peers:
        sent = replicate(state, leader, peer)
        if not (sent and leader.progress[peer].mode is ReplicationMode.PROBE):
            _send(state, leader, peer, ())
        snapshots.resend_if_lost(state, leader, peer, now)


def send_round_if_due(state: RaftState, now: Instant) -> None:
    if isinstance(state.role, Leader) and now >= min(state.role.next_round_at, state.role.commit_broadcast_at):
        send_round(state, state.role, now)


def replicate(state: RaftState, leader: Leader, peer: MemberId) -> bool:
    """Send a peer the entries that it lacks, within its in-flight limits. Return whether any entries were sent.

    If the entries are no longer in memory, request them from storage or start sending a snapshot.
    """
    progress = leader.progress[peer]
    if progress.next_index <= state.log.base:
        snapshots.start_sending(state, leader, peer)
    sent = False
    while progress.may_send and progress.next_index <= state.log.last_index:
        if progress.next_index < state.log.first_cached:
            _load_missing_entries(state, progress)
            break
        max_bytes = min(state.config.max_append_bytes, progress.free_inflight_bytes)
        _send_entries(state, leader, peer, state.log.entries_from(progress.next_index, max_bytes))
        sent = True
    return sent


def _load_missing_entries(state: RaftState, progress: Progress) -> None:
    if progress.load is None:
        max_bytes = min(state.config.max_append_bytes, progress.free_inflight_bytes)
        progress.load = LoadEntries(progress.next_index, Index(state.log.first_cached - 1), max_bytes)
        state.load_entries(progress.load)


def send_loaded_entries(state: RaftState, request: LoadEntries, entries: tuple[Entry, ...]) -> None:
    """Send the entries that storage has loaded to every peer that is waiting for them.

    `entries` is empty if they were compacted in the meantime. The peer is then retried with the next heartbeat.
    """
    leader = state.role
    if not isinstance(leader, Leader):
        return
    for peer, progress in leader.progress.items():
        if progress.load == request:
            progress.load = None
            if entries and progress.next_index == request.first:
                _send_entries(state, leader, peer, entries)
            if entries:
                replicate(state, leader, peer)


def _send_entries(state: RaftState, leader: Leader, peer: MemberId, entries: tuple[Entry, ...]) -> None:
    _send(state, leader, peer, entries)
    leader.progress[peer].record_sent(entries[-1].index, encoded_size(entries), leader.round)


def _send(state: RaftState, leader: Leader, peer: MemberId, entries: tuple[Entry, ...]) -> None:
    previous = Index(leader.progress[peer].next_index - 1)
    previous_term = state.log.term_at(previous)
    assert previous_term is not None  # nothing beyond the leader's log was ever sent or acknowledged
    state.send(
        AppendEntries(
            state.me,
            peer,
            state.term,
            leader.round,
            previous,
            previous_term,
            state.commit,
            entries,
            state.cancelled_transfer,
            state.comparison.own,
            leader.agreed_index,
        )
    )


def append_commands(state: RaftState, leader: Leader, commands: Sequence[bytes]) -> Index:
    """Append a batch of commands to the leader's log and send it. Returns the index of the first one."""
    first = Index(state.log.last_index + 1)
    state.log.append(
        [
            Entry(Index(first + offset), state.term, EntryKind.COMMAND, command)
            for offset, command in enumerate(commands)
        ]
    )
    leader.uncommitted_bytes += sum(map(len, commands))
    leader.commit_broadcast_at = FOREVER
    for peer in state.peers:
        replicate(state, leader, peer)
    return first


def on_append_response(state: RaftState, response: AppendResponse, now: Instant) -> None:
    claimed = response.index if response.success else NO_INDEX
    leader = lease.accept_response(state, response, claimed, "late-append-response", now)
    if leader is None:
        return
    progress = leader.progress[response.source]
    if response.success:
        progress.record_acknowledged(response.index)
        progress.agreed_index = max(progress.agreed_index, response.agreed_index)
        if len(state.peers) <= _MAX_PEERS_TO_SEND_AHEAD:
            progress.record_received(response.round, state.config.max_unsynced_bytes)
        advance_commit(state, now)
    # In snapshot mode, a rejection only means that the peer still needs the snapshot.
    elif progress.mode is not ReplicationMode.SNAPSHOT:
        match, _ = state.log.last_possible_match(response.hint_index, response.hint_term)
        match = min(match, response.hint_index, Index(max(response.index - 1, NO_INDEX)))
        if not progress.record_rejected(response.index, match):
            state.count_ignored("late-append-response")
    replicate(state, leader, response.source)


def continue_replication(state: RaftState, peer: MemberId, now: Instant) -> None:
    """Advance the commit index if possible, and send `peer` any entries that it lacks. Call this when the peer answers
    a snapshot chunk.
    """
    if isinstance(state.role, Leader):
        advance_commit(state, now)
        replicate(state, state.role, peer)


def advance_commit(state: RaftState, now: Instant) -> None:
    """Advance the leader's commit index to the last entry that a quorum has on stable storage.

    That entry must belong to the current term. An entry of an earlier term could still be overwritten by a later
    leader, even if a quorum has it (Raft paper §5.4.2, figure 8).
    """
    leader = state.role
    if not isinstance(leader, Leader) or state.commit == state.log.last_index:
        return
    match = {peer: progress.match_index for peer, progress in leader.progress.items()}
    index = committed_index({**match, state.me: state.log.stable}, state.configuration)
    if index > state.commit and state.log.term_at(index) == state.term:
        first = max(Index(state.commit + 1), leader.first_index)
        leader.uncommitted_bytes -= sum(len(entry.command) for entry in state.log.entries_between(first, index))
        state.commit = index
        leader.commit_broadcast_at = min(leader.commit_broadcast_at, now + COMMIT_BROADCAST_DELAY)


def on_append_entries(state: RaftState, append: AppendEntries, now: Instant) -> None:
    if append.term < state.term:
        # From a deposed leader, or from one whose term this node has passed: the response tells it the higher term.
        _reject(state, append, NO_INDEX, NO_TERM)
        return
    if append.term == state.term and isinstance(state.role, Leader):
        state.count_ignored("invalid-message")
        return
    state.become_follower(append.term, append.source, now)
    state.record_cancelled_transfer(append.term, append.cancelled_transfer)
    lease.on_leader_contact(state, append.source, now)

    if not state.log.matches(append.previous_index, append.previous_term):
        hint_index, hint_term = state.log.last_possible_match(append.previous_index, append.previous_term)
        _reject(state, append, hint_index, hint_term)
        return
    new_entries = append.entries[state.log.count_matching(append.entries) :]
    if new_entries and new_entries[0].index <= state.commit:
        state.count_ignored("invalid-message")
        return
    if new_entries:
        state.replace_entries(new_entries)
    match = Index(append.previous_index + len(append.entries))
    state.commit = max(state.commit, min(append.commit, match))
    _acknowledge(state, append, match)


def _acknowledge(state: RaftState, append: AppendEntries, match: Index) -> None:
    """Send a successful `AppendResponse`. It never acknowledges an entry that is not synced to disk.

    If the append carried entries that are not synced yet, the response waits for their write.
    """
    if append.entries and match > state.log.stable:
        state.send_after_writes(_success(state, append, match))
    else:
        state.send(_success(state, append, min(match, state.log.stable)))


def _success(state: RaftState, append: AppendEntries, index: Index) -> AppendResponse:
    return AppendResponse(
        state.me,
        append.source,
        state.term,
        append.round,
        True,
        index,
        NO_INDEX,
        NO_TERM,
        state.config.vote_refusal_period,
        state.config.lease_reads,
        state.comparison.agreed_index,
    )


def _reject(state: RaftState, append: AppendEntries, hint_index: Index, hint_term: Term) -> None:
    # An append of an earlier term starts no refusal period and acknowledges no round. If its sender also leads the
    # current term, its round number could be mistaken for a round of the current term.
    current = append.term == state.term
    state.send(
        AppendResponse(
            state.me,
            append.source,
            state.term,
            append.round if current else 0,
            False,
            append.previous_index,
            hint_index,
            hint_term,
            state.config.vote_refusal_period if current else 0.0,
            state.config.lease_reads and current,
        )
    )
