"""Bugs in the handling of client requests: replies to commands, client sessions, transactions, terms and reads."""

from collections.abc import Callable, Sequence
from typing import Any

from raftq_k8s.node.proposals import ForwardOrigin, PendingProposals, Proposal
from raftq_k8s.node.reads import PendingReads
from raftq_k8s.node.transport import ForwardRequest, ProposalRejected
from raftq_k8s.raft import reads
from raftq_k8s.raft.progress import Leader, PendingRead, ReadOrigin
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Index, Instant, MemberId, Term
from raftq_k8s.state.commands import Applied, CommandResult, DocumentResult, SessionCommand, Transaction, UnknownSession
from raftq_k8s.state.document import Document
from raftq_k8s.state.sessions import ClientSession, SessionTable, StoredReply
from raftq_k8s.state.transaction import DocumentDraft
from simulator.faults import with_applications
from simulator.invariants import Invariant
from simulator.mutations.fault_plans import datagrams, deposed_unaware
from simulator.mutations.registry import mutation

# -------------------------------------------------------------------------------------------------------------- replies


@mutation(
    "answer-when-proposed",
    Invariant.LINEARIZABILITY,
    "a client receives a success response before its command is committed",
    PendingProposals.proposed,
)
def _answer_at_once(self: PendingProposals, batch: Any, term: Term, first: Index) -> None:
    for offset, (origin, _) in enumerate(batch):
        self.resolve(origin, Applied(int(first + offset), existed=False))


@mutation(
    "stale-leader-answers",
    Invariant.LINEARIZABILITY,
    "a proposal gets the result of whichever entry is committed at its index",
    PendingProposals.committed,
    faults=("partition", "crash", "pause"),
    frequency=2.0,
    seed=6,
)
def _answer_any_term(self: PendingProposals, index: Index, term: Term, result: Any) -> None:
    for proposal in self._take_decided(index):
        self.resolve(proposal.origin, ProposalRejected("not-leader") if result is None else result)


@mutation(
    "forwarded-twice",
    Invariant.EXACTLY_ONCE,
    "a command that is forwarded twice takes effect twice",
    PendingProposals.add_forward,
    faults=("lossy",),
    frequency=3.0,
    adjust_plan=datagrams,
)
def _admit_duplicates(self: PendingProposals, forward: ForwardRequest) -> None:
    self._waiting_forwards.append((ForwardOrigin(forward.source, forward.request_id), forward.command))


@mutation(
    "lost-is-refused",
    Invariant.EXACTLY_ONCE,
    "a forwarded command is reported as rejected when the connection to the leader is lost",
    PendingProposals.peer_lost,
    seed=9,
)
def _refuse_lost(self: PendingProposals, peer: MemberId) -> None:
    for ticket in [ticket for ticket, travelling in self._forwarded.items() if travelling.leader == peer]:
        self.resolve(self._take_forwarded(ticket).token, ProposalRejected("not-leader"))


@mutation(
    "never-answer",
    Invariant.EXACTLY_ONCE,
    "a command gets no response when its deadline passes",
    PendingProposals.expire,
    faults=("lossy",),
    frequency=3.0,
    adjust_plan=datagrams,
)
def _ignore_deadlines(self: PendingProposals, now: Instant) -> None:
    self._deadlines.clear()


# ------------------------------------------------------------------------------------------------------------- sessions


@mutation(
    "reply-not-kept",
    Invariant.EXACTLY_ONCE,
    "a session applies a repeated command again",
    ClientSession.reply_to,
    faults=("break", "lossy", "crash"),
    seed=2,
)
def _no_reply(self: ClientSession, sequence: int) -> StoredReply | None:
    return None


@mutation(
    "use-does-not-count",
    Invariant.EXACTLY_ONCE,
    "a client session expires although it is in use",
    SessionTable._touch,
    faults=("pause",),
    seed=2,
)
def _ignore_use(self: SessionTable, session: ClientSession) -> None:
    self._sessions[session.session] = session


_once = SessionTable.apply_once


@mutation(
    "expired-session-applies",
    Invariant.EXACTLY_ONCE,
    "a command of an expired session is applied",
    SessionTable.apply_once,
    faults=("break", "freeze", "crash"),
    seed=2,
)
def _apply_without_session(self: SessionTable, command: SessionCommand, apply: Callable[[], Any]) -> CommandResult:
    result = _once(self, command, apply)
    return apply() if isinstance(result, UnknownSession) else result


# --------------------------------------------------------------------------------------------------------- transactions

_transact, _change = Document._apply_transaction, DocumentDraft._change


@mutation(
    "half-a-transaction",
    Invariant.LINEARIZABILITY,
    "only the first change of a transaction is made",
    DocumentDraft._change,
)
def _first_step_only(self: DocumentDraft, key: str, value: bytes | None) -> bool:
    if self.steps and self.keys is not None:
        return self.keys.get(key) is not None
    return _change(self, key, value)


@mutation(
    "conditions-ignored", Invariant.LINEARIZABILITY, "a transaction ignores its conditions", Document._apply_transaction
)
def _ignore_conditions(self: Document, index: Index, transaction: Transaction) -> DocumentResult:
    return _transact(self, index, Transaction((), transaction.operations))


# ---------------------------------------------------------------------------------------------- writes that name a term

_add, _reject_outside_of_term = PendingProposals.add, PendingProposals._reject_outside_of_term


@mutation(
    "write-ignores-term",
    Invariant.WRITES_IN_TERM,
    "a write that names a term is handled like any other write",
    PendingProposals.add,
    faults=("transfer",),
    frequency=3.0,
    adjust_plan=with_applications,
    seed=2,
)
def _ignore_term(self: PendingProposals, proposals: Sequence[Proposal]) -> None:
    _add(self, [Proposal(each.token, each.command, each.deadline) for each in proposals])


@mutation(
    "write-checks-only-role",
    Invariant.WRITES_IN_TERM,
    "a leader accepts a write that names an earlier term",
    PendingProposals._reject_outside_of_term,
    faults=("transfer",),
    frequency=3.0,
    adjust_plan=with_applications,
    seed=2,
)
def _check_only_role(self: PendingProposals, term: Term | None) -> None:
    if term is None:
        _reject_outside_of_term(self, term)


@mutation(
    "refused-write-stays-queued",
    Invariant.EXACTLY_ONCE,
    "a write that is rejected because of its term still reaches the log",
    PendingProposals._reject_outside_of_term,
    faults=("transfer",),
    frequency=3.0,
    adjust_plan=with_applications,
    seed=2,
)
def _keep_refused(self: PendingProposals, term: Term | None) -> None:
    waiting = dict(self._waiting)
    _reject_outside_of_term(self, term)
    self._waiting.update(waiting)


# ---------------------------------------------------------------------------------------------------------------- reads


@mutation(
    "read-without-a-round",
    Invariant.LINEARIZABILITY,
    "a leader answers reads without confirming its leadership",
    reads._add_pending_read,
    adjust_plan=deposed_unaware,
    seed=1,
)
def _read_without_round(state: RaftState, leader: Leader, origin: ReadOrigin, now: Instant) -> None:
    leader.pending_reads.append(PendingRead(origin, max(state.commit, leader.first_index), 0))
    reads.confirm_reads(state, now)


@mutation(
    "read-by-an-earlier-round",
    Invariant.LINEARIZABILITY,
    "a leader confirms a read with acknowledgements of heartbeats sent before the read",
    reads._add_pending_read,
    adjust_plan=deposed_unaware,
    seed=8,
)
def _read_by_earlier_round(state: RaftState, leader: Leader, origin: ReadOrigin, now: Instant) -> None:
    leader.pending_reads.append(PendingRead(origin, max(state.commit, leader.first_index), leader.round))
    reads.confirm_reads(state, now)


@mutation(
    "read-before-first-commit",
    Invariant.LINEARIZABILITY,
    "a new leader answers reads before it has committed an entry of its term",
    reads._add_pending_read,
    faults=("transfer", "crash"),
    frequency=3.0,
    seed=3,
)
def _read_before_first_commit(state: RaftState, leader: Leader, origin: ReadOrigin, now: Instant) -> None:
    leader.pending_reads.append(PendingRead(origin, state.commit, leader.round + 1))
    reads.confirm_reads(state, now)


_applied = PendingReads.applied


@mutation(
    "read-before-applied",
    Invariant.LINEARIZABILITY,
    "a confirmed read is answered before its index is applied",
    PendingReads.applied,
    seed=4,
)
def _read_any_state(self: PendingReads, index: Index) -> None:
    while self._confirmed:
        _applied(self, max(index, self._confirmed[0][0]))
