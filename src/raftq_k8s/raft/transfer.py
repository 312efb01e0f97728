"""Leadership transfer to another voter, without breaking the leader lease (dissertation §3.10).

The leader stops accepting proposals, replicates its whole log to the target, and sends `TimeoutNow`, which makes the
target start an election immediately. Other voters still hear from the leader and would refuse to vote, so the vote
requests of a transfer carry its id and *override the vote refusal period*.

**The lease.** The leader lease depends on those refusals, so it is revoked when a transfer starts. If the target is not
elected within the maximum election timeout, the transfer is cancelled and the leader continues. But `TimeoutNow` or
vote requests may still be in flight, and would override the refusals on which a new lease depends. Therefore every
later append says "transfers up to this id are cancelled", voters that know this refuse such votes, and only
acknowledgements of rounds sent after the cancellation renew the lease (`lease.reset_lease`). So every quorum that could
elect the target contains a voter that refuses.

**Terms.** Transfer ids restart at 1 with every leader. A transfer of term t requests votes in term t + 1 only, so the
term and the id together identify it.

**Restarts.** A restarted voter has forgotten which transfers are cancelled. Until the refusal periods that it announced
before have passed, it refuses all votes, those of a transfer included. What it acknowledges afterwards answers new
appends, which repeat the cancellation.

**Passing on the log.** An ineligible voter that has won a term on behalf of another voter (`election`) transfers for
that whole term, so it never has a lease and appends no command. Its callers see a follower without a leader. That
transfer is never cancelled: it is extended while the target catches up, and otherwise the node steps down.
"""

from collections.abc import Collection

from raftq_k8s.raft import lease, replication
from raftq_k8s.raft.messages import TimeoutNow, VoteRequest
from raftq_k8s.raft.progress import Leader, LeadershipTransfer
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, NO_TRANSFER, Instant, MemberId, Milliseconds, Term, TransferId


def invalid_target_reason(state: RaftState, target: MemberId) -> str | None:
    """Return the reason why leadership cannot be transferred to `target`, or `None` if it can."""
    if target == state.me:
        return f"{target} is already the leader"
    if target not in state.configuration.voters:
        return (
            f"cannot transfer leadership to {target}, because it is not a voter; the voters are "
            f"{', '.join(state.configuration.voters)}"
        )
    return None


def best_target(state: RaftState, leader: Leader, candidates: Collection[MemberId]) -> MemberId | None:
    """Return the voter in `candidates` that has replicated the most log entries. Return `None` if no candidate is
    another voter.

    The leader itself is excluded. A tie goes to the voter that acknowledged the most recent heartbeat, because the
    other one may have just failed.
    """
    voters = [peer for peer in state.peers if peer in candidates and peer in state.configuration.voters]
    return max(
        voters,
        key=lambda peer: (leader.progress[peer].match_index, leader.acknowledged_rounds.get(peer, 0)),
        default=None,
    )


def begin(state: RaftState, leader: Leader, target: MemberId, now: Instant) -> None:
    """Start a transfer to `target`, and cancel any transfer to a different target."""
    if leader.transfer is not None:
        if leader.transfer.target == target:
            return
        cancel(state, leader, now)
    leader.last_transfer = TransferId(leader.last_transfer + 1)
    deadline = now + state.config.maximum_election_timeout
    leader.transfer = LeadershipTransfer(leader.last_transfer, target, deadline)
    replication.replicate(state, leader, target)
    send_timeout_now(state)


def send_timeout_now(state: RaftState) -> None:
    """Send `TimeoutNow` to the target of the leadership transfer, if the target has the whole log.

    The message is sent once per heartbeat round, in case it gets lost.
    """
    leader = state.role
    if not isinstance(leader, Leader) or leader.transfer is None:
        return
    transfer = leader.transfer
    caught_up = leader.progress[transfer.target].match_index == state.log.last_index
    if caught_up and transfer.timeout_now_round < leader.round:
        transfer.timeout_now_round = leader.round
        state.send(TimeoutNow(state.me, transfer.target, state.term, transfer.id))


def transfer_after_removal(state: RaftState, leader: Leader, now: Instant) -> None:
    """Tell the most up-to-date voter to start an election, then step down. Call this when the leader's own removal is
    committed.
    """
    target = best_target(state, leader, state.configuration.voters)
    assert target is not None  # a configuration has at least one voter, and this node is not a voter
    state.send(TimeoutNow(state.me, target, state.term, TransferId(leader.last_transfer + 1)))
    state.become_follower(state.term, None, now)


def cancel(state: RaftState, leader: Leader, now: Instant) -> None:
    """Cancel the leadership transfer, if there is one, and tell the followers.

    The leader lease is valid again only after a quorum has acknowledged a new heartbeat.
    """
    if leader.transfer is None:
        return
    state.record_cancelled_transfer(state.term, leader.transfer.id)
    leader.transfer = None
    lease.reset_lease(leader)
    replication.send_round(state, leader, now)


def cancel_if_expired(state: RaftState, now: Instant) -> None:
    leader = state.role
    if not isinstance(leader, Leader) or leader.transfer is None or now < leader.transfer.deadline:
        return
    if leader.only_passes_on_log:
        _extend_or_step_down(state, leader, leader.transfer, now)
    else:
        cancel(state, leader, now)


def _extend_or_step_down(state: RaftState, leader: Leader, transfer: LeadershipTransfer, now: Instant) -> None:
    """Keep passing on the log if the target is still catching up, and step down otherwise.

    Any other voter that has the whole log may take over now, so that a slow target does not prolong the outage. This
    node does not know which voters are eligible, so it asks them all.
    """
    caught_up = [peer for peer in state.peers if leader.progress[peer].match_index == state.log.last_index]
    for peer in caught_up:
        if peer != transfer.target and peer in state.configuration.all_voters:
            state.send(TimeoutNow(state.me, peer, state.term, transfer.id))
    position = leader.progress[transfer.target].position
    if transfer.target in caught_up or position == transfer.target_position:
        state.become_follower(state.term, None, now)
    else:
        transfer.target_position = position
        transfer.deadline = now + state.config.maximum_election_timeout


def wake_at(leader: Leader) -> Instant:
    return leader.transfer.deadline if leader.transfer is not None else FOREVER


def vote_refusal_remaining(state: RaftState, request: VoteRequest, now: Instant) -> Milliseconds:
    """Return the milliseconds until this node may consider the vote request, or 0 if it may do so now.

    A node normally refuses votes for a while after it hears from a leader. A request that belongs to an active
    leadership transfer is refused only if this node has just restarted.
    """
    if request.transfer_id != NO_TRANSFER and not _is_cancelled(state, Term(request.term - 1), request.transfer_id):
        return lease.restart_refusal_remaining(state, now)
    return lease.vote_refusal_remaining(state, now)


def may_campaign_now(state: RaftState, message: TimeoutNow, now: Instant) -> bool:
    """Return whether this node may start an election in response to a `TimeoutNow`.

    It must be an eligible voter that has loaded its snapshot, and the transfer must be neither outdated nor cancelled.
    A node that refuses all votes because it has just restarted must not vote for itself either.
    """
    return (
        message.term >= state.term
        and not (isinstance(state.role, Leader) and message.term == state.term)
        and state.is_voter
        and state.eligible
        and not state.is_loading
        and lease.restart_refusal_remaining(state, now) == 0
        and not _is_cancelled(state, message.term, message.transfer_id)
    )


def _is_cancelled(state: RaftState, term: Term, transfer: TransferId) -> bool:
    """Return whether a leadership transfer is known to be cancelled.

    A message from the leader of a later term cancels all transfers of earlier terms.
    """
    return (term, transfer) <= state.last_cancelled_transfer
