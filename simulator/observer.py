"""Checks the invariants after every step of a simulation.

Each check examines only what the step changed on the machine that ran it, so the cost of a check does not grow with the
length of the run. Unlike a node, the observer can read every disk, and remembers every commit, leader and response.
"""

from collections.abc import Sequence

from raftq_k8s.node.exclusion import describe_differences
from raftq_k8s.node.transport import PeerMessage, ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.lease import quorum_until
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    EntryKind,
    SnapshotChunk,
    SnapshotResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.progress import Follower, Leader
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
    Term,
    TransferId,
)
from raftq_k8s.state.commands import Applied, RevisionMismatch, SessionOpened, TransactionApplied
from simulator.determinism import EventRecorder
from simulator.invariants import Invariant, Violation
from simulator.log_checks import LogChecks
from simulator.machine import MachineHistory, SimulatedMachine, VoteRefusal
from simulator.membership_checks import MembershipChecks
from simulator.session_checks import SessionChecks

MAX_RATE_ERROR = 0.1
"""Largest error of a time computed from another clock, as a fraction of the time in between."""


class TransferChecks:
    """Tracks leadership transfers through the messages of all members, and checks the vote requests that they cause."""

    __slots__ = ("_cancelled", "_requested", "forced")

    def __init__(self) -> None:
        self.forced: dict[tuple[Term, MemberId], TransferId] = {}
        """For each term and candidate, the transfer that lets the candidate request votes during a refusal period."""
        self._requested: set[tuple[Term, MemberId, TransferId]] = set()
        self._cancelled: dict[Term, list[tuple[int, TransferId]]] = {}
        """By term, the first round that announces the cancellation of each transfer."""

    def record_timeout_now(self, message: TimeoutNow) -> None:
        self._requested.add((message.term, message.destination, message.transfer_id))

    def check_forced_vote(self, request: VoteRequest) -> None:
        if request.transfer_id == NO_TRANSFER:
            return
        if (request.term - 1, request.source, request.transfer_id) not in self._requested:
            raise Violation(
                Invariant.ONE_LEASE_HOLDER,
                f"{request.source} requests votes in term {request.term} for a leadership transfer that no leader "
                "requested",
            )
        self.forced[request.term, request.source] = request.transfer_id

    def record_cancelled(self, append: AppendEntries | SnapshotChunk) -> None:
        if append.cancelled_transfer == NO_TRANSFER:
            return
        cancelled = self._cancelled.setdefault(append.term, [])
        if not cancelled or cancelled[-1][1] < append.cancelled_transfer:
            cancelled.append((append.round, append.cancelled_transfer))

    def latest_cancelled(self, term: Term, acknowledged: int) -> TransferId:
        """The last transfer that a member which acknowledges this round knows to be cancelled."""
        cancelled = self._cancelled.get(term)
        if not cancelled:
            return NO_TRANSFER
        return max((transfer for round_, transfer in cancelled if round_ <= acknowledged), default=NO_TRANSFER)


class ClusterObserver:
    def __init__(self, events: EventRecorder) -> None:
        self.history_digest = 0
        """Digest of every step so far. The same seed gives the same digest on every computer."""
        self.leader_of: dict[Term, MemberId] = {}
        self.ineligible_terms: set[Term] = set()
        """Terms whose winner may not lead, and must only pass on its log."""
        self.agreed_index = 0
        """Highest index at which a member has found its checksum equal to a leader's."""
        self.sessions = SessionChecks(events)
        self.memberships = MembershipChecks()
        self.logs = LogChecks(self.memberships, self.sessions)
        self._events = events
        self._leading: list[SimulatedMachine] = []
        self._established_term = NO_TERM
        self._elected_at: dict[Term, Instant] = {}
        """When the leader of each term was elected, in global time."""
        self._last_elected_term = NO_TERM
        self._transfers = TransferChecks()

    # ----------------------------------------------------------------------------------------------- starts and crashes

    def started(self, machine: SimulatedMachine) -> None:
        machine.history.reset_process()
        machine.history.term, machine.history.vote = machine.disk.hard_state.term, machine.disk.hard_state.vote
        self.logs.started(machine)
        raft = machine.raft
        if (
            raft is not None
            and raft.refuse_votes_until < machine.history.refuses_votes_until
            and not machine.disk.is_old_copy
        ):
            left = machine.history.refuses_votes_until - max(machine.clock, raft.refuse_votes_until)
            if left > 0:
                raise Violation(
                    Invariant.ONE_LEASE_HOLDER,
                    f"{machine.name} restarts and forgets the remaining {left:.1f} ms of its vote refusal period",
                )

    def crashed(self, machine: SimulatedMachine) -> None:
        if machine in self._leading:
            self._leading.remove(machine)

    # ------------------------------------------------------------------------------------------------- after every step

    def check_step(self, machine: SimulatedMachine) -> None:
        raft = machine.raft
        if raft is None:
            return
        history = machine.history
        term, commit, role = raft.term, raft.commit, raft.role
        self.history_digest = hash(
            (self.history_digest, self._events.now, machine.number, term, commit, raft.log.last_index)
        )
        if term != history.term:
            if term < history.term:
                raise Violation(
                    Invariant.STATE_MACHINE_SAFETY,
                    f"the term of {history.name} decreases from {history.term} to {term}",
                )
            history.term, history.vote = term, None
        if raft.vote != history.vote:
            if history.vote is not None:
                raise Violation(
                    Invariant.ELECTION_SAFETY,
                    f"{history.name} votes for {history.vote} and for {raft.vote} in term {term}",
                )
            history.vote = raft.vote
            if raft.vote == machine.name:
                history.candidacy = (term, self._vote_refusal(machine))
            elif raft.vote is not None:
                self._check_refusal(machine, term, raft.vote, self._vote_refusal(machine))
        if raft.fenced is not None and raft.fenced.kind == "rolled-back" and not machine.disk.is_old_copy:
            raise Violation(Invariant.MEMBERSHIP_SAFETY, f"a good volume counts as rolled back: {raft.fenced.reason}")
        if differences := raft.comparison.differences:
            raise Violation(Invariant.EQUAL_CHECKSUMS, f"{history.name} reports: {describe_differences(differences)}")
        self.agreed_index = max(self.agreed_index, raft.comparison.agreed_index)
        if commit != history.commit:
            self.logs.check_commit(machine, raft)
        # A candidate that becomes ineligible may finish its election, as a leader may finish its term.
        history.may_lead = machine.eligible or (history.may_lead and type(role) is not Follower)
        if role is not history.role:
            if type(history.role) is Leader:
                self._leading.remove(machine)
            history.role = role
            if type(role) is Leader:
                self._elected(machine, raft, history)
            elif type(role) is not Follower:
                self.memberships.check_candidate(machine, raft.term, raft.commit)
        if type(role) is Leader:
            self._check_leader(machine, raft, role, history)

    def _vote_refusal(self, machine: SimulatedMachine) -> VoteRefusal:
        history, now = machine.history, machine.clock
        return VoteRefusal(
            history.refuses_votes_until - now, history.refuses_all_votes_until - now, history.cancelled_transfer
        )

    def _check_refusal(self, machine: SimulatedMachine, term: Term, candidate: MemberId, refusal: VoteRefusal) -> None:
        """A member refuses votes within its refusal period, except for the target of a transfer that is not
        cancelled."""
        transfer = self._transfers.forced.get((term, candidate))
        passes = transfer is not None and (term - 1, transfer) > refusal.cancelled_transfer
        left = refusal.strict_remaining if passes else refusal.remaining
        if left > 0:
            raise Violation(
                Invariant.ONE_LEASE_HOLDER,
                f"{machine.name} votes for {candidate} in term {term}, {left:.1f} ms before the end of its vote "
                "refusal period",
            )

    def _elected(self, machine: SimulatedMachine, raft: RaftState, history: MachineHistory) -> None:
        self._record_leader(raft.term, machine.name)
        self._elected_at.setdefault(raft.term, self._events.now)
        self._last_elected_term = max(self._last_elected_term, raft.term)
        if not history.may_lead:
            self.ineligible_terms.add(raft.term)
        history.established = False
        history.leader_last_index = NO_INDEX
        self.logs.check_elected(machine, raft)
        self.memberships.check_elected(machine, raft.term)
        if raft.snapshot is not None and machine.driver.applied_index < raft.snapshot.index:
            raise Violation(Invariant.LIVENESS, f"{machine.name} is elected while it still loads its snapshot")
        self._leading.append(machine)

    def _record_leader(self, term: Term, name: MemberId) -> None:
        first = self.leader_of.setdefault(term, name)
        if first != name:
            raise Violation(Invariant.ELECTION_SAFETY, f"{first} and {name} are both leaders in term {term}")

    def _check_leader(self, machine: SimulatedMachine, raft: RaftState, role: Leader, history: MachineHistory) -> None:
        last = raft.log.last_index
        if last != history.leader_last_index:
            if last < history.leader_last_index or (
                history.leader_last_index > raft.log.base
                and raft.log.term_at(history.leader_last_index) != history.leader_last_term
            ):
                raise Violation(
                    Invariant.LEADER_APPEND_ONLY,
                    f"{machine.name}, the leader of term {raft.term}, changes its own log at index "
                    f"{history.leader_last_index}",
                )
            history.leader_last_index, history.leader_last_term = last, raft.log.last_term
        if not history.established and raft.commit >= role.first_index:
            history.established = True
            if raft.term <= self._established_term:
                raise Violation(
                    Invariant.ONE_LEASE_HOLDER,
                    f"{machine.name} issues the fencing token {raft.term}, which is not higher than the earlier "
                    f"fencing token {self._established_term}",
                )
            self._established_term = raft.term
        self.memberships.check_leader(machine, raft.term, raft.commit)
        if history.established and raft.term < self._last_elected_term:
            self._check_quorum_contact(machine, raft, role)
        if len(self._leading) > 1:
            self._check_leases()
        if raft.term in self.ineligible_terms:
            self._check_reports_no_leader(machine, raft)

    def _check_reports_no_leader(self, machine: SimulatedMachine, raft: RaftState) -> None:
        for report in (raft.leadership, machine.driver.leadership):
            if report.term == raft.term and (report.role == "leader" or report.leader or report.established):
                raise Violation(Invariant.ELIGIBILITY, f"{machine.name} may not lead, but reports {report}")

    def _check_quorum_contact(self, machine: SimulatedMachine, raft: RaftState, leader: Leader) -> None:
        """Check that no leader of a later term was elected before `quorum_until` minus one vote refusal period.

        This holds even if votes were granted during a refusal period, because a quorum acknowledged a round after that
        time and was still in the leader's term. The check allows a margin for clocks that change their rate.
        """
        period = machine.config.vote_refusal_period
        since = machine.to_global_time(quorum_until(raft, leader) - period) - MAX_RATE_ERROR * period
        later = min((at, term) for term, at in self._elected_at.items() if term > raft.term)
        if later[0] < since:
            raise Violation(
                Invariant.QUORUM_CONTACT,
                f"{machine.name}, the leader of term {raft.term}, assumes that a quorum still followed it at "
                f"{since:.1f} ms, but the leader of term {later[1]} was elected at {later[0]:.1f} ms",
            )

    def _check_leases(self) -> None:
        """While a leader holds a lease, no leader of a higher term may exist."""
        now = self._events.now
        newest = max(self._leading, key=lambda machine: machine.history.term)
        for machine in self._leading:
            if machine is newest:
                continue
            until = lease_end(machine)
            if until > now:
                raise Violation(
                    Invariant.ONE_LEASE_HOLDER,
                    f"{machine.name} holds the leader lease of term {machine.history.term} for another "
                    f"{until - now:.1f} ms, but {newest.name} is already the leader of term {newest.history.term}",
                )

    def timer_fired(self, machine: SimulatedMachine) -> None:
        """Check that a leader whose quorum has fallen silent has stepped down, once its timer has fired."""
        raft = machine.raft
        if raft is not None and isinstance(raft.role, Leader) and quorum_until(raft, raft.role) <= machine.clock:
            raise Violation(
                Invariant.ONE_LEASE_HOLDER,
                f"{machine.name} is still the leader of term {raft.term}, although it has not heard from a quorum in "
                "time",
            )

    # ------------------------------------------------------------------------------------------------- writes and sends

    def check_write(self, machine: SimulatedMachine, write: Write) -> None:
        self.logs.check_write(machine, write)
        for entry in write.entries:
            if entry.term in self.ineligible_terms and entry.kind is not EntryKind.NOOP:
                raise Violation(
                    Invariant.ELIGIBILITY,
                    f"{self.leader_of[entry.term]} may not lead in term {entry.term}, but accepts entry {entry.index}",
                )

    def check_messages(self, machine: SimulatedMachine, messages: Sequence[PeerMessage]) -> None:
        """Check that everything that the messages say is on the machine's disk."""
        disk = machine.disk
        synced = disk.hard_state.term
        for message in messages:
            match message:
                case AppendEntries():
                    self._transfers.record_cancelled(message)
                    self._record_leader(message.term, machine.name)
                    if message.term > synced:
                        raise Violation(
                            Invariant.DURABLE_BEFORE_REPLY,
                            f"{machine.name} acts as the leader of term {message.term}, but the term on its disk is "
                            f"{synced}",
                        )
                case AppendResponse():
                    self._check_append_response(machine, message, synced)
                case SnapshotChunk():
                    self._transfers.record_cancelled(message)
                    self._record_leader(message.term, machine.name)
                    if message.term > synced:
                        raise Violation(
                            Invariant.DURABLE_BEFORE_REPLY,
                            f"{machine.name} acts as the leader of term {message.term}, but the term on its disk is "
                            f"{synced}",
                        )
                case SnapshotResponse():
                    self._check_snapshot_response(machine, message, synced)
                case VoteRequest(pre_vote=False):
                    self._transfers.check_forced_vote(message)
                    self._check_vote(machine, message.term, machine.name)
                    self._check_candidacy(machine, message.term)
                case TimeoutNow():
                    self._transfers.record_timeout_now(message)
                case VoteResponse(pre_vote=False, granted=True):
                    self._check_vote(machine, message.term, message.destination)
                case VoteResponse(granted=False):
                    if message.term > synced:
                        raise Violation(
                            Invariant.DURABLE_BEFORE_REPLY,
                            f"{machine.name} refuses a vote in term {message.term}, but the term on its disk is "
                            f"{synced}",
                        )
                case _:
                    pass

    def _check_candidacy(self, machine: SimulatedMachine, term: Term) -> None:
        """Check a candidate's vote for itself against the refusal period that applied when its candidacy began.

        The check has to wait for the vote request, which shows whether a leadership transfer caused the candidacy.
        """
        decided_in, refusal = machine.history.candidacy
        if decided_in == term:
            self._check_refusal(machine, term, machine.name, refusal)

    def _check_vote(self, machine: SimulatedMachine, term: Term, candidate: MemberId) -> None:
        hard_state = machine.disk.hard_state
        voted = (hard_state.term, hard_state.vote) == (term, candidate)
        if not voted and hard_state.term <= term:
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} votes for {candidate} in term {term}, but its disk holds a vote for {hard_state.vote} "
                f"in term {hard_state.term}",
            )
        self.memberships.record_vote(machine, term, candidate)

    def _check_append_response(self, machine: SimulatedMachine, response: AppendResponse, synced: Term) -> None:
        self._record_promise(machine, response, synced)
        if not response.success or response.term < synced:
            return
        disk, raft = machine.disk, machine.raft
        term = raft.log.term_at(response.index) if raft is not None and raft.term == response.term else None
        held = disk.last_index >= response.index
        if not held or (term and disk.contents.term_at(response.index) not in (None, term)):
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} acknowledges entry {response.index}, but its disk holds entries up to index "
                f"{disk.last_index}" + (" with a different entry at the acknowledged index" if held else ""),
            )

    def _check_snapshot_response(self, machine: SimulatedMachine, response: SnapshotResponse, synced: Term) -> None:
        self._record_promise(machine, response, synced)
        if response.term < synced:
            return
        contents, index, raft = machine.disk.contents, response.index, machine.raft
        received = contents.incomplete_snapshot
        synced_enough = contents.last_index >= index
        if not response.installed:
            # The member's own snapshot may have replaced the received chunks. Its log then has all the entries.
            is_superseded = synced_enough and raft is not None and raft.commit >= index
            is_received = response.offset == 0 or received is None or received >= (index, response.offset)
            synced_enough = is_superseded or is_received
        if not synced_enough:
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} acknowledges {response.offset} bytes of the snapshot at index {index}"
                + (" (the complete snapshot)" if response.installed else "")
                + f", but its disk holds a log up to index {contents.last_index} and this partial snapshot "
                f"(index, bytes): {received}",
            )

    def _record_promise(
        self, machine: SimulatedMachine, response: AppendResponse | SnapshotResponse, synced: Term
    ) -> None:
        disk = machine.disk
        if response.term > synced:
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} responds in term {response.term}, but the term on its disk is {synced}",
            )
        if response.vote_refusal_period > disk.hard_state.longest_refusal_period:
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} promises to refuse votes for {response.vote_refusal_period:g} ms, but the refusal "
                f"period on its disk is {disk.hard_state.longest_refusal_period:g} ms",
            )
        raft = machine.raft
        if raft is not None and raft.refuse_votes_until > machine.history.refuses_votes_until:
            machine.history.refusals[raft.crash_evidence.heard] = raft.refuse_votes_until
        if cancelled := self._transfers.latest_cancelled(response.term, response.round):
            machine.history.cancelled_transfer = max(machine.history.cancelled_transfer, (response.term, cancelled))

    def check_answer(self, command: bytes, outcome: ProposalOutcome) -> None:
        """Check the outcome of a command, as its client is told."""
        index = self.logs.index_of(command)
        if isinstance(outcome, ProposalRejected):
            if index is not None:
                raise Violation(
                    Invariant.EXACTLY_ONCE,
                    f"a client is told that its command was rejected, but the command is committed at index {index}",
                )
            self.logs.outcomes[command] = "refused"
        elif isinstance(outcome, ProposalUnknown):
            self.logs.outcomes[command] = "unknown"
        else:
            if self.sessions.is_session_command(command):
                self.sessions.check_answer(command, index, outcome)
            elif index is None or index != _revision(outcome, index):
                raise Violation(
                    Invariant.DURABLE_BEFORE_REPLY,
                    f"a client receives {outcome}, which does not match the index at which its command is committed: "
                    f"{index}",
                )
            self.logs.outcomes[command] = "applied"

    def effective_index(self, command: bytes) -> Index | None:
        """Log index at which the command took effect."""
        if self.sessions.is_session_command(command):
            return self.sessions.effective_index(command)
        return self.logs.index_of(command)


def _revision(outcome: ProposalOutcome, otherwise: Index) -> int:
    match outcome:
        case Applied(revision) | TransactionApplied(revision) | RevisionMismatch(revision) | SessionOpened(revision):
            return revision
        case _:
            return otherwise


def lease_end(machine: SimulatedMachine) -> Instant:
    """End of the leader lease that this machine holds, in global time."""
    consensus = machine.consensus
    until = consensus.lease_until if consensus is not None else None
    if until is None:
        return NEVER
    return until if until == FOREVER else machine.to_global_time(until)
