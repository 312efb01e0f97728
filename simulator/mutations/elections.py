"""Bugs in elections, leader leases and leadership transfers."""

from copy import replace
from typing import Any

import msgspec

from raftq_k8s.raft import consensus, crash_evidence, election, lease, quorum, replication, transfer
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.membership import Identity
from raftq_k8s.raft.messages import AppendEntries, AppendResponse, SnapshotResponse, VoteRequest
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, NEVER, Index, Instant, MemberId, Milliseconds, Term, TransferId
from simulator import network
from simulator.invariants import Invariant
from simulator.mutations.fault_plans import (
    clocks_apart,
    ineligible_member_ahead,
    late_transfer_target,
    mixed_lease_reads,
    restart_after_lowered_timeout,
    restart_before_crash,
    restart_before_transfer,
    survivor_behind_ineligible_member,
    survivor_missed_promotion,
    without_lease_reads,
)
from simulator.mutations.registry import Mutation, mutation, register

# ------------------------------------------------------------------------------------------------------------ elections


@mutation(
    "half-is-enough", Invariant.ELECTION_SAFETY, "exactly half of the voters count as a quorum", quorum.majority, seed=1
)
def _half_is_enough(voters: int) -> int:
    return (voters + 1) // 2


@mutation(
    "two-votes-a-term",
    Invariant.ELECTION_SAFETY,
    "a voter grants every vote request of a term",
    election._grant_vote,
    seed=3,
)
def _grant_again(state: RaftState, request: VoteRequest, now: Instant) -> bool:
    if request.term < state.term or not state.log.is_up_to_date(request.last_index, request.last_term):
        return False
    state.vote = request.source
    state.save_hard_state()
    state.reset_election_timer(now)
    return True


_consensus_init = consensus.Consensus.__init__


@mutation(
    "forget-the-vote",
    Invariant.ELECTION_SAFETY,
    "a member forgets its vote when it restarts",
    consensus.Consensus.__init__,
    seed=1,
)
def _forget_vote(self: consensus.Consensus, identity: Any, restored: Any, config: Any, seed: int, now: float) -> None:
    forgotten = replace(restored.hard_state, vote=None)
    _consensus_init(self, identity, replace(restored, hard_state=forgotten), config, seed, now)


@mutation(
    "forget-the-term",
    Invariant.LOG_MATCHING,
    "a member forgets its term when it restarts",
    consensus.Consensus.__init__,
    seed=1,
)
def _forget_term(self: consensus.Consensus, identity: Any, restored: Any, config: Any, seed: int, now: float) -> None:
    forgotten = replace(restored.hard_state, term=Term(0), vote=None)
    _consensus_init(self, identity, replace(restored, hard_state=forgotten), config, seed, now)


@mutation(
    "skip-log-comparison",
    Invariant.LEADER_COMPLETENESS,
    "a voter votes for a candidate whose log is out of date",
    Log.is_up_to_date,
    seed=53,
)
def _accept_any_log(self: Log, last_index: Index, last_term: Term) -> bool:
    return True


@mutation(
    "only-last-term-counts",
    Invariant.LEADER_COMPLETENESS,
    "a voter compares the last terms of logs, but not their lengths",
    Log.is_up_to_date,
    seed=19,
)
def _accept_any_length(self: Log, last_index: Index, last_term: Term) -> bool:
    return last_term >= self.last_term


@mutation("never-campaign", Invariant.LIVENESS, "no follower becomes a candidate", election.campaign_if_due)
def _never_campaign(state: RaftState, now: Instant) -> None:
    state.election_at = now + 1000.0


_campaign_if_due = election.campaign_if_due


@mutation(
    "campaign-while-loading",
    Invariant.LIVENESS,
    "a member campaigns while it loads its snapshot",
    election.campaign_if_due,
    faults=("slow-load",),
    frequency=4.0,
)
def _campaign_while_loading(state: RaftState, now: Instant) -> None:
    _campaign_if_due(state, now)
    if state.election_at == FOREVER and state.may_campaign:
        election.start_pre_vote(state, now)


@mutation(
    "no-campaign-after-loading",
    Invariant.LIVENESS,
    "a member forgets the election that it postponed while it loaded its snapshot",
    election.resume_after_loading,
    faults=("slow-load",),
    frequency=4.0,
)
def _forget_postponed_election(state: RaftState) -> None:
    pass


# --------------------------------------------------------------------------------------------------- ineligible members


@mutation(
    "ineligible-blocks-election",
    Invariant.LIVENESS,
    "a member that may not lead never passes on its longer log",
    election._campaign_if_blocking,
    adjust_plan=survivor_behind_ineligible_member,
)
def _keep_blocking(state: RaftState, candidate: MemberId, now: Instant) -> None:
    pass


@mutation(
    "no-offer-to-lead",
    Invariant.LIVENESS,
    "a member that has missed a membership change never asks the voter that may not lead",
    election._offer_to_lead,
    adjust_plan=survivor_missed_promotion,
)
def _ask_only_known_voters(state: RaftState) -> None:
    pass


_become_leader = election._become_leader


@mutation(
    "ineligible-reports-leadership",
    Invariant.ELIGIBILITY,
    "a member that only passes on its log reports that it is the leader",
    election._become_leader,
    adjust_plan=ineligible_member_ahead,
)
def _lead_during_transfer(state: RaftState, on_behalf_of: MemberId | None, now: Instant) -> None:
    _become_leader(state, on_behalf_of, now)
    assert isinstance(state.role, Leader)
    state.role.only_passes_on_log = False


@mutation(
    "eligibility-ignored",
    Invariant.ELIGIBILITY,
    "a member that may not lead campaigns like any other",
    consensus.Consensus.set_eligible,
    adjust_plan=ineligible_member_ahead,
)
def _stay_eligible(self: consensus.Consensus, eligible: bool, now: Instant) -> None:
    pass


# --------------------------------------------------------------------------------------------------------------- leases

register(
    Mutation(
        "lease-too-long",
        Invariant.ONE_LEASE_HOLDER,
        "a leader lease lasts longer than the vote refusal period",
        (((lease, "DRIFT_ALLOWANCE"), 1.5),),
        seed=46,
    )
)
register(
    Mutation(
        "no-drift-allowance",
        Invariant.ONE_LEASE_HOLDER,
        "a leader lease makes no allowance for clock drift",
        (((lease, "DRIFT_ALLOWANCE"), 1.0),),
        adjust_plan=clocks_apart,
    )
)


@mutation(
    "refusal-period-ignored",
    Invariant.ONE_LEASE_HOLDER,
    "a voter votes within its vote refusal period",
    lease.vote_refusal_remaining,
    seed=1,
)
def _no_refusal_period(state: RaftState, now: Instant) -> Milliseconds:
    return 0.0


@mutation(
    "restart-forgets-promise",
    Invariant.ONE_LEASE_HOLDER,
    "a restart ends the vote refusal period",
    lease.refuse_votes_after_restart,
    faults=("bridge", "partition", "crash"),
    frequency=3.0,
    seed=3,
)
def _forget_refusal_period(state: RaftState, now: Instant) -> None:
    state.refuse_votes_until = NEVER
    state.reset_election_timer(now)


@mutation(
    "period-lowered-too-early",
    Invariant.ONE_LEASE_HOLDER,
    "a member stores a shorter vote refusal period while an earlier promise still lasts",
    lease.lower_stored_period,
    adjust_plan=restart_after_lowered_timeout,
)
def _lower_period_at_once(state: RaftState, now: Instant) -> None:
    _lower_stored_period(state, FOREVER)


_lower_stored_period = lease.lower_stored_period


@mutation(
    "period-never-lowered",
    Invariant.LIVENESS,
    "a member keeps the longest vote refusal period that it has ever used",
    lease.lower_stored_period,
    adjust_plan=restart_after_lowered_timeout,
)
def _keep_longest_period(state: RaftState, now: Instant) -> None:
    pass


@mutation(
    "no-step-down",
    Invariant.ONE_LEASE_HOLDER,
    "a leader without a quorum stays leader",
    lease.step_down_without_quorum,
    seed=1,
)
def _never_step_down(state: RaftState, now: Instant) -> None:
    pass


# ------------------------------------------------------------------------------------------------------- crash evidence


@mutation(
    "trust-a-timeout",
    Invariant.ONE_LEASE_HOLDER,
    "a connection timeout counts as evidence that the leader crashed",
    network.is_crash_evidence,
    faults=("partition", "bridge"),
    seed=8,
)
def _trust_timeouts(result: network.DialResult) -> bool:
    return result is not network.DialResult.ANSWERED


@mutation(
    "evidence-about-anyone",
    Invariant.ONE_LEASE_HOLDER,
    "evidence that any process crashed, not only the leader, ends the vote refusal period",
    crash_evidence.accept,
    faults=("crash", "refuse", "transfer"),
    frequency=3.0,
    adjust_plan=without_lease_reads,
    seed=13,
)
def _accept_any_evidence(state: RaftState, process: Identity, now: Instant) -> bool:
    state.refuse_votes_until = min(state.refuse_votes_until, state.crash_evidence.earlier_refusals_until)
    return not isinstance(state.role, Leader)


@mutation(
    "evidence-ends-restart-refusal",
    Invariant.ONE_LEASE_HOLDER,
    "evidence of a crash also ends the vote refusal period that follows a restart",
    crash_evidence.accept,
    adjust_plan=restart_before_crash,
    seed=23,
)
def _end_restart_refusal(state: RaftState, process: Identity, now: Instant) -> bool:
    state.crash_evidence.earlier_refusals_until = NEVER
    return _accept_evidence(state, process, now)


_accept_evidence = crash_evidence.accept


@mutation(
    "lease-without-firm-refusals",
    Invariant.ONE_LEASE_HOLDER,
    "the leader lease relies on vote refusals that evidence of a crash can end early",
    lease._record_acknowledgement,
    faults=("refuse",),
    frequency=6.0,
    adjust_plan=mixed_lease_reads,
    seed=24,
)
def _count_any_refusal(
    state: RaftState, leader: Leader, response: AppendResponse | SnapshotResponse, now: Instant
) -> None:
    _record_acknowledgement(state, leader, msgspec.structs.replace(response, firm=True), now)


_record_acknowledgement = lease._record_acknowledgement


@mutation(
    "quorum-counted-too-long",
    Invariant.QUORUM_CONTACT,
    "a leader relies on its quorum for three vote refusal periods instead of one",
    lease.quorum_until,
    faults=("partition", "refuse"),
    frequency=2.0,
    seed=1,
)
def _lead_on(state: RaftState, leader: Leader) -> Instant:
    return _quorum_until(state, leader) + 2 * state.config.vote_refusal_period


_quorum_until = lease.quorum_until


@mutation(
    "acknowledge-deposed-leader",
    Invariant.QUORUM_CONTACT,
    "a voter in a later term still acknowledges the heartbeats of an earlier leader",
    replication._reject,
    faults=("partition", "refuse", "transfer"),
    frequency=3.0,
    seed=17,
)
def _acknowledge_anyway(state: RaftState, append: AppendEntries, hint_index: Index, hint_term: Term) -> None:
    period = state.config.vote_refusal_period
    state.send(
        AppendResponse(
            state.me,
            append.source,
            append.term,
            append.round,
            False,
            append.previous_index,
            hint_index,
            hint_term,
            period,
        )
    )


# ------------------------------------------------------------------------------------------------------------ transfers


@mutation(
    "cancelled-vote-forced",
    Invariant.ONE_LEASE_HOLDER,
    "vote requests for a cancelled transfer still bypass the vote refusal period",
    transfer._is_cancelled,
    faults=("transfer",),
    frequency=3.0,
    adjust_plan=late_transfer_target,
    seed=2,
)
def _never_cancelled(state: RaftState, term: Term, id_: TransferId) -> bool:
    return False


@mutation(
    "restarted-vote-forced",
    Invariant.ONE_LEASE_HOLDER,
    "a restarted voter immediately grants votes for transfers, which may have been cancelled",
    lease.restart_refusal_remaining,
    adjust_plan=restart_before_transfer,
)
def _no_refusal_after_start(state: RaftState, now: Instant) -> Milliseconds:
    return 0.0


@mutation(
    "lease-kept-in-transfer",
    Invariant.ONE_LEASE_HOLDER,
    "a leader keeps its leader lease when it starts a leadership transfer",
    lease.lease_until,
    faults=("transfer", "slow-network", "one-way", "pause"),
    frequency=3.0,
    seed=76,
)
def _keep_lease_in_transfer(state: RaftState, leader: Leader) -> Instant:
    return quorum.refused_by_quorum_until({**leader.lease_refusals, state.me: FOREVER}, state.configuration)


@mutation(
    "lease-of-old-rounds",
    Invariant.ONE_LEASE_HOLDER,
    "after a cancelled transfer, the leader lease relies on earlier acknowledgements",
    lease.reset_lease,
    faults=("transfer",),
    frequency=3.0,
    adjust_plan=late_transfer_target,
    seed=29,
)
def _keep_old_rounds(leader: Leader) -> None:
    leader.lease_refusals = dict(leader.refusals)
