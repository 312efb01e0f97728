"""Commands that callers wait for, from their arrival to their outcome.

A command is *waiting* while no leader is known, *proposed* once it is in this node's log as leader, and *forwarded*
while another leader has it. A proposal is identified by index and term. Only the entry that is committed at that index
decides the outcome: an entry of the same term is the command itself, and an entry of another term proves that the
command was lost. Neither a loss of leadership nor an expired timeout proves anything.

This module also decides which commands are accepted while a disk is full, and when a leader records the elapsed time in
the log (`SessionClock`).
"""

from collections import deque
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import TypeAlias

import msgspec

from raftq_k8s.node.actions import Actions, Token
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.consensus import Consensus, NotLeader, Overloaded, TransferInProgress
from raftq_k8s.raft.quorum import Configuration, is_quorum
from raftq_k8s.raft.types import FOREVER, Index, Instant, MemberId, Milliseconds, Term
from raftq_k8s.state import commands

MAX_PENDING = 8192
"""Maximum number of commands that are waiting, forwarded or uncommitted. Further ones are rejected as overloaded."""

MAX_PENDING_BYTES = 64 << 20
"""Maximum total size of the pending commands submitted on this node, which stay in memory while there is no leader."""

_MAX_KNOWN_FORWARDS = 4096
"""Number of forwarded commands that are remembered, so that a duplicate delivery has no effect."""

_NO_REQUEST_ID = -1


class Proposal(msgspec.Struct, frozen=True, gc=False):
    """A command submitted on this node."""

    token: Token
    command: bytes
    deadline: Instant
    only_in: Term | None = None
    """If set, the command may enter the log only in this term, and only with this node as the leader."""


class ForwardOrigin(msgspec.Struct, frozen=True, gc=False):
    """The peer that forwarded a command, and the request id to return in the response."""

    peer: MemberId
    request_id: int


ProposalOrigin: TypeAlias = Token | ForwardOrigin
_Batch: TypeAlias = list[tuple[ProposalOrigin, bytes]]


class _Proposed(msgspec.Struct, frozen=True, gc=False):
    term: Term
    origin: ProposalOrigin


class _Forwarded(msgspec.Struct, frozen=True, gc=False):
    proposal: Proposal
    leader: MemberId


class PendingProposals:
    def __init__(
        self,
        member: MemberId,
        max_command_bytes: int,
        first_request_id: int,
        connected: Callable[[MemberId], bool],
        is_disk_full: Callable[[MemberId], bool],
        retry_interval: Milliseconds,
        now: Instant,
    ) -> None:
        """Start with no pending commands.

        `first_request_id` must differ between processes of this member. Otherwise a late response to an earlier process
        could be mistaken for a response to this one. A command that must be retried is proposed or forwarded again
        after `retry_interval` milliseconds.
        """
        self._member = member
        self._max_command_bytes = max_command_bytes
        self._last_request_id = first_request_id
        self._connected = connected
        self._is_disk_full = is_disk_full
        self._retry_interval = retry_interval
        self._retry_at = now

        self._pending: dict[Token, Proposal] = {}
        self._pending_bytes = 0
        self._deadlines: list[tuple[Instant, Token]] = []
        """Heap of deadlines. A resolved proposal stays in it until it reaches the top."""
        self._waiting: dict[Token, Proposal] = {}
        self._bound_to_term: dict[Token, Term] = {}
        """The required term of each unresolved command that has `only_in` set."""
        self._waiting_forwards: deque[tuple[ForwardOrigin, bytes]] = deque()
        self._known_forwards: dict[ForwardOrigin, None] = {}
        self._forgotten_request_ids: dict[MemberId, int] = {}
        """For each peer, the highest request id that was dropped from `_known_forwards`."""
        self._proposed: dict[Index, tuple[_Proposed, ...]] = {}
        """Proposals by log index. An index can have several, because an entry that this node proposed in an earlier
        term stays undecided, even after it is truncated, until that index is committed.
        """
        self._index_of: dict[ProposalOrigin, Index] = {}
        self._forwarded: dict[int, _Forwarded] = {}
        self._request_id_of: dict[Token, int] = {}

        self._resolved: list[tuple[Token, ProposalOutcome]] = []
        self._responses: list[ForwardResponse] = []
        self.counts = {"applied": 0, "rejected": 0, "unknown": 0}
        """Number of commands submitted on this node, by outcome."""

    # --------------------------------------------------------------------------------------------------------- arrivals

    def add(self, proposals: Sequence[Proposal]) -> None:
        for proposal in proposals:
            rejection = self._rejection_of(proposal.command)
            self._pending[proposal.token] = proposal
            self._pending_bytes += len(proposal.command)
            if rejection is not None:
                self.resolve(proposal.token, rejection)
            else:
                self._waiting[proposal.token] = proposal
                if proposal.only_in is not None:
                    self._bound_to_term[proposal.token] = proposal.only_in
                heappush(self._deadlines, (proposal.deadline, proposal.token))

    def add_change(self, token: Token, term: Term, index: Index, deadline: Instant) -> None:
        """Track a membership change that was requested on this node and has been appended to its log."""
        self._pending[token] = Proposal(token, b"", deadline)
        heappush(self._deadlines, (deadline, token))
        self.proposed([(token, b"")], term, index)

    def add_forward(self, request: ForwardRequest) -> None:
        origin = ForwardOrigin(request.source, request.request_id)
        if origin in self._known_forwards:
            return  # delivered twice
        if request.request_id <= self._forgotten_request_ids.get(request.source, _NO_REQUEST_ID):
            return  # perhaps delivered twice: the caller gets an unknown outcome
        self._known_forwards[origin] = None
        if len(self._known_forwards) > _MAX_KNOWN_FORWARDS:
            oldest = next(iter(self._known_forwards))
            del self._known_forwards[oldest]
            forgotten = self._forgotten_request_ids.get(oldest.peer, _NO_REQUEST_ID)
            self._forgotten_request_ids[oldest.peer] = max(oldest.request_id, forgotten)
        rejection = self._rejection_of(request.command)
        if rejection is not None:
            self.resolve(origin, rejection)
        else:
            self._waiting_forwards.append((origin, request.command))

    def _rejection_of(self, command: bytes) -> ProposalRejected | None:
        """Return why a command must not enter the log, or `None` if it may.

        This node's own commands are checked too, because an unreadable command in the log would stop every member.
        """
        if len(command) > self._max_command_bytes:
            return ProposalRejected("too-large")
        if self._pending_bytes + len(command) > MAX_PENDING_BYTES:
            return ProposalRejected("overloaded")
        undecided = len(self._waiting) + len(self._waiting_forwards) + len(self._proposed) + len(self._forwarded)
        if undecided >= MAX_PENDING:
            return ProposalRejected("overloaded")
        return None if commands.may_enter_log(command) else ProposalRejected("malformed")

    # ---------------------------------------------------------------------------------------------------------- routing

    def route(self, consensus: Consensus, actions: Actions, now: Instant) -> None:
        """Propose the waiting commands if this node leads, or forward them once a leader is known and connected."""
        if not self._waiting and not self._waiting_forwards:
            return
        leader = consensus.state.leader
        if self._bound_to_term:
            self._reject_outside_of_term(consensus.state.term if leader == self._member else None)
        if leader == self._member:
            self._propose(consensus, now)
            return
        while self._waiting_forwards:  # one hop only
            self.resolve(self._waiting_forwards.popleft()[0], ProposalRejected("not-leader"))
        if self._waiting and leader is not None and now >= self._retry_at and self._connected(leader):
            actions.messages[leader] = [self._forward(proposal, leader) for proposal in self._waiting.values()]
            self._waiting.clear()

    def _reject_outside_of_term(self, term: Term | None) -> None:
        """Reject waiting commands that require a term other than `term`, which is `None` unless this node leads."""
        for token, only_in in list(self._bound_to_term.items()):
            if only_in != term and self._waiting.pop(token, None) is not None:
                self.resolve(token, ProposalRejected("not-leader"))

    def _propose(self, consensus: Consensus, now: Instant) -> None:
        batch: _Batch = list(self._waiting_forwards)
        batch.extend((token, proposal.command) for token, proposal in self._waiting.items())
        self._waiting_forwards.clear()
        self._waiting.clear()
        if self._lacks_disk_space(consensus.state.configuration) and consensus.transfer_target is None:
            for origin, _ in [each for each in batch if _needs_disk_space(each[1])]:
                self.resolve(origin, ProposalRejected("full"))
            batch = [each for each in batch if not _needs_disk_space(each[1])]
        try:
            term, first = consensus.propose([command for _, command in batch], now)
        except NotLeader:
            self._return_to_waiting(batch)
        except TransferInProgress:
            self._return_to_waiting(batch)
            self._retry_at = now + self._retry_interval
        except Overloaded:
            for origin, _ in batch:
                self.resolve(origin, ProposalRejected("overloaded"))
        else:
            self.proposed(batch, term, first)

    def _lacks_disk_space(self, configuration: Configuration) -> bool:
        """Return whether a command would use the disk reserve of this node, or of a voter that the quorum needs.

        A member stops when its reserve is exhausted. The cluster therefore rejects writes rather than lose its quorum.
        """
        full = [voter for voter in configuration.all_voters if self._is_disk_full(voter)]
        if not full or self._member in full:
            return bool(full)
        others = [voter for voter in configuration.all_voters if voter == self._member or self._connected(voter)]
        return is_quorum(others, configuration) and not is_quorum(set(others).difference(full), configuration)

    def _return_to_waiting(self, batch: _Batch) -> None:
        """Requeue this node's commands from a batch that could not be proposed.

        Commands from peers are rejected instead, because a command is forwarded over one hop only.
        """
        for origin, _ in batch:
            if isinstance(origin, ForwardOrigin):
                self.resolve(origin, ProposalRejected("not-leader"))
            else:
                self._waiting[origin] = self._pending[origin]

    def _forward(self, proposal: Proposal, leader: MemberId) -> ForwardRequest:
        self._last_request_id += 1
        self._forwarded[self._last_request_id] = _Forwarded(proposal, leader)
        self._request_id_of[proposal.token] = self._last_request_id
        return ForwardRequest(self._member, leader, self._last_request_id, proposal.command)

    def leadership_changed(self, now: Instant) -> None:
        """Cancel the retry delay, so that waiting commands are routed immediately."""
        self._retry_at = now

    def wake_at(self, leader: MemberId | None) -> Instant:
        """Return when to call `expire` and `route` again. `leader` is the leader that this node knows."""
        expire_at = self._deadlines[0][0] if self._deadlines else FOREVER
        if leader is None or not (self._waiting or self._waiting_forwards):
            return expire_at
        can_route = leader == self._member or self._connected(leader)
        return min(expire_at, self._retry_at) if can_route else expire_at

    def proposed(self, batch: Sequence[tuple[ProposalOrigin, bytes]], term: Term, first: Index) -> None:
        for offset, (origin, _) in enumerate(batch):
            index = Index(first + offset)
            self._proposed[index] = (*self._proposed.get(index, ()), _Proposed(term, origin))
            self._index_of[origin] = index

    # --------------------------------------------------------------------------------------------------------- outcomes

    def committed(self, index: Index, term: Term, result: ProposalOutcome | None) -> None:
        """Resolve the proposals at `index`, whose entry was committed and applied. `result` is `None` for a no-op."""
        for proposed in self._take_decided(index):
            outcome = result if result is not None and proposed.term == term else ProposalRejected("not-leader")
            self.resolve(proposed.origin, outcome)

    def covered_by_snapshot(self, index: Index) -> None:
        """Resolve the proposals up to `index` as unknown: a leader's snapshot does not show which ones took effect."""
        for covered in [each for each in self._proposed if each <= index]:
            for proposed in self._take_decided(covered):
                self.resolve(proposed.origin, ProposalUnknown())

    def _take_decided(self, index: Index) -> tuple[_Proposed, ...]:
        decided = self._proposed.pop(index, ())
        for proposed in decided:
            del self._index_of[proposed.origin]
        return decided

    def _drop_proposed(self, origin: ProposalOrigin) -> None:
        """Stop waiting for the commit of a command, if it was proposed on this node."""
        index = self._index_of.pop(origin, None)
        if index is None:
            return
        others = tuple(proposed for proposed in self._proposed[index] if proposed.origin != origin)
        if others:
            self._proposed[index] = others
        else:
            del self._proposed[index]

    def response_received(self, response: ForwardResponse, now: Instant) -> None:
        """Handle the response to a forwarded command. If the peer no longer leads, requeue the command."""
        forwarded = self._forwarded.get(response.request_id)
        if forwarded is None or forwarded.leader != response.source:
            return
        proposal = self._take_forwarded(response.request_id)
        if response.outcome == ProposalRejected("not-leader"):
            self._waiting[proposal.token] = proposal
            self._retry_at = now + self._retry_interval  # a new leader needs a moment
        else:
            self.resolve(proposal.token, response.outcome)

    def peer_replaced(self, peer: MemberId) -> None:
        """Forget all requests to and from a peer's previous process.

        A new process does not know about those requests, and its own request ids start at a different number.
        """
        self.peer_lost(peer)
        self._known_forwards = {each: None for each in self._known_forwards if each.peer != peer}
        self._forgotten_request_ids.pop(peer, None)

    def peer_lost(self, peer: MemberId) -> None:
        """Resolve the commands that were forwarded to the peer as unknown, because they may or may not have arrived.

        The peer does the same for the commands that it forwarded to this node, so those need no response.
        """
        for origin in [each for each in self._index_of if isinstance(each, ForwardOrigin) and each.peer == peer]:
            self._drop_proposed(origin)
        for request_id in [each for each, forwarded in self._forwarded.items() if forwarded.leader == peer]:
            self.resolve(self._take_forwarded(request_id).token, ProposalUnknown())

    def _take_forwarded(self, request_id: int) -> Proposal:
        proposal = self._forwarded.pop(request_id).proposal
        del self._request_id_of[proposal.token]
        return proposal

    def expire(self, now: Instant) -> None:
        """Resolve the proposals whose deadline has passed."""
        while self._deadlines and (self._deadlines[0][0] <= now or self._deadlines[0][1] not in self._pending):
            token = heappop(self._deadlines)[1]
            if token in self._pending:
                self._give_up(token)

    def _give_up(self, token: Token) -> None:
        """Stop waiting for a command. Reject it if it was still queued, and otherwise report an unknown outcome."""
        request_id = self._request_id_of.get(token)
        if request_id is not None:
            self._take_forwarded(request_id)
        self._drop_proposed(token)
        never_left = self._waiting.pop(token, None) is not None
        self.resolve(token, ProposalRejected("no-leader") if never_left else ProposalUnknown())

    def stop(self) -> None:
        for token in list(self._pending):
            self._give_up(token)

    def resolve(self, origin: ProposalOrigin, outcome: ProposalOutcome) -> None:
        if isinstance(origin, ForwardOrigin):
            self._responses.append(ForwardResponse(self._member, origin.peer, origin.request_id, outcome))
        elif (proposal := self._pending.pop(origin, None)) is not None:  # otherwise it has expired
            self._pending_bytes -= len(proposal.command)
            if proposal.only_in is not None:
                self._bound_to_term.pop(origin, None)
            self._resolved.append((origin, outcome))
            self.counts[_outcome_label(outcome)] += 1

    def take_resolved(self) -> list[tuple[Token, ProposalOutcome]]:
        resolved, self._resolved = self._resolved, []
        return resolved

    def take_responses(self) -> list[ForwardResponse]:
        responses, self._responses = self._responses, []
        return responses


def _outcome_label(outcome: ProposalOutcome) -> str:
    match outcome:
        case (
            commands.Applied()
            | commands.TransactionApplied()
            | commands.Recorded()
            | commands.SessionOpened()
            | commands.SessionClosed()
        ):
            return "applied"
        case ProposalUnknown():
            return "unknown"
        case _:
            return "rejected"


# ------------------------------------------------------------------------------------------------------------ disk full

_ALLOWED_WHEN_FULL = (
    commands.DeleteKey
    | commands.CloseSession
    | commands.AdvanceTime
    | commands.PauseCluster
    | commands.ResumeCluster
    | commands.ApplicationStarting
    | commands.ApplicationStopped
    | commands.ElectionStarting
    | commands.ElectionStopped
)


def _needs_disk_space(command: bytes) -> bool:
    return not isinstance(commands.decode(command), _ALLOWED_WHEN_FULL)


# -------------------------------------------------------------------------------------------------------- session clock


class SessionClock:
    """The clock by which client sessions expire: the leader proposes how much time has passed.

    The leader proposes `AdvanceTime` only while there are sessions, so a cluster without sessions writes nothing. Only
    one such command is pending at a time, so a slow disk builds up no backlog. Each command covers the time on this
    leader's clock since the previous one. The time between two leaders is not counted, nor is time that a leader could
    not report for more than two intervals, because clients could not use their sessions then. So a session may live
    longer than its timeout, and expires at most two intervals early.
    """

    def __init__(self, interval: Milliseconds) -> None:
        self._interval = interval
        self._term: Term | None = None
        self._reported_until: Instant = 0.0
        self._next_at: Instant = 0.0
        self._pending: Index | None = None

    def set_term(self, term: Term | None, now: Instant) -> None:
        """Restart the clock if the term has changed.

        `term` is `None` unless this node is the established leader of a cluster that has sessions.
        """
        if term != self._term:
            self._term = term
            self._reported_until, self._next_at = now, now + self._interval
            self._pending = None

    def propose_if_due(self, consensus: Consensus, now: Instant) -> None:
        """Propose the elapsed time, at most once per interval. If that is rejected, the next command covers it."""
        if now < self.wake_at:
            return
        self._next_at = now + self._interval
        elapsed = min(now - self._reported_until, 2 * self._interval, commands.MAX_ADVANCE_MS)
        try:
            _, self._pending = consensus.propose([commands.encode(commands.AdvanceTime(int(elapsed)))], now)
        except (NotLeader, TransferInProgress, Overloaded):
            return
        self._reported_until = now

    def applied(self, index: Index) -> None:
        if self._pending is not None and index >= self._pending:
            self._pending = None

    @property
    def wake_at(self) -> Instant:
        return FOREVER if self._term is None or self._pending is not None else self._next_at
