"""Linearizable reads that write nothing to the log (dissertation §6.4).

**Read index.** A leader may have been replaced without knowing it, so its state alone proves nothing. When a read
arrives it notes its commit index, the *read index*. Once a quorum has acknowledged, in the same term, a heartbeat round
that was *sent after* the read arrived, no other leader had been elected when it arrived: any election shares a voter
with that quorum. Any state that has applied the log up to the read index may then answer. A round sent earlier proves
nothing, because a rival may have been elected and acknowledged writes in between.

**New leaders.** A new leader does not know which earlier entries are committed, but all of them precede its own first
entry. So a read index is at least the index of that entry, and no read is confirmed before it is committed.

**Shared rounds.** A read waits for the next round. That round is sent immediately if no other read is waiting, and
otherwise as soon as the earlier reads are confirmed or a heartbeat is due. So at most one round for reads is in flight,
whatever the load.

**Follower reads.** A follower asks the leader for the read index and answers from its own state. Several reads can
share one request: a read is answered by the response to any request that was sent after the read arrived. Requests are
repeated every heartbeat, to the current leader, until the maximum election timeout.

**Lease reads** (§6.4.1) need no round: until `lease.lease_until` no other leader can be elected, provided that clock
rates differ by less than `lease.DRIFT_ALLOWANCE` allows.
"""

from raftq_k8s.raft import lease, replication
from raftq_k8s.raft.messages import ReadIndexRequest, ReadIndexResponse
from raftq_k8s.raft.output import ConfirmedRead, ReadContext, ReadFailure
from raftq_k8s.raft.progress import Follower, FollowerRead, ForwardedRead, Leader, PendingRead, ReadOrigin
from raftq_k8s.raft.quorum import acknowledged_round
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, Index, Instant, MemberId

MAX_PENDING_READS = 1 << 16
"""Maximum number of pending reads. Further reads fail with `ReadFailure.OVERLOADED`."""


def start_read(state: RaftState, context: ReadContext, now: Instant) -> None:
    """Start a linearizable read. The leader confirms it with a quorum, and a follower asks the leader.

    The read fails if no leader is known.
    """
    match state.role:
        case Leader() as leader:
            _add_pending_read(state, leader, context, now)
        case Follower(leader=str() as leader_name):
            _forward_to_leader(state, leader_name, context, now)
        case _:
            state.reads.fail(context, ReadFailure.NO_LEADER)


def lease_read_index(state: RaftState, now: Instant) -> Index | None:
    """Return the commit index if this node may answer a read under the leader lease, otherwise `None`.

    The node must hold an unexpired lease, and must have committed an entry in its term.
    """
    leader = state.role
    if not isinstance(leader, Leader) or state.commit < leader.first_index or now >= lease.lease_until(state, leader):
        return None
    return state.commit


def _add_pending_read(state: RaftState, leader: Leader, origin: ReadOrigin, now: Instant) -> None:
    if len(leader.pending_reads) >= MAX_PENDING_READS:
        state.fail_read(origin, ReadFailure.OVERLOADED)
        return
    is_first = not leader.pending_reads
    read_index = max(state.commit, leader.first_index)
    leader.pending_reads.append(PendingRead(origin, read_index, leader.round + 1))
    if is_first:  # otherwise a round is in flight, and its answer triggers the next one
        confirm_reads(state, now)


def confirm_reads(state: RaftState, now: Instant) -> None:
    """Complete the reads that a quorum has confirmed. Send a heartbeat if the oldest remaining read needs a new one."""
    leader = state.role
    if not isinstance(leader, Leader):
        return
    _answer_confirmed(state, leader)
    if leader.pending_reads and leader.pending_reads[0].round > leader.round:
        replication.send_round(state, leader, now)
        _answer_confirmed(state, leader)  # a single voter is its own quorum


def _answer_confirmed(state: RaftState, leader: Leader) -> None:
    reads = leader.pending_reads
    if not reads:
        return
    confirmed = acknowledged_round({**leader.acknowledged_rounds, state.me: leader.round}, state.configuration)
    while reads and reads[0].round <= confirmed and reads[0].index <= state.commit:
        _answer(state, reads.popleft())


def _answer(state: RaftState, read: PendingRead) -> None:
    match read.origin:
        case FollowerRead(peer, request_id):
            state.send(ReadIndexResponse(state.me, peer, state.term, request_id, True, read.index))
        case context:
            state.reads.confirmed.append(ConfirmedRead(context, read.index))


def on_read_index_request(state: RaftState, request: ReadIndexRequest, now: Instant) -> None:
    if request.term > state.term:
        state.become_follower(request.term, None, now)
    origin = FollowerRead(request.source, request.request_id)
    if isinstance(state.role, Leader):
        _add_pending_read(state, state.role, origin, now)
    else:
        state.fail_read(origin, ReadFailure.NOT_LEADER)


def _forward_to_leader(state: RaftState, leader: MemberId, context: ReadContext, now: Instant) -> None:
    reads = state.reads
    if len(reads.forwarded) >= MAX_PENDING_READS:
        reads.fail(context, ReadFailure.OVERLOADED)
        return
    deadline = now + state.config.maximum_election_timeout
    reads.forwarded.append(ForwardedRead(context, reads.last_request_id + 1, deadline))
    if reads.forwarded[0].request_id > reads.last_request_id:
        _send_read_index_request(state, leader, now)


def _send_read_index_request(state: RaftState, leader: MemberId, now: Instant) -> None:
    state.reads.last_request_id += 1
    state.reads.retry_at = now + state.config.heartbeat
    state.send(ReadIndexRequest(state.me, leader, state.term, state.reads.last_request_id))


def on_read_index_response(state: RaftState, response: ReadIndexResponse, now: Instant) -> None:
    if response.term > state.term:
        state.become_follower(response.term, None, now)
    reads = state.reads
    if response.request_id > reads.last_request_id:
        state.count_ignored("invalid-message")
        return
    answered = [read for read in reads.forwarded if read.request_id <= response.request_id]
    if not answered:
        state.count_ignored("late-read-index")
        return
    reads.forwarded = reads.forwarded[len(answered) :]
    for read in answered:
        if response.granted:
            reads.confirmed.append(ConfirmedRead(read.context, response.index))
        else:
            reads.fail(read.context, ReadFailure.NOT_LEADER)
    if reads.forwarded and reads.forwarded[0].request_id > reads.last_request_id:
        _retry(state, now)


def retry_if_due(state: RaftState, now: Instant) -> None:
    """Retry the reads that the leader has not answered, if a retry is due. Reads that are past their deadline fail
    instead.
    """
    if now < wake_at(state):
        return
    reads = state.reads
    for read in reads.forwarded:
        if read.deadline <= now:
            reads.fail(read.context, ReadFailure.UNANSWERED)
    reads.forwarded = [read for read in reads.forwarded if read.deadline > now]
    if reads.forwarded:
        _retry(state, now)


def _retry(state: RaftState, now: Instant) -> None:
    match state.role:
        case Follower(leader=str() as leader):
            _send_read_index_request(state, leader, now)
        case _:
            for read in state.reads.forwarded:
                state.reads.fail(read.context, ReadFailure.NO_LEADER)
            state.reads.forwarded = []


def wake_at(state: RaftState) -> Instant:
    return state.reads.retry_at if state.reads.forwarded else FOREVER
