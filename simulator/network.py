"""Simulated connections between processes, which fail in the same ways as real connections.

Two processes keep dialling until they are connected, and then each sends a hello. Each side starts to send messages
when it has accepted the other side's hello, and queues messages that arrive earlier. Each side detects a dead
connection independently: immediately if the other process was killed, or after seconds of silence if the other machine
failed, the other process is frozen, or packets are dropped. It then dials the lost process again, and treats a refused
connection as evidence of a crash.

In *stream* mode, which resembles a WebSocket, the messages of a connection arrive in order. They are delayed while
packets are dropped, and lost if the connection breaks. In *datagram* mode, which resembles an application's own
transport, each message can be lost, duplicated and reordered.

Datagram mode can also *redeliver* a Raft message in a later term, as a message broker may. The copy names the process
that sent the original, and arrives even if that process is unreachable or the receiver has restarted. It arrives when
it is most easily mistaken for a response: just after the receiver has sent that peer a message of the same heartbeat
round. Messages without a round, such as votes, count as round 0.
"""

from collections import defaultdict
from collections.abc import Sequence
from enum import Enum

from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, PeerMessage
from raftq_k8s.raft.membership import Hello, Identity, Rejection
from raftq_k8s.raft.messages import Message
from raftq_k8s.raft.output import PeerAccepted, PeerRejected
from raftq_k8s.raft.types import Instant, MemberId, Milliseconds
from simulator.determinism import EventRecorder, SimulationRng
from simulator.machine import SimulatedMachine

SILENCE_TIMEOUT: tuple[Milliseconds, Milliseconds] = (4000.0, 6000.0)
"""A side closes a connection after this time without a sign of life."""
FIRST_DIAL_DELAY: tuple[Milliseconds, Milliseconds] = (1.0, 60.0)
REDIAL_DELAY: tuple[Milliseconds, Milliseconds] = (20.0, 400.0)
REJECTED_REDIAL_DELAY: tuple[Milliseconds, Milliseconds] = (1000.0, 3000.0)
RETRANSMIT_DELAY: tuple[Milliseconds, Milliseconds] = (1.0, 400.0)
HANDSHAKE_TIMEOUT: Milliseconds = 1500.0
UNKNOWN_ADDRESS = 0.1
"""Probability that a process never answered a dial of the side that lost it."""
MAX_REORDER_DELAY: Milliseconds = 1000.0


class DialResult(Enum):
    ANSWERED = "answered"
    REFUSED = "refused"
    TIMED_OUT = "timed out"


def is_crash_evidence(result: DialResult) -> bool:
    """Return whether a dial result is evidence of a crash. This models `transport/crash_detection.py`."""
    return result is DialResult.REFUSED


class ConnectionEnd:
    """One side of a connection."""

    __slots__ = ("accepted", "arrives_after", "boot", "machine", "open", "peer", "process", "stalled", "waiting")

    def __init__(self, machine: SimulatedMachine) -> None:
        self.machine = machine
        self.boot = machine.boot
        self.peer: ConnectionEnd = self
        self.open = True
        self.process: Identity | None = None
        """The process whose hello arrived here last."""
        self.accepted = False
        self.waiting: list[Sequence[PeerMessage]] = []
        """Messages that arrived before the hello was accepted."""
        self.stalled: list[Sequence[PeerMessage] | Hello] = []
        """Frames that this side sent while packets were dropped."""
        self.arrives_after: Instant = 0.0


class NetworkConditions:
    """Latency and faults that apply to every message."""

    __slots__ = ("cut", "duplicated", "latency", "lost", "redelivered", "refused", "reordered", "slowdown")

    def __init__(self, latency: tuple[Milliseconds, Milliseconds]) -> None:
        self.latency = latency
        self.slowdown = 1.0
        self.lost = self.duplicated = self.reordered = self.redelivered = 0.0
        """Probabilities."""
        self.cut: dict[tuple[MemberId, MemberId], int] = {}
        """Number of faults that cut each direction."""
        self.refused: dict[tuple[MemberId, MemberId], int] = {}
        """Number of faults by which dials in each direction are refused, though the process runs."""


class SimulatedNetwork:
    def __init__(self, events: EventRecorder, rng: SimulationRng, conditions: NetworkConditions, stream: bool) -> None:
        self.conditions = conditions
        self.redeliveries = 0
        """Number of messages that were delivered again in a later term."""
        self._events, self._rng, self._stream = events, rng, stream
        self._machines: dict[MemberId, SimulatedMachine] = {}
        self._routes: dict[tuple[MemberId, MemberId], ConnectionEnd] = {}
        """From a host to a member."""
        self._ends: dict[MemberId, list[ConnectionEnd]] = {}
        self._dialling: set[tuple[MemberId, MemberId]] = set()
        self._dead_hosts: set[MemberId] = set()
        """Machines that died together with their process."""
        self._retained: dict[tuple[MemberId, MemberId, int], list[tuple[Identity, Message]]] = defaultdict(list)
        """Messages that may be redelivered, with their senders, by source, destination and heartbeat round."""

    def add(self, machine: SimulatedMachine) -> None:
        self._machines[machine.host] = machine
        self._ends[machine.host] = []

    # ------------------------------------------------------------------------------------------------------- connecting

    def started(self, machine: SimulatedMachine) -> None:
        self._dead_hosts.discard(machine.host)
        for host, other in self._machines.items():
            if other.name != machine.name:
                self._schedule_dial(machine.host, host, FIRST_DIAL_DELAY)

    def _schedule_dial(self, one: MemberId, other: MemberId, delay: tuple[Milliseconds, Milliseconds]) -> None:
        pair = (one, other) if one < other else (other, one)
        if pair not in self._dialling:
            self._dialling.add(pair)
            self._events.after(self._rng.uniform(*delay), self._dial, pair)

    def _dial(self, pair: tuple[MemberId, MemberId]) -> None:
        self._dialling.discard(pair)
        one, other = (self._machines[name] for name in pair)
        if not (one.up and other.up):
            return  # the process that starts dials again
        route = self._routes.get((one.host, other.name))
        if route is not None and self._routes.get((other.host, one.name)) is route.peer:
            return
        refused = all(direction in self.conditions.refused for direction in (pair, pair[::-1]))
        if refused or one.frozen or other.frozen or self._is_cut(*pair) or self._is_cut(pair[1], pair[0]):
            self._schedule_dial(*pair, REDIAL_DELAY)
            return
        near, far = ConnectionEnd(one), ConnectionEnd(other)
        near.peer, far.peer = far, near
        for end in (near, far):
            self._ends[end.machine.host].append(end)
        for end in (near, far):
            self._transmit(end, end.machine.driver.hello())
        self._events.after(HANDSHAKE_TIMEOUT, self._time_out_handshake, near)

    def _time_out_handshake(self, end: ConnectionEnd) -> None:
        if end.open and end.peer.open and not (end.accepted and end.peer.accepted):
            self._break(end)

    def announce(self, machine: SimulatedMachine) -> None:
        """Send the machine's hello again, on all its connections, because it has changed."""
        hello = machine.driver.hello()
        for end in list(self._ends[machine.host]):
            self._transmit(end, hello)

    def apply_handshake_result(self, machine: SimulatedMachine, result: PeerAccepted | PeerRejected) -> None:
        for end in list(self._ends[machine.host]):
            match result:
                case PeerAccepted(identity) if end.process == identity and not end.accepted:
                    self._accept(end)
                case PeerRejected(identity, rejection) if end.process is not None and end.process.is_same_process(
                    identity
                ):
                    self._close(end)
                    by = machine.driver.identity
                    self._events.after(self._latency(), self._reject, end.peer, by, rejection)
                case _:
                    pass

    def _accept(self, end: ConnectionEnd) -> None:
        end.accepted = True
        key = (end.machine.host, end.peer.machine.name)
        earlier = self._routes.get(key)
        self._routes[key] = end
        if earlier is not None and earlier is not end:
            self._close(earlier)
            self._events.after(self._latency(), self._connection_dead, earlier.peer, REDIAL_DELAY)
        waiting, end.waiting = end.waiting, []
        for frame in waiting:
            self._events.after(0.0, self._arrive, end, frame)

    def _reject(self, end: ConnectionEnd, by: Identity, rejection: Rejection) -> None:
        if end.open and end.boot == end.machine.boot and not self._is_cut(end.peer.machine.host, end.machine.host):
            end.machine.receive_rejection(by, rejection)
        self._connection_dead(end, REJECTED_REDIAL_DELAY)

    # ---------------------------------------------------------------------------------------------------------- sending

    def is_connected(self, host: MemberId, member: MemberId) -> bool:
        return (host, member) in self._routes

    def send(self, machine: SimulatedMachine, destination: MemberId, messages: Sequence[PeerMessage]) -> None:
        if self.conditions.redelivered and not self._stream:
            for message in messages:
                self._retain_and_redeliver(machine, message)
        end = self._routes.get((machine.host, destination))
        if end is None:
            return
        if self._stream:
            self._transmit(end, messages)
            return
        conditions, rng = self.conditions, self._rng
        for message in messages:
            if conditions.lost and rng.chance(conditions.lost):
                continue
            self._transmit(end, (message,))
            if conditions.duplicated and rng.chance(conditions.duplicated):
                self._transmit(end, (message,))

    def _transmit(self, end: ConnectionEnd, frame: Sequence[PeerMessage] | Hello) -> None:
        conditions = self.conditions
        if conditions.cut and self._is_cut(end.machine.host, end.peer.machine.host):
            if self._stream or isinstance(frame, Hello):
                end.stalled.append(frame)
            return
        at = self._events.now + self._latency()
        if self._stream:
            at = end.arrives_after = max(at, end.arrives_after)
        elif conditions.reordered and self._rng.chance(conditions.reordered):
            at += self._rng.uniform(0.0, MAX_REORDER_DELAY)
        self._events.at(at, self._arrive, end.peer, frame)

    def _latency(self) -> Milliseconds:
        return self._rng.uniform(*self.conditions.latency) * self.conditions.slowdown

    def _arrive(self, end: ConnectionEnd, frame: Sequence[PeerMessage] | Hello) -> None:
        if not end.open or end.boot != end.machine.boot:
            return
        if isinstance(frame, Hello):
            end.process = frame.identity
            end.accepted = False
            end.machine.receive_hello(frame)
            if frame.disk_full and not self._stream:
                self._events.after(end.machine.config.minimum_election_timeout, self._repeat_hello, end.peer)
        elif end.accepted and end.process is not None:
            end.machine.receive(end.process, frame)
        else:
            end.waiting.append(frame)

    def _repeat_hello(self, end: ConnectionEnd) -> None:
        """Answer a peer that asks whether this disk is still full. This models `node/events/transport.py`."""
        if end.machine.frozen:
            self._events.after(end.machine.config.minimum_election_timeout, self._repeat_hello, end)
        elif end.open and end.boot == end.machine.boot:
            self._transmit(end, end.machine.driver.hello())

    def _retain_and_redeliver(self, machine: SimulatedMachine, sent: PeerMessage) -> None:
        """Retain a copy of `sent`, and give its sender some of the peer's messages of earlier terms again."""
        if isinstance(sent, ForwardRequest | ForwardResponse):
            return  # these have no term
        round_ = getattr(sent, "round", 0)
        if self.is_connected(machine.host, sent.destination):
            self._retained[sent.source, sent.destination, round_].append((machine.driver.identity, sent))
        if (raft := machine.raft) is None:
            return
        key = (sent.destination, sent.source, round_)
        for sender, message in self._retained.pop(key, []):
            if message.term < raft.term and self._rng.chance(self.conditions.redelivered):
                self._events.after(self._latency(), self._redeliver, machine, machine.boot, sender, message)
            else:
                self._retained[key].append((sender, message))

    def _redeliver(self, machine: SimulatedMachine, boot: int, sender: Identity, message: Message) -> None:
        if boot == machine.boot:
            self.redeliveries += 1
            machine.receive(sender, (message,))

    # ---------------------------------------------------------------------------------------------------------- closing

    def _close(self, end: ConnectionEnd) -> None:
        """Close one side of a connection; the other has yet to notice."""
        if not end.open:
            return
        end.open = False
        end.stalled.clear()
        self._ends[end.machine.host].remove(end)
        key = (end.machine.host, end.peer.machine.name)
        if self._routes.get(key) is end:
            del self._routes[key]

    def _connection_dead(self, end: ConnectionEnd, redial: tuple[Milliseconds, Milliseconds]) -> None:
        """Let one side notice that the connection is dead."""
        peer = end.peer.machine.name
        if end.open:
            was_route = self._routes.get((end.machine.host, peer)) is end
            self._close(end)
            if was_route:
                end.machine.connection_lost(peer)
                if not self._rng.chance(UNKNOWN_ADDRESS):
                    self._events.after(2 * self._latency(), self._dial_lost_process, end)
        self._schedule_dial(end.machine.host, end.peer.machine.host, redial)

    def _dial_lost_process(self, end: ConnectionEnd) -> None:
        machine, process = end.machine, end.process
        if machine.boot != end.boot or process is None or (machine.host, end.peer.machine.name) in self._routes:
            return
        result = self._dial_result(machine.host, end.peer.machine)
        if is_crash_evidence(result):
            machine.receive_crash_evidence(process, result is DialResult.REFUSED)

    def _dial_result(self, host: MemberId, other: SimulatedMachine) -> DialResult:
        if self._is_cut(host, other.host) or self._is_cut(other.host, host) or other.host in self._dead_hosts:
            return DialResult.TIMED_OUT
        if (host, other.host) in self.conditions.refused:
            return DialResult.REFUSED
        return DialResult.ANSWERED if other.up else DialResult.REFUSED

    def _break(self, end: ConnectionEnd) -> None:
        for side in (end, end.peer):
            self._events.after(self._latency(), self._connection_dead, side, REDIAL_DELAY)

    def break_between(self, host: MemberId, other: MemberId) -> None:
        """Break the connection between two hosts; both sides notice."""
        for end in list(self._ends[host]):
            if end.peer.machine.host == other:
                self._break(end)

    def process_died(self, machine: SimulatedMachine, silently: bool) -> None:
        """Disconnect a dead process. Peers notice immediately if its machine is reachable, or else after a timeout."""
        if silently:
            self._dead_hosts.add(machine.host)
        for end in list(self._ends[machine.host]):
            self._close(end)
            silent = silently or self._is_cut(machine.host, end.peer.machine.host)
            delay = self._rng.uniform(*SILENCE_TIMEOUT) if silent else self._latency()
            self._events.after(delay, self._connection_dead, end.peer, REDIAL_DELAY)

    def process_froze(self, machine: SimulatedMachine, freeze: int) -> None:
        self._events.after(self._rng.uniform(*SILENCE_TIMEOUT), self._time_out_frozen, machine, freeze)

    def _time_out_frozen(self, machine: SimulatedMachine, freeze: int) -> None:
        if machine.frozen and machine.freezes == freeze:
            for end in list(self._ends[machine.host]):
                self._connection_dead(end.peer, REDIAL_DELAY)
                self._connection_dead(end, REDIAL_DELAY)

    # ------------------------------------------------------------------------------------------------------- partitions

    def _is_cut(self, source: MemberId, destination: MemberId) -> bool:
        return (source, destination) in self.conditions.cut

    def cut(self, directions: Sequence[tuple[MemberId, MemberId]]) -> None:
        """Drop all packets in these directions until `restore` has been called as often."""
        for direction in directions:
            faults = self.conditions.cut.get(direction, 0)
            self.conditions.cut[direction] = faults + 1
            if not faults:
                self._events.after(self._rng.uniform(*SILENCE_TIMEOUT), self._time_out_cut, direction)

    def _time_out_cut(self, direction: tuple[MemberId, MemberId]) -> None:
        if not self._is_cut(*direction):
            return
        for end in list(self._ends[direction[0]]):
            if end.peer.machine.host == direction[1]:
                self._connection_dead(end, REDIAL_DELAY)
                self._connection_dead(end.peer, REDIAL_DELAY)

    def refuse(self, directions: Sequence[tuple[MemberId, MemberId]]) -> None:
        """Break the connections, and refuse dials in these directions until `accept` has been called as often."""
        for direction in directions:
            self.conditions.refused[direction] = self.conditions.refused.get(direction, 0) + 1
            self.break_between(*direction)

    def accept(self, directions: Sequence[tuple[MemberId, MemberId]]) -> None:
        for direction in directions:
            if (faults := self.conditions.refused.pop(direction, 0)) > 1:
                self.conditions.refused[direction] = faults - 1

    def restore(self, directions: Sequence[tuple[MemberId, MemberId]]) -> None:
        for direction in directions:
            faults = self.conditions.cut.get(direction, 0)
            if faults > 1:
                self.conditions.cut[direction] = faults - 1
            elif faults:
                del self.conditions.cut[direction]
                self._retransmit(direction)

    def _retransmit(self, direction: tuple[MemberId, MemberId]) -> None:
        delay = self._rng.uniform(*RETRANSMIT_DELAY)
        for end in self._ends[direction[0]]:
            if end.peer.machine.host == direction[1]:
                stalled, end.stalled = end.stalled, []
                end.arrives_after = max(end.arrives_after, self._events.now + delay)
                for frame in stalled:
                    self._events.at(end.arrives_after, self._arrive, end.peer, frame)
