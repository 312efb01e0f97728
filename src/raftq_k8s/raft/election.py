"""Elections: who asks for votes, and who gets them (paper §5.2 and §5.4.1; pre-vote: dissertation §9.6).

**Pre-vote.** A follower whose election timeout expires first asks whether it would win. That changes nothing on other
members, so a member that returns from a partition does not disturb a healthy leader.

**A voter refuses votes while it hears from a leader** (dissertation §4.2.3). For its vote refusal period after the last
heartbeat, it refuses pre-votes and votes, and does not adopt the candidate's term. The response contains the remaining
time, and a pre-candidate asks again when that has passed instead of after another random timeout.

**Lost connection.** When the connection to the leader breaks, a follower campaigns as soon as its own vote refusal
period expires, which is immediately if the leader's process has crashed (`crash_evidence`). Followers take turns by
rank, so that they do not collide. After a crash, each follower soon gets another turn, because the first one may lack
entries that another has, or may campaign before the other voters have evidence of the crash.

**Slow disks.** An election needs two writes in a row, the candidate's and a voter's. If together they took longer than
the election timeout, every candidate would be interrupted by the next one. So vote responses carry the sync time of the
voter's disk. A candidate waits accordingly, and a node that has granted a vote gives the candidate time to win.

**Split votes.** If two nodes asked for pre-votes at the same time, both would get them, and each would then vote for
itself. So a node that grants a pre-vote to a node with a lower name abandons its own pre-vote. In slow networks, such
simultaneous requests are the usual case.
"""

from raftq_k8s.raft import crash_evidence, other_clusters, reconfiguration, replication, transfer
from raftq_k8s.raft.messages import Entry, EntryKind, TimeoutNow, VoteRequest, VoteResponse
from raftq_k8s.raft.progress import Candidate, Follower, Leader, PreCandidate
from raftq_k8s.raft.quorum import VoteResult, vote_result
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NEVER, NO_TRANSFER, Index, Instant, MemberId, Milliseconds, Term, TransferId

TURN: Milliseconds = 10.0
"""Delay between the campaigns of two followers that lost the same leader. An election on fast disks takes less time."""
ELECTION_PATIENCE = 3
"""After a leader crash, an election may take this multiple of the time since the crash. The time since the crash is at
least the latency of one message, so the limit grows in a slow network."""
RANDOM_STAGGER = 0.04
"""Maximum random delay after the end of another voter's refusal period, as a fraction of that period."""
MAX_DISK_ALLOWANCE: Milliseconds = 10_000.0
"""Maximum extra time that candidates and voters allow for slow disks."""


def campaign_if_due(state: RaftState, now: Instant) -> None:
    """Start an election when the election timeout has expired."""
    if not isinstance(state.role, Leader) and now >= state.election_at:
        if now < (until := max(state.yield_until, _awaits_votes_until(state, now))):
            state.election_at = until
        elif state.eligible and state.may_campaign and other_clusters.open_question(state) is None:
            start_pre_vote(state, now)
        else:
            state.become_follower(state.term, None, now)
            state.reset_election_timer(now)


def _awaits_votes_until(state: RaftState, now: Instant) -> Instant:
    """Return until when this candidate waits for the disk writes of its election, or `NEVER` for any other role.

    The deadline is extended while the candidate's own write is in progress. The voters' disks may have been idle until
    now, so they are assumed to be no faster than this node's disk.
    """
    if not isinstance(state.role, Candidate):
        return NEVER
    own = _own_sync_time(state, now)
    return state.role.started_at + min(2 * (own + max(own, state.role.voters_sync_time)), MAX_DISK_ALLOWANCE)


def leader_connection_lost(state: RaftState, peer: MemberId, now: Instant) -> None:
    """Campaign as soon as the vote refusal period expires. A broken connection only hints that the leader failed."""
    if isinstance(state.role, Follower) and state.role.leader == peer and state.is_voter:
        _campaign_in_turn(state, peer, now)


def leader_crashed(state: RaftState, leader: MemberId, now: Instant) -> None:
    """Campaign as soon as it is this node's turn, because the crashed leader's vote refusal period was cancelled.

    Only followers do so. The target of a leadership transfer is already campaigning.
    """
    if isinstance(state.role, Follower):
        state.become_follower(state.term, None, now)
        if state.is_voter:
            _campaign_in_turn(state, leader, now)


def _campaign_in_turn(state: RaftState, lost: MemberId, now: Instant) -> None:
    """Schedule an election for this node's turn, which depends on its rank. Voters with slow disks campaign later."""
    turn = _rank(state, lost) * TURN + _own_sync_time(state, now)
    state.election_at = min(state.election_at, max(now, state.refuse_votes_until) + turn)


def _rank(state: RaftState, lost: MemberId) -> int:
    """Return the position of this node among the voters other than `lost`."""
    return [voter for voter in state.configuration.all_voters if voter != lost].index(state.me)


def _own_sync_time(state: RaftState, now: Instant) -> Milliseconds:
    return min(state.outbox.sync_time(now), MAX_DISK_ALLOWANCE)


def _schedule_next_attempt(state: RaftState, now: Instant, patience: int = 1) -> None:
    """Schedule the next attempt in case this election fails.

    After a leader crash, the next attempt comes soon. The current attempt still gets `patience` times the time since
    the crash, so that elections also succeed in slow networks.
    """
    state.reset_election_timer(now)
    evidence = state.crash_evidence
    if evidence.crashed is not None and state.is_voter and crash_evidence.is_recent(state, now):
        turn = (len(state.configuration.all_voters) + _rank(state, evidence.crashed.member)) * TURN
        next_attempt = now + max(turn, patience * (now - evidence.known_at)) + _own_sync_time(state, now)
        state.election_at = min(state.election_at, max(next_attempt, state.refuse_votes_until))


def start_pre_vote(state: RaftState, now: Instant) -> None:
    state.role = PreCandidate()
    _schedule_next_attempt(state, now)
    _request_votes(state, Term(state.term + 1), NO_TRANSFER, pre_vote=True)
    _count_vote(state, state.role.votes, state.me, True, now)


def on_timeout_now(state: RaftState, message: TimeoutNow, now: Instant) -> None:
    """Start an election immediately, without a pre-vote, as the target of a leadership transfer."""
    if not transfer.may_campaign_now(state, message, now):
        state.count_ignored("timeout-now")
        return
    state.become_follower(message.term, message.source, now)
    _start_election(state, _own_sync_time(state, now), now, message.transfer_id)


def _start_election(
    state: RaftState, voters_sync_time: Milliseconds, now: Instant, transfer_id: TransferId = NO_TRANSFER
) -> None:
    """Become a candidate in the next term. `voters_sync_time` is the disk sync time of the slowest voter needed."""
    state.role = Candidate(now, voters_sync_time)
    state.term = Term(state.term + 1)
    state.vote = state.me
    state.save_hard_state()
    _schedule_next_attempt(state, now, ELECTION_PATIENCE)
    _request_votes(state, state.term, transfer_id, pre_vote=False)
    # The candidate's own vote counts once it is on disk, like any other: it answers itself after the write.
    state.send_after_writes(
        VoteResponse(state.me, state.me, state.term, granted=True, pre_vote=False, refusal_remaining=0.0)
    )


def _request_votes(state: RaftState, term: Term, transfer_id: TransferId, *, pre_vote: bool) -> None:
    last_index, last_term = state.log.last_index, state.log.last_term
    for peer in state.configuration.all_voters:
        if peer != state.me:
            incarnation = state.configuration.incarnations[peer]
            state.send(VoteRequest(state.me, peer, term, incarnation, last_index, last_term, pre_vote, transfer_id))


def on_vote_response(state: RaftState, response: VoteResponse, now: Instant) -> None:
    if response.term > state.term and not (response.granted and response.pre_vote):
        state.become_follower(response.term, None, now)
        return
    match state.role:
        case PreCandidate(votes=votes) as role if response.pre_vote and _is_answer_to_pre_vote(state, response):
            role.voters_sync_time = max(role.voters_sync_time, response.sync_time)
            if response.refusal_remaining > 0:
                state.election_at = min(state.election_at, now + response.refusal_remaining + _random_stagger(state))
            _count_vote(state, votes, response.source, response.granted, now)
        case Candidate(votes=votes) if not response.pre_vote and response.term == state.term:
            _count_vote(state, votes, response.source, response.granted, now)
        case _:
            state.count_ignored("late-vote")


def _is_answer_to_pre_vote(state: RaftState, response: VoteResponse) -> bool:
    """Return whether the response can belong to the current pre-vote.

    A granted pre-vote carries the requested term. A refusal carries the voter's term, which is not above this node's
    term here, because the caller has handled higher terms.
    """
    return response.term == state.term + 1 if response.granted else response.term <= state.term


def _random_stagger(state: RaftState) -> Milliseconds:
    return state.config.vote_refusal_period * state.rng.uniform(0.0, RANDOM_STAGGER)


def _count_vote(state: RaftState, votes: dict[MemberId, bool], voter: MemberId, granted: bool, now: Instant) -> None:
    votes.setdefault(voter, granted)
    result = vote_result(votes, state.configuration)
    if result is VoteResult.PENDING:
        return
    match state.role:
        case PreCandidate(voters_sync_time=sync_time) if result is VoteResult.WON:
            _start_election(state, sync_time, now)
        case Candidate() if result is VoteResult.WON:
            state.elections["won"] += 1
            _become_leader(state, now)
        case PreCandidate():
            state.elections["pre-vote-lost"] += 1
            state.role = Follower(None)
        case _:
            state.elections["lost"] += 1
            state.role = Follower(None)


def _become_leader(state: RaftState, now: Instant) -> None:
    """Start the term with an empty entry: only an entry of this term commits earlier ones (paper §5.4.2)."""
    first = Index(state.log.last_index + 1)
    leader = Leader(now, first)
    state.role = leader
    reconfiguration.track_new_peers(state, leader, now)
    state.count_leader_change()
    state.log.append([Entry(first, state.term, EntryKind.NOOP)])
    replication.send_round(state, leader, now)


def on_vote_request(state: RaftState, request: VoteRequest, now: Instant) -> None:
    """Grant or refuse a vote. Refuse it while this node hears from a leader."""
    if request.incarnation != state.identity.incarnation:
        state.count_ignored("incarnation")
        return
    refusal_remaining = transfer.vote_refusal_remaining(state, request, now)
    if refusal_remaining > 0 and request.term >= state.term and not _repeats_granted_vote(state, request):
        _answer(state, request, now, granted=False, refusal_remaining=refusal_remaining)
    elif request.pre_vote:
        granted = request.term > state.term and state.log.is_up_to_date(request.last_index, request.last_term)
        if granted and isinstance(state.role, PreCandidate) and request.source < state.me:
            state.role = Follower(None)
            _schedule_next_attempt(state, now, ELECTION_PATIENCE)
        _answer(state, request, now, granted=granted)
    else:
        if request.term > state.term:
            state.become_follower(request.term, None, now)
        _answer(state, request, now, granted=_grant_vote(state, request, now))


def _repeats_granted_vote(state: RaftState, request: VoteRequest) -> bool:
    """Return whether the request asks for a vote that this node has already granted.

    Only a vote granted before the refusal period began may be granted again during the period.
    """
    return not request.pre_vote and request.term == state.term and state.vote == request.source


def _grant_vote(state: RaftState, request: VoteRequest, now: Instant) -> bool:
    """Grant one vote per term, and only to a candidate whose log is at least as up-to-date (paper §5.4.1)."""
    if request.term < state.term or state.vote not in (None, request.source):
        return False
    if not state.log.is_up_to_date(request.last_index, request.last_term):
        return False
    if state.vote is None:
        state.vote = request.source
        state.save_hard_state()
        state.reset_election_timer(now)
    return True


def _answer(
    state: RaftState, request: VoteRequest, now: Instant, *, granted: bool, refusal_remaining: Milliseconds = 0.0
) -> None:
    sync_time = _own_sync_time(state, now)
    # A pre-candidate that cannot win must not keep extending `yield_until` with repeated pre-votes.
    if granted and not (request.pre_vote and now < state.yield_until):
        state.yield_until = now + min(4 * sync_time, MAX_DISK_ALLOWANCE)
    term = request.term if granted and request.pre_vote else state.term
    state.send(VoteResponse(state.me, request.source, term, granted, request.pre_vote, refusal_remaining, sync_time))
