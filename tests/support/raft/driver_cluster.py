"""Clusters of drivers with a manual clock. Tests see every write and message, and can hold them back."""

from collections import deque
from itertools import count
from random import Random

from raftq_k8s.node.actions import Actions, VolumeRead, WriteReceipt
from raftq_k8s.node.config import NodeConfig
from raftq_k8s.node.driver import Driver
from raftq_k8s.node.proposals import Proposal, Token
from raftq_k8s.node.reads import ReadOutcome
from raftq_k8s.node.snapshots import DEFAULT_SNAPSHOT_BOUNDS, SnapshotBounds
from raftq_k8s.node.transport import PeerMessage, ProposalOutcome
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import BootstrapRecord, Identity, Member
from raftq_k8s.raft.output import LoadEntries
from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.types import BootId, ClusterId, Incarnation, MemberId, Term
from raftq_k8s.state.document import Document
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage.volume import VolumeState

CONFIG = RaftConfig(lease_reads=True)
MAX_COMMAND_BYTES = 10_000
SESSION_CLOCK_INTERVAL = 1_000.0
SESSION_TIMEOUT_MS = 10_000


def member(name: str) -> MemberId:
    return MemberId(name)


def empty_volume(name: str, bootstrap_record: BootstrapRecord | None) -> VolumeState:
    volume = VolumeState(member(name), Incarnation(f"volume-{name}"))
    volume.bootstrap_record = bootstrap_record
    return volume


def record(*names: str) -> BootstrapRecord:
    return BootstrapRecord(
        ClusterId("cluster"), tuple(Member(member(name), Incarnation(f"volume-{name}")) for name in names), Term(1)
    )


class DriverNode:
    """A driver with its history and its pending writes. `volume` holds the writes that have completed."""

    def __init__(
        self,
        volume: VolumeState,
        rule: BootstrapRule,
        seed: int,
        now: float,
        connected: set[str],
        config: RaftConfig,
        bounds: SnapshotBounds,
    ) -> None:
        self.name = volume.member
        self.volume = volume
        self.rule = rule
        self.config, self.bounds = config, bounds
        self.connected = connected
        self.disk_completes = True
        self.loads_complete = True
        self.history: list[Actions] = []
        self.resolved: dict[Token, ProposalOutcome] = {}
        self.reads: dict[Token, ReadOutcome] = {}
        self.start(seed, now)

    def start(self, seed: int, now: float, tail_bytes: int = 1 << 20) -> None:
        """Start a process on the volume that the previous one left."""
        self.state = StateMachine(1 << 20, session_timeout_ms=SESSION_TIMEOUT_MS)
        self.writes: deque[tuple[WriteReceipt, Write]] = deque()
        self.loads: deque[VolumeRead] = deque()
        node = NodeConfig(
            self.volume.open(tail_bytes),
            BootId(f"boot-{self.name}-{seed}"),
            self.rule,
            ClusterId("cluster"),
            self.config,
            seed,
            "",
            MAX_COMMAND_BYTES,
            SESSION_CLOCK_INTERVAL,
            self.bounds,
        )
        self.driver = Driver(node, self.state, lambda peer: peer in self.connected, now)

    def end_a_write(self, now: float) -> None:
        written, write = self.writes.popleft()
        self.volume.apply(write)
        self.driver.persisted(written, now)

    def load(self, now: float) -> None:
        load = self.loads.popleft()
        match load:
            case LoadEntries(first, last, max_bytes):
                self.driver.loaded(load, self.volume.load(first, last, max_bytes), now)
            case _:
                found = self.volume.read_snapshot(load.index, load.offset, load.max_bytes)
                self.driver.loaded(load, found, now)

    @property
    def document(self) -> Document:
        return self.state.document


class DriverCluster:
    def __init__(
        self,
        *names: str,
        bootstrapped: bool = True,
        disks_complete: bool = True,
        config: RaftConfig = CONFIG,
        bounds: SnapshotBounds = DEFAULT_SNAPSHOT_BOUNDS,
        rule: BootstrapRule | None = None,
    ) -> None:
        self.now = 10_000.0
        self.names = names
        self.cut: set[str] = set()
        self.network: deque[tuple[Identity, str, PeerMessage]] = deque()
        self.hold_messages = False
        self.lost: type[PeerMessage] | None = None
        """Messages of this type are lost."""
        self._tokens = 0
        expected = tuple(map(member, names))
        rule = rule or BootstrapRule(expected, proposer=expected[0])
        self._seeds = count(1)
        self.nodes: dict[str, DriverNode] = {}
        for name in names:
            volume = empty_volume(name, record(*names) if bootstrapped else None)
            seed, others = next(self._seeds), set(names) - {name}
            self.nodes[name] = DriverNode(volume, rule, seed, self.now, others, config, bounds)
        for held in self.nodes.values():
            held.disk_completes = disks_complete
        self.settle()
        for one in names:
            for other in names:
                if one != other:
                    self.connect(one, other)

    def __getitem__(self, name: str) -> DriverNode:
        return self.nodes[name]

    def restart(self, name: str, tail_bytes: int = 1 << 20) -> None:
        """Kill the process, lose its unsynced writes, and start it again."""
        self[name].start(next(self._seeds), self.now, tail_bytes)
        for other in self.names:
            if other != name:
                self[other].driver.peer_lost(member(name), self.now)
                self.connect(name, other)
                self.connect(other, name)

    def add(self, name: str) -> DriverNode:
        """Start a process with an empty volume. It is reachable, but has not completed a handshake."""
        rule = BootstrapRule((), proposer=None)
        first = self.nodes[self.names[0]]
        held = DriverNode(
            empty_volume(name, None), rule, next(self._seeds), self.now, {*self.names}, first.config, first.bounds
        )
        for other in self.nodes.values():
            other.connected.add(name)
        self.nodes[name] = held
        self.names = (*self.names, name)
        self.settle()
        return held

    def connect(self, one: str, other: str) -> None:
        self[other].driver.handshake(self[one].driver.hello(), self.now)
        self.settle()

    def submit(self, name: str, *commands: bytes, timeout: float = 5_000.0) -> Token:
        """Submit the commands together. Returns the token of the last one."""
        submissions = []
        for command in commands:
            self._tokens += 1
            submissions.append(Proposal(Token(self._tokens), command, self.now + timeout))
        self[name].driver.submit(submissions)
        self.settle()
        return Token(self._tokens)

    def read(self, name: str, timeout: float = 5_000.0) -> Token:
        self._tokens += 1
        token = Token(self._tokens)
        self[name].driver.read(token, self.now + timeout)
        self.settle()
        return token

    def settle(self) -> None:
        """Process everything that does not need time to pass."""
        while self._act() or self._end_a_write() or self._load() or self._deliver():
            pass

    def random_step(self, rng: Random) -> None:
        """Process a little of what `settle` would, so that inputs can pile up."""
        rng.choice([self._act, self._end_a_write, self._deliver, self._deliver])()

    def _act(self) -> bool:
        acted = False
        for held in self.nodes.values():
            actions = held.driver.next_actions(self.now)
            if actions is None:
                continue
            acted = True
            assert actions.call_again or held.driver.next_actions(self.now) is None
            held.history.append(actions)
            held.writes.extend(actions.writes)
            held.loads.extend(actions.loads)
            for destination, messages in actions.messages.items():
                self.network.extend((held.driver.identity, destination, message) for message in messages)
            held.resolved.update(actions.resolved)
            held.reads.update(actions.reads)
            if actions.hello_changed:
                for other in self.names:
                    if other != held.name:
                        self[other].driver.handshake(held.driver.hello(), self.now)
        return acted

    def _end_a_write(self) -> bool:
        for held in self.nodes.values():
            if held.writes and held.disk_completes:
                held.end_a_write(self.now)
                return True
        return False

    def _load(self) -> bool:
        for held in self.nodes.values():
            if held.loads and held.disk_completes and held.loads_complete:
                held.load(self.now)
                return True
        return False

    def _deliver(self) -> bool:
        if self.hold_messages or not self.network:
            return False
        sender, destination, message = self.network.popleft()
        if not {sender.member, destination} & self.cut and not (self.lost and isinstance(message, self.lost)):
            self[destination].driver.receive(sender, [message], self.now)
        return True

    def advance(self, milliseconds: float) -> None:
        end = self.now + milliseconds
        while True:
            wake = min(held.driver.wake_at for held in self.nodes.values())
            if wake > end:
                break
            self.now = max(self.now, wake)
            for held in self.nodes.values():
                held.driver.tick(self.now)
            self.settle()
        self.now = end
        self.settle()

    def elect(self) -> str:
        """Let time pass until all reachable nodes follow one established leader. Returns its name."""
        for _ in range(200):
            self.advance(50)
            leaders = {held.driver.leadership.leader for name, held in self.nodes.items() if name not in self.cut}
            leader = leaders.pop() if len(leaders) == 1 else None
            if leader is not None and leader not in self.cut and self[leader].driver.leadership.established:
                return leader
        raise AssertionError("no leader was elected")

    def others(self, leader: str) -> list[str]:
        return [name for name in self.names if name != leader]
