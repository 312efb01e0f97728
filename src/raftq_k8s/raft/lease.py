"""Vote refusal periods and the leader lease: how long a leader can be sure that no other leader is elected.

**Voters.** A voter refuses votes for its vote refusal period after it last heard from a leader, and each
acknowledgement contains the length of that period. Before a voter announces a longer period than its volume holds, it
syncs that length. After a restart it does not know when it last heard from a leader, so it refuses votes for the stored
period. Only when that time has passed may it store a shorter one.

**Leaders.** A *round* is one heartbeat to every peer. If a voter acknowledged a round sent at time t, it received the
round after t, and elects no other leader before t plus its refusal period. Clocks are never compared; only their rates
must agree, and `DRIFT_ALLOWANCE` covers a difference of 10 %. A rival needs a vote from at least one member of every
quorum, so the leader is safe until the latest time up to which a whole quorum refuses votes
(`quorum.refused_by_quorum_until`). The leader counts itself in that quorum. It never relies on a longer refusal period
than its own, because another process on its volume would refuse votes only for that long.

- `quorum_until`: the leader steps down at this time (check quorum, dissertation §6.2).
- `lease_until`: reads may be answered without a round until this time (§6.4.1). There is no lease until a quorum
  acknowledges a round of this term. The votes of a leadership transfer override the refusal period, so there is also no
  lease from the start of a transfer until a quorum acknowledges a round sent after the transfer (`transfer`).
"""

from raftq_k8s.raft import crash_evidence
from raftq_k8s.raft.messages import AppendResponse, SnapshotResponse
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.quorum import refused_by_quorum_until
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, NEVER, Index, Instant, MemberId, Milliseconds

DRIFT_ALLOWANCE = 0.9
"""Fraction of a peer's vote refusal period on which the leader relies. The rest allows for clock drift."""


def on_leader_contact(state: RaftState, leader: MemberId, now: Instant) -> None:
    """Handle a message from the leader: restart the election timer, and refuse votes for `vote_refusal_period`.

    If that period is longer than the one that is stored on the volume, it is saved to disk before the leader is told.
    """
    crash_evidence.on_leader_contact(state, state.accepted[leader])
    state.refuse_votes_until = max(state.refuse_votes_until, now + state.config.vote_refusal_period)
    state.end_election()
    state.reset_election_timer(now)
    if state.longest_refusal_period < state.config.vote_refusal_period:
        state.longest_refusal_period = state.config.vote_refusal_period
        state.save_hard_state()


def refuse_votes_after_restart(state: RaftState, now: Instant) -> None:
    """Make a node that has just started refuse all votes, because its previous process may have promised that."""
    period = max(state.longest_refusal_period, state.config.vote_refusal_period)
    state.refuse_forced_votes_until = state.refuse_votes_until = now + period
    state.reset_election_timer(now)


def lower_stored_period(state: RaftState, now: Instant) -> None:
    """Store a lowered vote refusal period, once the promises of earlier processes have expired."""
    if state.longest_refusal_period > state.config.vote_refusal_period and now >= state.refuse_forced_votes_until:
        state.longest_refusal_period = state.config.vote_refusal_period
        state.save_hard_state()


def vote_refusal_remaining(state: RaftState, now: Instant) -> Milliseconds:
    """Return for how many more milliseconds this node refuses votes, or 0 if it does not.

    A leader refuses votes until the time at which it would have to step down.
    """
    until = quorum_until(state, state.role) if isinstance(state.role, Leader) else state.refuse_votes_until
    return max(0.0, until - now)


def restart_refusal_remaining(state: RaftState, now: Instant) -> Milliseconds:
    """Return for how many more milliseconds this node refuses all votes because it has just started.

    That includes votes for the target of a leadership transfer.
    """
    return max(0.0, state.refuse_forced_votes_until - now)


def start_round(state: RaftState, leader: Leader, now: Instant) -> None:
    """Start a new heartbeat round: record its number and send time, schedule the next one, and forget old rounds."""
    leader.round += 1
    leader.rounds.append((leader.round, now))
    leader.next_round_at = now + state.config.round_interval
    leader.commit_broadcast_at = FOREVER
    # A round that is older than any refusal period extends no lease.
    while leader.rounds[0][1] < now - 8 * state.config.maximum_election_timeout:
        leader.rounds.popleft()


def accept_response(
    state: RaftState, response: AppendResponse | SnapshotResponse, claimed: Index, late_reason: str, now: Instant
) -> Leader | None:
    """Validate a peer's response to an append or snapshot chunk, and count it as a heartbeat acknowledgement.

    `claimed` is the index up to which the peer reports a matching log. Return this node's `Leader` state, or `None` if
    the caller must ignore the response. An outdated response is counted under `late_reason`. A response with a higher
    term makes this node a follower.
    """
    if response.term > state.term:
        state.become_follower(response.term, None, now)
        return None
    leader = state.role
    if not isinstance(leader, Leader) or response.term < state.term:
        state.count_ignored(late_reason)
        return None
    if response.round > leader.round or claimed > state.log.last_index:
        state.count_ignored("invalid-message")
        return None
    _record_acknowledgement(state, leader, response, now)
    return leader


def _record_acknowledgement(
    state: RaftState, leader: Leader, response: AppendResponse | SnapshotResponse, now: Instant
) -> None:
    """Record that a peer has acknowledged a heartbeat. With that response, the peer promises not to vote for another
    leader for a while.

    The duration of the promise is measured from when the leader sent the heartbeat.
    """
    peer = response.source
    round_ = response.round
    period = min(response.vote_refusal_period, state.config.vote_refusal_period)
    previous_round = leader.acknowledged_rounds.get(peer, 0)
    leader.acknowledged_rounds[peer] = max(previous_round, round_)
    position = round_ - leader.rounds[0][0]
    if position >= 0:
        sent_at = leader.rounds[position][1]
        if round_ > previous_round:  # later responses to a round answer appends that were sent after it
            leader.round_trips[peer] = now - sent_at
        until = sent_at + DRIFT_ALLOWANCE * period
        if until > leader.refusals.get(peer, NEVER):
            leader.refusals[peer] = until
            leader.quorum_until_configuration = None
        if round_ > leader.lease_after_round and response.firm:
            leader.lease_refusals[peer] = max(leader.lease_refusals.get(peer, NEVER), until)


def reset_lease(leader: Leader) -> None:
    """Discard the leader lease when a leadership transfer is cancelled. Responses to earlier heartbeats can no longer
    renew the lease.
    """
    leader.lease_refusals.clear()
    leader.lease_after_round = leader.round


def lease_until(state: RaftState, leader: Leader) -> Instant:
    """Return when the leader lease expires, or `NEVER` if there is no lease."""
    if leader.transfer is not None or not state.config.lease_reads:
        return NEVER
    return refused_by_quorum_until({**leader.lease_refusals, state.me: FOREVER}, state.configuration)


def quorum_until(state: RaftState, leader: Leader) -> Instant:
    """Return the time at which the leader must step down unless a quorum acknowledges another heartbeat.

    The result is cached, because it is needed for every message.
    """
    if leader.quorum_until_configuration is not state.configuration:
        leader.quorum_until_configuration = state.configuration
        refused_until = refused_by_quorum_until({**leader.refusals, state.me: FOREVER}, state.configuration)
        leader.quorum_until = max(leader.elected_at + state.config.vote_refusal_period, refused_until)
    return leader.quorum_until


def step_down_without_quorum(state: RaftState, now: Instant) -> None:
    """Make a leader step down if no quorum has acknowledged its heartbeats in time (Raft's check quorum)."""
    if isinstance(state.role, Leader) and now >= quorum_until(state, state.role):
        state.become_follower(state.term, None, now)
