"""Tracks pending leadership transfers, and keeps this node's history of failovers.

Every node keeps its own history, so two nodes may describe the same failover differently. For example, one may have
lost its connection to the leader, while the other only stopped receiving messages. The duration of a failover is
measured from the last contact with the old leader to the first contact with the new one.

A process that has stood still finds old messages in its sockets, and takes them for contact with a leader that may be
long gone. If the contact ends there, the node records the reason `unknown`. `status/history.py` merges the histories.
"""

from collections import deque
from collections.abc import Callable, Collection
from copy import replace

import msgspec

from raftq_k8s.node.actions import Token, TransferOutcome
from raftq_k8s.node.histograms import Histogram
from raftq_k8s.node.status import NO_LEADERSHIP, Failover, TransferCause
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus, InvalidTransferTarget, NotLeader
from raftq_k8s.raft.messages import AppendEntries, Message, TimeoutNow, VoteRequest
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import FOREVER, NEVER, NO_INDEX, NO_TERM, NO_TRANSFER, Index, Instant, MemberId, Term
from raftq_k8s.status.history import MAX_FAILOVERS


class _PendingTransfer(msgspec.Struct, frozen=True, gc=False):
    term: Term
    deadline: Instant


class LeadershipTransfers:
    """Starts leadership transfers, and tracks the requested ones until they succeed, fail or time out."""

    def __init__(self, member: MemberId, connected: Callable[[MemberId], bool]) -> None:
        self._member = member
        self._connected = connected
        self._pending: dict[Token, _PendingTransfer] = {}
        self._resolved: list[tuple[Token, TransferOutcome]] = []

    def start(
        self, consensus: Consensus, token: Token, target: MemberId | None, deadline: Instant, now: Instant
    ) -> None:
        """Start the transfer that `Driver.transfer_leadership` describes."""
        leadership = consensus.state.leadership
        if leadership.role != "leader":
            raise NotLeader(leadership.leader)
        if target is None:
            target = self._best_target(consensus, consensus.state.configuration.voters, now)
        if target is None:
            raise InvalidTransferTarget("cannot transfer leadership because no other voter is connected")
        consensus.transfer(target, now)
        self._pending[token] = _PendingTransfer(leadership.term, deadline)

    def resign(self, consensus: Consensus, candidates: Collection[MemberId], now: Instant) -> bool:
        """Start transferring leadership to the most up-to-date connected voter among `candidates`.

        Return `False` if this node is not the leader, there is no such voter, or a transfer is already in progress.
        """
        target = self._best_target(consensus, candidates, now)
        if target is None or consensus.transfer_target is not None:
            return False
        consensus.transfer(target, now)
        return True

    def _best_target(self, consensus: Consensus, candidates: Collection[MemberId], now: Instant) -> MemberId | None:
        return consensus.best_transfer_target([voter for voter in candidates if self._connected(voter)], now)

    def update(self, leadership: LeadershipState, transferring: bool, now: Instant) -> None:
        for token, pending in list(self._pending.items()):
            if leadership.leader is not None and leadership.term > pending.term:
                self._resolve(token, None if leadership.leader == self._member else leadership.leader)
            elif now >= pending.deadline or (leadership.role == "leader" and not transferring):
                self._resolve(token, None)

    def _resolve(self, token: Token, outcome: TransferOutcome) -> None:
        del self._pending[token]
        self._resolved.append((token, outcome))

    @property
    def wake_at(self) -> Instant:
        return min(pending.deadline for pending in self._pending.values()) if self._pending else FOREVER

    def take_resolved(self) -> list[tuple[Token, TransferOutcome]]:
        resolved, self._resolved = self._resolved, []
        return resolved


class FailoverHistory:
    def __init__(self, member: MemberId, now: Instant, durations: Histogram, config: RaftConfig) -> None:
        """The duration of each failover is added to the histogram `durations`. A failover that this node did not see
        is not added, and neither is finding the first leader after startup.
        """
        self.leadership = NO_LEADERSHIP
        self.leaderless_since: Instant | None = now
        self.caught_up = False
        """Whether this node has caught up with a leader's committed log.

        Once true, the value stays true until the process exits.
        """
        self.stuck_since: Instant | None = None
        """Time since which this node has applied nothing, although a leader has reported further committed entries."""
        self._applied_index = NO_INDEX
        self._member = member
        self._leader_commit: tuple[Term, Index] = (NO_TERM, NO_INDEX)
        self._last_leader: LeadershipState | None = None
        self._leader_seen_at: Instant = now
        """Time of the last contact with the most recent leader. A leader is in contact with itself while it runs."""
        self._gap_began_at: Instant = NEVER
        self._gap_ended_at: Instant = NEVER
        """End of the last gap in that contact that was longer than the maximum election timeout."""
        self._config = config
        self._reason = "first"
        self._transfer_term = NO_TERM
        """Term of the latest Raft election that was triggered by a leadership transfer."""
        self.transferring = False
        self.transfer_cause: TransferCause | None = None
        """Why this node started its most recent leadership transfer. It is used only for the failover history."""
        self.closed_port: int | None = None
        """The value of `Failover.closed_port` for that transfer."""
        self._durations = durations
        self._failovers: deque[Failover] = deque(maxlen=MAX_FAILOVERS)
        """The recorded failovers, oldest first. Their `at` fields use a monotonic clock, not wall-clock time.
        """

    def recent(self, now: Instant, time_s: float) -> tuple[Failover, ...]:
        """Return the latest failovers, newest last. `time_s` is the current time in seconds since the epoch."""
        return tuple(replace(failover, at=time_s - (now - failover.at) / 1000.0) for failover in self._failovers)

    def message_received(self, message: Message, leadership: LeadershipState, now: Instant) -> None:
        """Record what a Raft message shows: that the leader is alive, or that a leadership transfer has begun.

        `leadership` is the Raft state after the message was processed. The commit index in a new leader's first message
        is recorded immediately, because those entries are applied before `leadership_changed` is called.
        """
        match message:
            case AppendEntries(source, _, term) if (leadership.leader, leadership.term) == (source, term):
                self._leader_commit = (term, message.commit)
                if self.stuck_since is None and message.commit > self._applied_index:
                    self.stuck_since = now
                if (self.leadership.leader, self.leadership.term) == (source, term):
                    self._leader_seen(now, "silent")
            case VoteRequest(term=term, transfer_id=transfer) if transfer != NO_TRANSFER:
                self._transfer_term = term
            case TimeoutNow(term=term):
                self._transfer_term = Term(term + 1)
            case _:
                pass

    def connection_lost(self, peer: MemberId, now: Instant) -> None:
        if self.leadership.leader == peer:
            self._leader_seen(now, "connection-lost")

    def still_running(self, now: Instant) -> None:
        """Record that this process runs. A leader must call this at least once for each heartbeat."""
        if self.leadership.role == "leader":
            self._leader_seen(now, "silent")

    def _leader_seen(self, now: Instant, reason: str) -> None:
        """Record contact with the most recent leader. `reason` explains the failover if this contact is the last."""
        if now - self._leader_seen_at > self._config.maximum_election_timeout:
            self._gap_began_at = self._leader_seen_at
            self._gap_ended_at = now
        self._leader_seen_at = now
        self._reason = reason

    def applied(self, index: Index, term: Term) -> None:
        """Record this node's progress, and set `caught_up` if it has caught up with the leader.

        `index` and `term` identify the last applied log entry.

        To catch up, the node must have applied the log up to the leader's commit index, including an entry from the
        leader's own term. The second condition is needed because a new leader's commit index may be outdated until it
        commits such an entry.
        """
        if index > self._applied_index:
            self._applied_index = index
            self.stuck_since = None
        leader_term, commit = self._leader_commit
        if self.leadership.established:
            leader_term = self.leadership.term
            commit = index
        if term == leader_term != NO_TERM and index >= commit:
            self.caught_up = True

    def leadership_changed(self, leadership: LeadershipState, now: Instant) -> None:
        before, self.leadership = self.leadership, leadership
        if before.role == "leader" and leadership.role != "leader":
            self._leader_seen(now, self._step_down_reason(before, leadership))
        if leadership.leader is None:
            if self.leaderless_since is None:
                self.leaderless_since = now
            return
        self.leaderless_since = None
        last, self._last_leader = self._last_leader, leadership
        if last is None or (last.leader, last.term) != (leadership.leader, leadership.term):
            self._record(last, leadership.leader, leadership.term, now)
            self._leader_seen_at = now
            self._gap_ended_at = NEVER
        self._leader_seen(now, "silent")

    def _step_down_reason(self, before: LeadershipState, after: LeadershipState) -> str:
        if self.transferring:
            return "transfer"
        return "deposed" if after.term > before.term else "quorum-lost"

    def _record(self, last: LeadershipState | None, leader: MemberId, term: Term, now: Instant) -> None:
        was_transferred = last is not None and self._transfer_term == term == last.term + 1
        reason = "transfer" if was_transferred else self._reason
        duration_ms = now - self._leader_seen_at
        has_stood_still = self._leader_seen_at - self._gap_ended_at < self._config.minimum_election_timeout / 2
        if has_stood_still and reason != "transfer":
            reason = "unknown"
            duration_ms = now - self._gap_began_at
        previous = last.leader if last is not None else None
        cause = self.transfer_cause if (reason, previous) == ("transfer", self._member) else None
        port = self.closed_port if cause is TransferCause.APPLICATION_UNHEALTHY else None
        self.transfer_cause = None
        failover = Failover(now, previous, leader, term, reason, duration_ms, cause and cause.value, port)
        self._failovers.append(failover)
        if failover.is_timed:
            self._durations.observe(duration_ms / 1000.0)

    def stop(self, now: Instant) -> None:
        self.leadership = LeadershipState("follower", self.leadership.term, None, established=False)
        self.leaderless_since = now
