"""Elections: who asks for votes, and who gets them (paper §5.2 and §5.4.1; pre-vote: dissertation §9.6).

**Pre-vote.** A follower whose election timeout expires first asks whether it would win. That changes nothing on other
members, so a member that returns from a partition does not disturb a healthy leader.

**A voter refuses votes while it hears from a leader** (dissertation §4.2.3). For its vote refusal period after the last
heartbeat, it refuses pre-votes and votes, and does not adopt the candidate's term. The response contains the remaining
time, and a pre-candidate asks again when that has passed instead of after another random timeout.

**Lost connection.** When the connection to the leader breaks, a follower campaigns as soon as its own vote refusal
period expires, which is immediately if the leader's process has crashed (`crash_evidence`). Followers start one after
another, in the order of their names, so that they do not split the vote. After a crash, each follower retries soon. The
first attempt can fail because the candidate lacks entries, or because the other voters have no evidence of the crash
yet.

**Slow disks.** An election needs two writes in a row, the candidate's and a voter's. If together they took longer than
the election timeout, every candidate would be interrupted by the next one. So vote responses carry the sync time of the
voter's disk. A candidate waits accordingly, and a node that has granted a vote gives the candidate time to win.

**Loading.** A node that loads a snapshot could serve nothing, so it votes but does not campaign. If its election
timeout expires meanwhile, it campaigns as soon as it has loaded, unless it has heard from a leader or voted since.

**Ineligible voters.** A voter that may not lead still refuses its vote to a shorter log, so it could block every
election. If it has turned down candidates for about an election timeout, it answers the next such pre-vote with a
campaign of its own, and uses the term only to pass on its log (`transfer`). Each campaign needs a new request, so the
term stops rising when no candidate is left.

**Missed membership changes.** A node with an outdated configuration may not know that it is a voter, or that the
ineligible node is one, and so would never ask it. At each election timeout, an eligible node therefore also sends a
pre-vote to the peers that it does not ask for a vote. That request claims an empty log, so every peer with entries
turns it down, which triggers the previous rule. The answers count in no election, but like any answer they can tell
the node of a higher term.

**Split votes.** If two nodes asked for pre-votes at the same time, both would get them, and each would then vote for
itself. So a node that grants a pre-vote to a node with a lower name abandons its own pre-vote. In slow networks, such
simultaneous requests are the usual case.
"""

from raftq_k8s.raft import crash_evidence, other_clusters, reconfiguration, replication, transfer
from raftq_k8s.raft.messages import Entry, EntryKind, TimeoutNow, VoteRequest, VoteResponse
from raftq_k8s.raft.progress import Candidate, Follower, Leader, PreCandidate
from raftq_k8s.raft.quorum import VoteResult, vote_result
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import (
    FOREVER,
    NEVER,
    NO_INDEX,
    NO_TERM,
    NO_TRANSFER,
    Index,
    Instant,
    MemberId,
    Milliseconds,
    Term,
    TransferId,
)

TURN: Milliseconds = 10.0
"""Delay in milliseconds between the elections of different followers. When the leader is lost, the followers start
their elections one after another.

The delay avoids split votes. On fast disks, the first follower wins before the second one starts.
"""
ELECTION_PATIENCE = 3
"""Back-off factor for election retries after a leader crash.

An early retry waits at least this factor times the time since the crash was detected, so elections get more time on
slow networks.
"""
RANDOM_STAGGER = 0.04
"""Maximum random delay that is added before a refused pre-vote is repeated. The value is a fraction of the minimum
election timeout.
"""
MAX_DISK_ALLOWANCE: Milliseconds = 10_000.0
"""Maximum number of milliseconds by which an election waits longer because of slow disks."""


def campaign_if_due(state: RaftState, now: Instant) -> None:
    """Start a pre-vote if the election timeout has expired and this node may campaign.

    The pre-vote is postponed while an earlier election may still be waiting for slow disks.
    """
    if not isinstance(state.role, Leader) and now >= state.election_at:
        if now < (until := max(state.yield_until, _awaits_votes_until(state, now))):
            state.election_at = until
        elif state.is_loading:
            state.become_follower(state.term, None, now)
            state.election_at = FOREVER
        else:
            if state.eligible and _may_stand(state):
                start_pre_vote(state, now)
            else:
                state.become_follower(state.term, None, now)
                state.reset_election_timer(now)
            _offer_to_lead(state)


def _offer_to_lead(state: RaftState) -> None:
    """Send a pre-vote that claims an empty log to each peer that this node does not ask for a vote.

    The peers come from the handshakes, because the configuration may lack a peer or name its previous volume.
    """
    if not state.eligible or other_clusters.open_question(state) is not None:
        return
    asked = state.configuration.all_voters if state.may_campaign else ()
    term = Term(state.term + 1)
    for peer, process in state.accepted.items():
        if not (peer in asked and state.is_current_member(peer)):
            state.send(VoteRequest(state.me, peer, term, process.incarnation, NO_INDEX, NO_TERM, pre_vote=True))


def _may_stand(state: RaftState) -> bool:
    return state.may_campaign and not state.is_loading and other_clusters.open_question(state) is None


def _campaign_if_blocking(state: RaftState, candidate: MemberId, now: Instant) -> None:
    """Record that this ineligible node has turned down `candidate` for its shorter log, and campaign if that lasts."""
    if candidate not in state.configuration.all_voters or not state.is_current_member(candidate):
        return
    state.turning_down_since = min(state.turning_down_since, now)
    minimum = state.config.minimum_election_timeout
    spread = state.config.maximum_election_timeout - minimum  # an eligible voter may time out this much later
    due_at = max(state.turning_down_since + max(minimum, spread), state.yield_until)
    if now >= due_at and isinstance(state.role, Follower) and _may_stand(state):
        state.turning_down_since = now
        start_pre_vote(state, now, on_behalf_of=candidate)


def resume_after_loading(state: RaftState) -> None:
    """Make the election due, if this node has postponed one while it loaded its snapshot."""
    if state.election_at == FOREVER:
        state.election_at = state.now


def _awaits_votes_until(state: RaftState, now: Instant) -> Instant:
    """Return the time at which this candidate stops waiting for voters with slow disks. Return `NEVER` if this node is
    not a candidate.

    The deadline moves later while the candidate's own write is in progress. Voters' disks are assumed to be at least as
    slow as this node's disk, because their measurements may be out of date.
    """
    if not isinstance(state.role, Candidate):
        return NEVER
    own = _own_sync_time(state, now)
    return state.role.started_at + min(2 * (own + max(own, state.role.voters_sync_time)), MAX_DISK_ALLOWANCE)


def leader_connection_lost(state: RaftState, peer: MemberId, now: Instant) -> None:
    """Handle a broken connection to `peer`. If `peer` is the leader and this node is a voter, schedule an early
    election.

    The election still waits until this node stops refusing votes, because the leader may be alive.
    """
    if isinstance(state.role, Follower) and state.role.leader == peer and state.is_voter:
        _campaign_in_turn(state, peer, now)


def leader_crashed(state: RaftState, leader: MemberId, now: Instant) -> None:
    """Forget the crashed leader and, if this node is a voter, schedule an early election.

    This applies only to followers. A candidate, such as the target of a leadership transfer, continues its election.
    """
    if isinstance(state.role, Follower):
        state.become_follower(state.term, None, now)
        if state.is_voter:
            _campaign_in_turn(state, leader, now)


def _campaign_in_turn(state: RaftState, lost: MemberId, now: Instant) -> None:
    """Schedule an early election after the loss of the leader `lost`."""
    turn = _rank(state, lost) * TURN + _own_sync_time(state, now)
    state.election_at = min(state.election_at, max(now, state.refuse_votes_until) + turn)


def _rank(state: RaftState, lost: MemberId) -> int:
    """Return this node's zero-based position in the sorted list of voter names. The former leader `lost` is not
    counted.
    """
    return [voter for voter in state.configuration.all_voters if voter != lost].index(state.me)


def _own_sync_time(state: RaftState, now: Instant) -> Milliseconds:
    return min(state.outbox.sync_time(now), MAX_DISK_ALLOWANCE)


def _schedule_next_attempt(state: RaftState, now: Instant, patience: int = 1) -> None:
    """Set the election timer for another attempt, in case the current election fails.

    Shortly after a leader crash, the timeout may be shorter than usual. It is then at least `patience` times the time
    since the crash was detected, so that elections also succeed on slow networks.
    """
    state.reset_election_timer(now)
    evidence = state.crash_evidence
    if evidence.crashed is not None and state.is_voter and crash_evidence.is_recent(state, now):
        turn = (len(state.configuration.all_voters) + _rank(state, evidence.crashed.member)) * TURN
        next_attempt = now + max(turn, patience * (now - evidence.known_at)) + _own_sync_time(state, now)
        state.election_at = min(state.election_at, max(next_attempt, state.refuse_votes_until))


def start_pre_vote(state: RaftState, now: Instant, on_behalf_of: MemberId | None = None) -> None:
    state.role = PreCandidate(on_behalf_of)
    _schedule_next_attempt(state, now)
    _request_votes(state, Term(state.term + 1), NO_TRANSFER, pre_vote=True)
    _count_vote(state, state.role.votes, state.me, True, now)


def on_timeout_now(state: RaftState, message: TimeoutNow, now: Instant) -> None:
    """Start an election, because the leader is transferring leadership to this node. The pre-vote is skipped."""
    if not transfer.may_campaign_now(state, message, now):
        state.count_ignored("timeout-now")
        return
    state.become_follower(message.term, message.source, now)
    _start_election(state, _own_sync_time(state, now), now, message.transfer_id)


def _start_election(
    state: RaftState, voters_sync_time: Milliseconds, now: Instant, transfer_id: TransferId = NO_TRANSFER
) -> None:
    """Become a candidate in the next term, and request votes.

    `voters_sync_time` is the longest known disk sync time of a voter, in milliseconds.
    """
    on_behalf_of = state.role.on_behalf_of if isinstance(state.role, PreCandidate) else None
    state.role = Candidate(now, voters_sync_time, on_behalf_of)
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
    """Return whether `response` is from a voter, and its term fits this node's current pre-vote.

    A granted pre-vote must carry the next term. A refusal carries the voter's own term, which may be the current term
    or any earlier one.
    """
    if response.source not in state.configuration.all_voters:
        return False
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
        case Candidate(on_behalf_of=on_behalf_of) if result is VoteResult.WON:
            state.elections["won"] += 1
            _become_leader(state, on_behalf_of, now)
        case PreCandidate():
            state.elections["pre-vote-lost"] += 1
            state.role = Follower(None)
        case _:
            state.elections["lost"] += 1
            state.role = Follower(None)


def _become_leader(state: RaftState, on_behalf_of: MemberId | None, now: Instant) -> None:
    """Become the leader, append an empty entry, and send the first heartbeat.

    The empty entry is needed because entries of earlier terms can only be committed together with an entry of the
    current term (Raft paper §5.4.2).
    """
    first = Index(state.log.last_index + 1)
    leader = Leader(now, first)
    state.role = leader
    reconfiguration.track_new_peers(state, leader, now)
    state.end_election()
    state.log.append([Entry(first, state.term, EntryKind.NOOP)])
    replication.send_round(state, leader, now)
    if on_behalf_of is not None:
        leader.only_passes_on_log = True
        transfer.begin(state, leader, on_behalf_of, now)
    state.count_leader_change()


def on_vote_request(state: RaftState, request: VoteRequest, now: Instant) -> None:
    """Grant or refuse a vote or pre-vote."""
    if request.incarnation != state.identity.incarnation:
        state.count_ignored("incarnation")
        return
    refusal_remaining = transfer.vote_refusal_remaining(state, request, now)
    if refusal_remaining > 0 and request.term >= state.term and not _repeats_granted_vote(state, request):
        _answer(state, request, now, granted=False, refusal_remaining=refusal_remaining)
    elif request.pre_vote:
        is_up_to_date = state.log.is_up_to_date(request.last_index, request.last_term)
        granted = request.term > state.term and is_up_to_date
        if granted and isinstance(state.role, PreCandidate) and request.source < state.me:
            state.role = Follower(None)
            _schedule_next_attempt(state, now, ELECTION_PATIENCE)
        _answer(state, request, now, granted=granted)
        if not state.eligible and not is_up_to_date and refusal_remaining == 0:
            _campaign_if_blocking(state, request.source, now)
    else:
        if request.term > state.term:
            state.become_follower(request.term, None, now)
        _answer(state, request, now, granted=_grant_vote(state, request, now))


def _repeats_granted_vote(state: RaftState, request: VoteRequest) -> bool:
    """Return whether this node has already voted for the requesting candidate in this term.

    Such a vote may be confirmed again even while this node refuses new votes.
    """
    return not request.pre_vote and request.term == state.term and state.vote == request.source


def _grant_vote(state: RaftState, request: VoteRequest, now: Instant) -> bool:
    """Vote for the candidate if that is allowed, and return whether the vote is granted.

    A node votes for one candidate per term, and only if that candidate's log is at least as up-to-date as its own (Raft
    paper §5.4.1).
    """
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
