"""Members compare checksums of their documents, and a member that differs from a quorum stops.

Members that have applied the same log have the same document. Raft cannot ensure that after a bug, or after volumes
were restored from copies of different ages (`restored_copies`). So each append carries the checksum of the leader's
document at the leader's applied index, and the follower compares it with its own when it has applied that index. Its
responses report the last index at which the two were equal. The leader's appends in turn report the last index at which
a quorum has agreed with it.

A difference does not show which side is right, so it has three steps:

1. *Doubt.* The member serves no data. It no longer follows the process that differs, and does not vote for it. To Raft,
   these are lost messages. So a leader that differs from a quorum is deposed, and compares with its successor.
2. *Outvoted.* If that process reports a quorum that has agreed with it at that index or later, the member is fenced.
3. *Confirmed.* If a quorum has agreed with the member instead, the doubt ends.

Only a quorum's agreement fences a member, and no timeout does. Without such a quorum, the cluster serves nothing, and
no member gives up its volume.
"""

from raftq_k8s.raft.membership import Rejection
from raftq_k8s.raft.messages import AppendEntries, Checksum, Message, SnapshotChunk, TimeoutNow, VoteRequest
from raftq_k8s.raft.progress import Difference, Follower, Leader
from raftq_k8s.raft.quorum import committed_index
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NO_INDEX, Index

_FROM_LEADERS_AND_CANDIDATES = AppendEntries | SnapshotChunk | TimeoutNow | VoteRequest


def start_round(state: RaftState, leader: Leader) -> None:
    """Compute the index of a quorum's agreement, which this leader's appends report until the next heartbeat."""
    comparison = state.comparison
    agreed = {peer: progress.agreed_index for peer, progress in leader.progress.items()}
    leader.agreed_index = committed_index({**agreed, state.me: comparison.own.index}, state.configuration)
    _end_doubt(state, leader.agreed_index)


def admits(state: RaftState, message: Message) -> bool:
    """Return whether this node may process a message. Compare the checksum of an append, and fence this node if the
    append shows that it is outvoted.
    """
    if isinstance(message, AppendEntries) and message.term >= state.term:
        _expect(state, message)
    if not state.comparison.differences or not isinstance(message, _FROM_LEADERS_AND_CANDIDATES):
        return True
    difference = state.comparison.differences.get(message.source)
    if difference is None or difference.boot != state.accepted[message.source].boot:
        return True
    state.count_ignored("document-differs")
    if isinstance(message, AppendEntries) and message.agreed_index >= difference.index:
        reason = f"its document differs from that of a majority of the voters at log index {difference.index}"
        state.fence(Rejection("diverged", reason), state.now)
        state.discard_messages()
    return False


def applied(state: RaftState, own: Checksum) -> None:
    """Record the checksum of this node's document, and compare it if a leader's checksum waits for that index."""
    state.comparison.own = own
    _compare(state)


def _expect(state: RaftState, append: AppendEntries) -> None:
    comparison = state.comparison
    if comparison.term != append.term:
        comparison.term, comparison.leader = append.term, state.accepted[append.source]
        comparison.agreed_index, comparison.expected = NO_INDEX, None
    if comparison.expected is None:  # replacing it would keep a lagging member from ever comparing
        comparison.expected = append.checksum
        _compare(state)
    if comparison.differences:
        _end_doubt(state, min(comparison.agreed_index, append.agreed_index))


def _compare(state: RaftState) -> None:
    comparison = state.comparison
    expected, own, leader = comparison.expected, comparison.own, comparison.leader
    if expected is None or leader is None or expected.index > own.index:
        return
    comparison.expected = None
    if expected == own:
        comparison.agreed_index = own.index
    elif expected.index == own.index:
        known = comparison.differences.get(leader.member)
        if known is None or known.boot != leader.boot:
            comparison.differences[leader.member] = Difference(leader.boot, own.index)
        if isinstance(state.role, Follower) and state.role.leader == leader.member:
            state.become_follower(state.term, None, state.now)


def _end_doubt(state: RaftState, confirmed: Index) -> None:
    """Forget the differences if a quorum has agreed with this node at the index `confirmed`, after all of them."""
    differences = state.comparison.differences
    if all(each.index <= confirmed for each in differences.values()):
        differences.clear()
