"""Vote refusal periods and the leader lease: until when voters refuse to elect another leader, and a leader may act.

**Voters.** A voter refuses votes for its vote refusal period after it last heard from a leader, and each
acknowledgement contains the length of that period. Before a voter announces a longer period than ever before, it syncs
that length. After a restart it does not know when it last heard from a leader, so it refuses votes for the longest
period that it announced.

**Leaders.** If a voter acknowledged a round sent at time t, it received the round after t, and elects no other leader
before t plus its refusal period. Clocks are never compared; only their rates must agree, and `DRIFT_ALLOWANCE` covers a
difference of 10 %. A rival needs a vote from at least one member of every quorum, so the leader is safe until the
latest time up to which a whole quorum refuses votes (`quorum.refused_by_quorum_until`). The leader counts itself in
that quorum, but never leads longer than another process on its own volume would refuse votes.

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
"""Fraction of a peer's vote refusal period that a leader relies on."""


def on_leader_contact(state: RaftState, leader: MemberId, now: Instant) -> None:
    """Start the vote refusal period. If it is longer than ever before, sync its length before announcing it."""
    crash_evidence.on_leader_contact(state, state.accepted[leader])
    state.refuse_votes_until = max(state.refuse_votes_until, now + state.config.vote_refusal_period)
    state.reset_election_timer(now)
    if state.longest_refusal_period < state.config.vote_refusal_period:
        state.longest_refusal_period = state.config.vote_refusal_period
        state.save_hard_state()


def refuse_votes_after_restart(state: RaftState, now: Instant) -> None:
    """Refuse all votes for the longest period that a previous process of this member may have announced."""
    period = max(state.longest_refusal_period, state.config.vote_refusal_period)
    state.refuse_forced_votes_until = state.refuse_votes_until = now + period
    state.reset_election_timer(now)


def vote_refusal_remaining(state: RaftState, now: Instant) -> Milliseconds:
    """Return for how many more milliseconds this node refuses votes, or 0. A leader refuses them while it leads."""
    until = quorum_until(state, state.role) if isinstance(state.role, Leader) else state.refuse_votes_until
    return max(0.0, until - now)


def restart_refusal_remaining(state: RaftState, now: Instant) -> Milliseconds:
    """Return for how many more milliseconds a restarted node refuses all votes, even those of a leadership transfer."""
    return max(0.0, state.refuse_forced_votes_until - now)


def start_round(state: RaftState, leader: Leader, now: Instant) -> None:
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
    """Process the term, round and refusal period of a response, and return this node's `Leader` state.

    `claimed` is the index up to which the peer reports that its log matches. Return `None` if the response is late
    (counted as `late_reason`), has a higher term, or is invalid.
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
    """Record that the peer received the round, and refuses votes for the announced period from when it was sent."""
    peer, round_ = response.source, response.round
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
    """Restart the leader lease after a leadership transfer. Only rounds sent from now on extend it."""
    leader.lease_refusals.clear()
    leader.lease_after_round = leader.round


def lease_until(state: RaftState, leader: Leader) -> Instant:
    """Return when the leader lease expires, or `NEVER` if there is no lease."""
    if leader.transfer is not None or not state.config.lease_reads:
        return NEVER
    return refused_by_quorum_until({**leader.lease_refusals, state.me: FOREVER}, state.configuration)


def quorum_until(state: RaftState, leader: Leader) -> Instant:
    """Return when the leader steps down unless a quorum acknowledges another round.

    Every entry point needs the result, so it is cached until a refusal or the configuration changes.
    """
    if leader.quorum_until_configuration is not state.configuration:
        leader.quorum_until_configuration = state.configuration
        refused_until = refused_by_quorum_until({**leader.refusals, state.me: FOREVER}, state.configuration)
        leader.quorum_until = max(leader.elected_at + state.config.vote_refusal_period, refused_until)
    return leader.quorum_until


def step_down_without_quorum(state: RaftState, now: Instant) -> None:
    """Step down if no quorum has acknowledged a round in time (check quorum)."""
    if isinstance(state.role, Leader) and now >= quorum_until(state, state.role):
        state.become_follower(state.term, None, now)
