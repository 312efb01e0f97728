"""Rules by which a member notices that its volume is a copy from another history of its cluster.

If all volumes are restored from copies that were taken at different moments, the older copies can elect a leader and
continue without the last part of the original history. A member on a newer copy then breaks two assumptions of Raft,
and would accept the leader's appends although its data differs:

1. *Committed entries match those of every later leader.* Here, the leader has another term at an index that the
   member's snapshot covers. If the leader has not committed its entry, the member only ignores the message: the leader
   may be the one on the newer copy, and must not stop the members that have served since the restore.
2. *Only one process leads a term.* Here, the leader's term is that of the member's last entry, but the leader is not
   the process that the volume has recorded. A volume records a process before it stores any entry from it
   (`handshake`), and every process is new after a restore.

The member then counts as rolled back, and is fenced. These checks end once the member has caught up, so they never stop
a member that serves. They change no term and no vote.

They can miss a copy, which only `checksums` then exposes. The handshake overwrites the recorded process, so a restart
erases the evidence for rule 2, and a second election gives the leader a term that the copy does not have. Nor can they
tell which history is the better one: if a single old copy has helped to elect a leader that lacks writes, the members
that have those writes stop.
"""

from raftq_k8s.raft.membership import Member, Rejection
from raftq_k8s.raft.messages import AppendEntries, SnapshotChunk
from raftq_k8s.raft.progress import StoredHistory
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Index, Instant, MemberId, Term


def admits(state: RaftState, message: AppendEntries | SnapshotChunk, now: Instant) -> bool:
    """Return whether this node may process a leader's message. Fence the node if the message exposes it as a copy."""
    history = state.stored_history
    if history is None or message.term < state.term:
        return True
    leader = message.source
    if _reuses_term(state, history, message):
        _stop(state, f"its entries of term {message.term} are not from {leader}, which leads that term", now)
        return False
    index = _first_contradiction(state, message)
    if index is None:
        return True
    if index <= _commit_index(message):
        _stop(state, f"its committed log entry {index} differs from that of the leader, {leader}", now)
    else:
        history.contradicting_leader = state.accepted[leader]
        state.count_ignored("invalid-message")
    return False


def contradicting_leader(state: RaftState) -> MemberId | None:
    """Return the leader whose messages this node ignores under rule 1, for as long as that process is connected."""
    history = state.stored_history
    if history is None or (process := history.contradicting_leader) is None:
        return None
    is_connected = process.member in state.connected and state.accepted.get(process.member) == process
    return process.member if is_connected and state.leader in (None, process.member) else None


def _reuses_term(state: RaftState, history: StoredHistory, message: AppendEntries | SnapshotChunk) -> bool:
    if message.term != history.last_term:
        return False
    leader = state.accepted[message.source]
    recorded = history.processes.get(Member(leader.member, leader.incarnation))
    return recorded is not None and recorded.boot != leader.boot


def _first_contradiction(state: RaftState, message: AppendEntries | SnapshotChunk) -> Index | None:
    """Return the first index at which the message shows another entry than this node has committed, or `None`."""
    for index, term in _positions(message):
        if index > state.commit:
            break
        # The terms of compacted entries are unknown, but terms never decrease along a log.
        differs = term > state.log.base_term if index < state.log.base else term != state.log.term_at(index)
        if differs:
            return index
    return None


def _positions(message: AppendEntries | SnapshotChunk) -> list[tuple[Index, Term]]:
    """Return the index and term of each entry of the leader's log that the message identifies, in order."""
    if isinstance(message, SnapshotChunk):
        return [(message.metadata.index, message.metadata.term)]
    return [(message.previous_index, message.previous_term), *((entry.index, entry.term) for entry in message.entries)]


def _commit_index(message: AppendEntries | SnapshotChunk) -> Index:
    return message.metadata.index if isinstance(message, SnapshotChunk) else message.commit


def _stop(state: RaftState, evidence: str, now: Instant) -> None:
    reason = f"the volume of {state.me} and that of the leader have different histories, because {evidence}"
    state.fence(Rejection("rolled-back", reason), now)
    state.discard_messages()
