"""Simulates applications whose writes name a term, and checks that a former leader cannot write (invariant 14).

Each machine has one application. It polls its node, reads the document when the node leads in a new term, and then
writes with that term. Both the news of a term and the writes can be late, so a write may reach a node that has become a
follower, has restarted, or leads again in a later term. A few writes go to a random node, as through a Service.

The writes are those of the other clients, and get the same checks: they are linearizable (invariant 7), and a rejected
write is never committed (invariant 9).
"""

from functools import partial
from typing import NamedTuple

from raftq_k8s.node.transport import ProposalOutcome
from raftq_k8s.raft.types import Index, MemberId, Milliseconds, Term
from raftq_k8s.state.commands import Applied, RevisionMismatch, TransactionApplied
from simulator.clients import SimulatedClients
from simulator.determinism import EventRecorder, SimulationRng
from simulator.invariants import Invariant, Violation
from simulator.machine import SimulatedMachine
from simulator.observer import ClusterObserver
from simulator.workload import WorkloadCommand, random_command

MAX_POLL_INTERVAL: Milliseconds = 300.0
MAX_DELAYS: tuple[Milliseconds, ...] = (0.0, 0.0, 200.0, 5000.0)
"""Possible limits of the time between an application's decision to send a request and the request's arrival."""
MISDIRECTED_SHARE = 0.1


class TermWrite(NamedTuple):
    term: Term
    receiver: MemberId
    command: bytes


class TermRead(NamedTuple):
    term: Term
    """Term in which the application knew its node as the leader before it read."""
    applied: Index
    """Log index up to which the read reflects the writes."""


class TermHistory:
    """The reads and writes of all applications."""

    def __init__(self, observer: ClusterObserver) -> None:
        self.reads: list[TermRead] = []
        self.writes: list[TermWrite] = []
        self._observer = observer

    def check(self) -> None:
        self.check_no_write_after_later_read()
        self.check_receivers_led()

    def check_no_write_after_later_read(self) -> None:
        """Check that each application's read reflects all writes of earlier terms that ever take effect."""
        for write, index in self._committed_writes():
            for read in self.reads:
                if write.term < read.term and index > read.applied:
                    raise Violation(
                        Invariant.WRITES_IN_TERM,
                        f"a write that names term {write.term} is committed at index {index}, but the application of "
                        f"term {read.term} has read the document at index {read.applied}",
                    )

    def check_receivers_led(self) -> None:
        """Check that each committed write was appended in the term that it names, by the node that received it."""
        for write, index in self._committed_writes():
            term = self._observer.logs.committed[index - 1].term
            leader = self._observer.leader_of[term]
            if term != write.term or leader != write.receiver:
                raise Violation(
                    Invariant.WRITES_IN_TERM,
                    f"{write.receiver} receives a write that names term {write.term}, but {leader} appends it in term "
                    f"{term}, at index {index}",
                )

    def _committed_writes(self) -> list[tuple[TermWrite, Index]]:
        logs = self._observer.logs
        return [(write, index) for write in self.writes if (index := logs.index_of(write.command)) is not None]


class SimulatedApplication:
    """The application beside one node. It outlives the node's process and volume."""

    def __init__(
        self,
        machine: SimulatedMachine,
        machines: list[SimulatedMachine],
        rng: SimulationRng,
        clients: SimulatedClients,
        history: TermHistory,
        events: EventRecorder,
    ) -> None:
        self._name = f"a{machine.number}"
        self._machine = machine
        self._machines = machines
        self._rng = rng
        self._clients = clients
        self._history = history
        self._events = events
        self._loaded_term: Term | None = None

    def schedule(self) -> None:
        self._events.after(self._rng.uniform(0.0, MAX_POLL_INTERVAL), self._poll)

    def _poll(self) -> None:
        if self._clients.stopped:
            return
        self.schedule()
        # The guarantee must hold even if the application hears of a leader that is not established yet.
        if self._machine.is_leader:
            term = self._machine.driver.leadership.term
            delay = self._rng.uniform(0.0, self._rng.choice(MAX_DELAYS))
            self._events.after(delay, self._write if term == self._loaded_term else self._read, term)

    def _read(self, term: Term) -> None:
        if self._machine.up and not self._clients.stopped:
            key = self._rng.choice(self._clients.history.keys)
            self._clients.readers.read(key, self._machine, self._rng, partial(self._read_ended, term))

    def _read_ended(self, term: Term, applied: Index | None) -> None:
        if applied is not None:
            self._history.reads.append(TermRead(term, applied))
            self._loaded_term = term

    def _write(self, term: Term) -> None:
        machine = self._rng.choice(self._machines) if self._rng.chance(MISDIRECTED_SHARE) else self._machine
        if self._clients.stopped or not machine.up:
            return
        value = f'"{self._name}-{len(self._history.writes)}"'
        command = random_command(self._rng, self._clients.history.keys, value, machine.state.document, self._events.now)
        self._clients.history.add_command(command)
        self._history.writes.append(TermWrite(term, machine.name, command.command))
        callback = partial(self._write_ended, command)
        self._clients.send(self._name, command.command, machine, self._rng, callback, only_in=term)

    def _write_ended(self, command: WorkloadCommand, outcome: ProposalOutcome) -> None:
        if isinstance(outcome, Applied | TransactionApplied | RevisionMismatch):
            command.answered(outcome, self._events.now)
