"""Tracks each linearizable read on this node until it can be answered or times out.

A pending read is in one of three states. It is *waiting* while no leader is known. It is *sent* while Raft determines
its read index, which is the log index that the answer must include. It is *confirmed* from then until this node has
applied the log up to that index. Reads change nothing, so they are retried until their timeout, unless the node is
overloaded.
"""

from heapq import heappop, heappush

from raftq_k8s.node.actions import ReadOutcome, Token
from raftq_k8s.node.transport import ProposalRejected
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.output import Output, ReadContext, ReadFailure
from raftq_k8s.raft.types import FOREVER, Index, Instant, Milliseconds

MAX_PENDING_READS = 1 << 15
"""Maximum number of pending reads. Further reads are rejected as overloaded."""


class PendingReads:
    def __init__(self, retry_interval: Milliseconds) -> None:
        self._retry_interval = retry_interval
        self._pending: dict[Token, Instant] = {}
        """Deadline of each pending read."""
        self._deadlines: list[tuple[Instant, Token]] = []
        """Min-heap of the reads' deadlines.

        The deadline of a finished read stays here until it reaches the top of the heap.
        """
        self._waiting: dict[Token, None] = {}
        self._retry_at: Instant = -FOREVER
        self._confirmed: list[tuple[Index, Token]] = []
        """Min-heap of the reads that wait for log entries to be applied. The key is the log index that each read needs.
        """
        self._resolved: list[tuple[Token, ReadOutcome]] = []

    def add(self, token: Token, deadline: Instant) -> None:
        if len(self._pending) >= MAX_PENDING_READS:
            self._resolved.append((token, ProposalRejected("overloaded")))
            return
        self._pending[token] = deadline
        heappush(self._deadlines, (deadline, token))
        self._waiting[token] = None

    def send(self, consensus: Consensus, now: Instant) -> None:
        """Start the Raft ReadIndex protocol for each waiting read."""
        if self._waiting and now >= self._retry_at and consensus.state.leader is not None:
            waiting, self._waiting = self._waiting, {}
            for token in waiting:
                consensus.read(ReadContext(token), now)

    def handle_output(self, output: Output, now: Instant) -> None:
        for read in output.reads:
            if Token(read.context) in self._pending:
                heappush(self._confirmed, (read.index, Token(read.context)))
        for failed in output.failed_reads:
            token = Token(failed.context)
            if token not in self._pending:
                continue  # expired
            if failed.reason is ReadFailure.OVERLOADED:
                self._resolve(token, ProposalRejected("overloaded"))
            else:
                self._waiting[token] = None
                self._retry_at = now + self._retry_interval

    def applied(self, index: Index) -> None:
        """Record that the log is applied up to `index`, and complete the reads that were waiting for those entries."""
        while self._confirmed and self._confirmed[0][0] <= index:
            self._resolve(heappop(self._confirmed)[1], index)

    def expire(self, now: Instant) -> None:
        while self._deadlines and (self._deadlines[0][0] <= now or self._deadlines[0][1] not in self._pending):
            self._resolve(heappop(self._deadlines)[1], ProposalRejected("no-leader"))

    def wake_at(self, leader_known: bool) -> Instant:
        """Return the time at which a read next times out or can be retried. Call `expire` and `send` then."""
        expire_at = self._deadlines[0][0] if self._deadlines else FOREVER
        return min(expire_at, self._retry_at) if self._waiting and leader_known else expire_at

    def _resolve(self, token: Token, outcome: ReadOutcome) -> None:
        if self._pending.pop(token, None) is not None:
            self._waiting.pop(token, None)
            self._resolved.append((token, outcome))

    def take_resolved(self) -> list[tuple[Token, ReadOutcome]]:
        resolved, self._resolved = self._resolved, []
        return resolved
