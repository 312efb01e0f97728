"""Simulated clients, which read and write a few keys on random nodes and record each request and response.

A client waits for a response until the node crashes or `CLIENT_TIMEOUT` passes. After that, the outcome is unknown.
Clients without a session never retry a command with an unknown outcome, but may retry a rejected command, which is
known to have had no effect. Clients with a session retry every command until they get a response, and also repeat some
commands that succeeded. `session_checks.py` checks each attempt.

Clients send linearizable reads to any node, including followers. A leader answers lease reads without contacting other
members. Both kinds of reads are checked against all writes, using the simulation's global time.
"""

from collections.abc import Callable
from functools import partial

import msgspec

from raftq_k8s.node.actions import ReadOutcome, Token
from raftq_k8s.node.transport import ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.types import Index, Instant, Milliseconds, Term
from raftq_k8s.state.commands import (
    Applied,
    RevisionMismatch,
    SessionCommand,
    SessionOpened,
    TransactionApplied,
    UnknownSession,
    encode,
)
from simulator.determinism import EventRecorder, SimulationRng
from simulator.invariants import Invariant, Violation
from simulator.linearizability import KeyOperation, OperationKind
from simulator.machine import SimulatedMachine
from simulator.observer import ClusterObserver
from simulator.session_checks import SESSION_IDLE_MS, SessionChecks, SessionRequest, SimulatedSession
from simulator.workload import OperationHistory, WorkloadCommand, random_command

CLIENT_TIMEOUT: Milliseconds = 6000.0
REQUEST_TIMEOUT: tuple[Milliseconds, Milliseconds] = (500.0, 3000.0)
"""Timeout that a request gives the node."""
BURST_SIZES = (1, 1, 1, 1, 8)
"""Possible numbers of commands that a client sends together. The client waits only for the first response."""
SESSION_BURST_SIZES = (1, 1, 1, 5)

CommandCallback = Callable[[ProposalOutcome], None]
ReadCallback = Callable[[Index | None], None]
"""Receives the log index up to which the read reflects the writes, or `None` if the read failed."""


class _PendingRead:
    __slots__ = ("callback", "deadline", "key", "machine", "sent_at")

    def __init__(
        self, key: str, machine: SimulatedMachine, sent_at: Instant, deadline: Instant, callback: ReadCallback
    ) -> None:
        self.key, self.machine, self.sent_at, self.deadline, self.callback = key, machine, sent_at, deadline, callback


class SimulatedReaders:
    """Reads in progress."""

    def __init__(self, events: EventRecorder, history: OperationHistory) -> None:
        self.reads = 0
        self.lease_reads = 0
        self._events, self._history = events, history
        self._pending: dict[Token, _PendingRead] = {}
        self._tokens = 0

    def read(self, key: str, machine: SimulatedMachine, rng: SimulationRng, callback: ReadCallback) -> None:
        """Start a linearizable read; `callback` is called when it ends."""
        self._tokens += 1
        token = Token(self._tokens)
        timeout = rng.uniform(*REQUEST_TIMEOUT)
        now = self._events.now
        self._pending[token] = _PendingRead(key, machine, now, now + 2 * timeout, callback)
        machine.read(token, timeout)

    def resolved(self, machine: SimulatedMachine, token: Token, outcome: ReadOutcome) -> None:
        read = self._pending.pop(token, None)
        if read is None:
            raise Violation(Invariant.EXACTLY_ONCE, f"{machine.name} responds to a read that is not pending")
        if isinstance(outcome, ProposalRejected):
            read.callback(None)
            return
        self.reads += 1
        self._record(read.key, machine, read.sent_at)
        read.callback(machine.state.document.applied_index)

    def crashed(self, machine: SimulatedMachine) -> None:
        for token, read in list(self._pending.items()):
            if read.machine is machine:
                del self._pending[token]
                read.callback(None)

    def lease_read(self, key: str, machine: SimulatedMachine) -> None:
        if machine.can_read_by_lease():
            self.lease_reads += 1
            self._record(key, machine, self._events.now)

    def _record(self, key: str, machine: SimulatedMachine, sent_at: Instant) -> None:
        found = machine.state.document.get(key)
        operation = KeyOperation(OperationKind.GET, None if found is None else found[0], sent_at)
        operation.returned = self._events.now
        operation.log_position = machine.state.document.applied_index
        self._history.add(key, operation)

    def check_all_answered(self) -> None:
        for read in self._pending.values():
            if read.machine.had_time_to_answer(read.deadline):
                raise Violation(Invariant.EXACTLY_ONCE, f"{read.machine.name} never responded to a read")


class PendingCommand:
    __slots__ = ("callback", "client", "command", "deadline", "machine")

    def __init__(
        self, client: str, command: bytes, machine: SimulatedMachine, deadline: Instant, callback: CommandCallback
    ) -> None:
        self.client, self.command, self.machine, self.deadline = client, command, machine, deadline
        self.callback = callback


class SimulatedClient:
    __slots__ = ("name", "retries", "rng", "sent", "think_time")

    def __init__(self, name: str, rng: SimulationRng, think_time: Milliseconds, retries: bool) -> None:
        self.name, self.rng, self.think_time, self.retries = name, rng, think_time, retries
        self.sent = 0


class SimulatedClients:
    """All clients without a session, and the commands in progress of all clients."""

    def __init__(
        self, events: EventRecorder, observer: ClusterObserver, machines: list[SimulatedMachine], keys: int
    ) -> None:
        self.stopped = False
        self.history = OperationHistory(observer, keys)
        self.readers = SimulatedReaders(events, self.history)
        self._events, self._observer, self._machines = events, observer, machines
        self._pending: dict[Token, PendingCommand] = {}
        self._tokens = 0

    def schedule(self, client: SimulatedClient) -> None:
        self._events.after(client.rng.uniform(0.0, 2 * client.think_time), self._send_next, client)

    def _send_next(self, client: SimulatedClient) -> None:
        if self.stopped:
            return
        rng = client.rng
        key = rng.choice(self.history.keys)
        machine = rng.choice(self._machines)
        reads = rng.chance(0.3)
        if reads:
            for each in self._machines:
                if each.is_leader:
                    self.readers.lease_read(key, each)
        if not machine.up:
            self.schedule(client)
            return
        if reads:
            self.readers.read(key, machine, rng, lambda _: self.schedule(client))
            return
        for waits in [True] + [False] * (rng.choice(BURST_SIZES) - 1):
            client.sent += 1
            value, document = f'"{client.name}-{client.sent}"', machine.state.document
            command = random_command(rng, self.history.keys, value, document, self._events.now)
            command.detached = not waits
            self.history.add_command(command)
            self._send(client, command, machine)

    def _send(self, client: SimulatedClient, command: WorkloadCommand, machine: SimulatedMachine) -> None:
        callback = partial(self._handle_outcome, client, command)
        self.send(client.name, command.command, machine, client.rng, callback)

    def send(
        self,
        client: str,
        command: bytes,
        machine: SimulatedMachine,
        rng: SimulationRng,
        callback: CommandCallback,
        only_in: Term | None = None,
    ) -> None:
        """Send a command. `callback` receives its outcome: `Unknown` at `CLIENT_TIMEOUT`, and perhaps the late answer
        afterwards."""
        self._tokens += 1
        token = Token(self._tokens)
        timeout = rng.uniform(*REQUEST_TIMEOUT)
        self._pending[token] = PendingCommand(client, command, machine, self._events.now + CLIENT_TIMEOUT, callback)
        self._observer.logs.outcomes[command] = "open"
        self._events.after(CLIENT_TIMEOUT, self._time_out, token)
        machine.submit(token, command, timeout, only_in)

    # ---------------------------------------------------------------------------------------------------------- answers

    def resolved(self, machine: SimulatedMachine, token: Token, outcome: ProposalOutcome) -> None:
        pending = self._pending.pop(token, None)
        if pending is None:
            raise Violation(Invariant.EXACTLY_ONCE, f"{machine.name} responds to a command that is not pending")
        self._observer.check_answer(pending.command, outcome)
        pending.callback(outcome)

    def _handle_outcome(self, client: SimulatedClient, command: WorkloadCommand, outcome: ProposalOutcome) -> None:
        match outcome:
            case Applied() | TransactionApplied() | RevisionMismatch():
                command.answered(outcome, self._events.now)
            case ProposalRejected():
                if client.retries and not command.detached:
                    self._events.after(client.think_time, self._retry, client, command)
                    return
            case ProposalUnknown():
                pass
            case _:
                raise Violation(Invariant.EXACTLY_ONCE, f"a client's command has the unexpected outcome {outcome}")
        if not command.detached:
            command.detached = True
            self.schedule(client)

    def _retry(self, client: SimulatedClient, command: WorkloadCommand) -> None:
        machine = client.rng.choice(self._machines)
        if self.stopped or not machine.up:
            self.schedule(client)
            return
        self._send(client, command, machine)

    def crashed(self, machine: SimulatedMachine) -> None:
        """Requests to this process will not be answered."""
        self.readers.crashed(machine)
        for token, pending in list(self._pending.items()):
            if pending.machine is machine:
                del self._pending[token]
                self._observer.logs.outcomes[pending.command] = "unknown"
                pending.callback(ProposalUnknown())

    def _time_out(self, token: Token) -> None:
        if token in self._pending:
            self._pending[token].callback(ProposalUnknown())

    def check_all_answered(self) -> None:
        self.readers.check_all_answered()
        for pending in self._pending.values():
            if pending.machine.had_time_to_answer(pending.deadline):
                raise Violation(
                    Invariant.EXACTLY_ONCE,
                    f"{pending.machine.name} never responded to a command from client {pending.client}",
                )


class _SessionCommand:
    """A command of a session, and how often it was sent."""

    __slots__ = ("attempts", "command", "request", "waits")

    def __init__(self, request: SessionRequest, command: WorkloadCommand, waits: bool) -> None:
        self.request, self.command, self.waits = request, command, waits
        self.attempts = 0


class SimulatedSessionClient:
    """A client that keeps a session, and sends each command again, on any node, until it is answered.

    It sometimes repeats an answered command, and leaves its session: closed, abandoned, or idle until it expires.
    """

    def __init__(
        self,
        name: str,
        rng: SimulationRng,
        think_time: Milliseconds,
        clients: SimulatedClients,
        checks: SessionChecks,
        events: EventRecorder,
        machines: list[SimulatedMachine],
    ) -> None:
        self._name, self._rng, self._think_time = name, rng, think_time
        self._clients, self._checks, self._events, self._machines = clients, checks, events, machines
        self._session: SimulatedSession | None = None
        self._opened = 0
        self._sequence = 0
        self._values = 0

    def schedule(self) -> None:
        self._events.after(self._rng.uniform(0.0, 2 * self._think_time), self._send_next)

    def _send_next(self) -> None:
        if self._clients.stopped:
            return
        machine = self._rng.choice(self._machines)
        if not machine.up:
            self.schedule()
        elif self._session is None:
            self._open_session(machine)
        elif self._rng.chance(0.03):
            self._leave_session(self._session, machine)
        elif self._rng.chance(0.02):
            self._events.after(self._rng.uniform(0.5, 2.0) * SESSION_IDLE_MS, self._send_next)
        else:
            for waits in [True] + [False] * (self._rng.choice(SESSION_BURST_SIZES) - 1):
                self._send_command(self._session, machine, waits)

    def _open_session(self, machine: SimulatedMachine) -> None:
        self._opened += 1
        command = msgspec.msgpack.encode(["open-session", f"{self._name}-{self._opened}"])
        self._send(command, machine, partial(self._session_opened, self._opened, self._events.now))

    def _session_opened(self, number: int, sent_at: Instant, outcome: ProposalOutcome) -> None:
        if number != self._opened or self._session is not None:
            return  # a late answer: the client has opened another session since
        if isinstance(outcome, SessionOpened):
            self._session = SimulatedSession(outcome.session, sent_at)
            self._sequence = 0
        self.schedule()

    def _leave_session(self, session: SimulatedSession, machine: SimulatedMachine) -> None:
        self._session = None
        if self._rng.chance(0.5):
            session.closed = True
            self._opened += 1
            command = msgspec.msgpack.encode(["close-session", session.id, f"{self._name}-{self._opened}"])
            self._send(command, machine, lambda _: None)
        self.schedule()

    def _send_command(self, session: SimulatedSession, machine: SimulatedMachine, waits: bool) -> None:
        self._values += 1
        self._sequence += 1
        value, keys = f'"{self._name}-{self._values}"', self._clients.history.keys
        command = random_command(self._rng, keys, value, machine.state.document, self._events.now)
        self._clients.history.add_command(command)
        self._attempt(_SessionCommand(SessionRequest(session, self._sequence), command, waits), machine)

    def _attempt(self, sent: _SessionCommand, machine: SimulatedMachine) -> None:
        sent.attempts += 1
        request = sent.request
        in_session = SessionCommand(request.session.id, request.sequence, sent.command.command)
        command = _encode_attempt(in_session, sent.attempts)
        self._checks.sent(command, request)
        if sent.attempts == 1:
            sent.command.set_logged_command(command)
        self._send(command, machine, partial(self._handle_outcome, sent, sent.attempts))

    def _retry(self, sent: _SessionCommand) -> None:
        machine = self._rng.choice(self._machines)
        if self._clients.stopped:
            return
        if machine.up:
            self._attempt(sent, machine)
        else:
            self._events.after(self._think_time, self._retry, sent)

    def _handle_outcome(self, sent: _SessionCommand, attempt: int, outcome: ProposalOutcome) -> None:
        match outcome:
            case Applied() | TransactionApplied() | RevisionMismatch() if not sent.command.is_answered:
                sent.command.answered(outcome, self._events.now)
            case _:
                pass
        if attempt != sent.attempts:
            return  # the answer to an attempt that timed out: another one is in progress
        match outcome:
            case ProposalRejected() | ProposalUnknown():
                self._events.after(self._rng.uniform(0.0, 2 * self._think_time), self._retry, sent)
                return
            case Applied() | TransactionApplied() if self._rng.chance(0.2):
                self._events.after(self._rng.uniform(0.0, 500.0), self._retry, sent)
            case UnknownSession() if self._session is sent.request.session:
                self._session = None
            case _:
                pass
        if sent.waits:
            sent.waits = False
            self.schedule()

    def _send(self, command: bytes, machine: SimulatedMachine, callback: CommandCallback) -> None:
        self._clients.send(self._name, command, machine, self._rng, callback)


def _encode_attempt(command: SessionCommand, attempt: int) -> bytes:
    """The command with the number of the attempt as a mark (`workload.marked_commands`)."""
    return msgspec.msgpack.encode([*msgspec.msgpack.decode(encode(command)), attempt])
