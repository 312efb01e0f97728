"""Measures the CPU time of the consensus core, the Raft log and the simulator, in memory and in one thread."""

import gc
import time
from collections import deque
from collections.abc import Callable, Iterable
from copy import replace

import msgspec

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Identity, Member, Membership, encode_membership
from raftq_k8s.raft.messages import Entry, EntryKind, Message
from raftq_k8s.raft.persistence import HardState, Receipt, Restored
from raftq_k8s.raft.types import (
    BootId,
    ClusterId,
    Generation,
    Incarnation,
    Index,
    Instant,
    MemberId,
    Milliseconds,
    Term,
)
from simulator.faults import FaultPlan, calm_plan, swarm_plan
from simulator.simulation import simulate

# ----------------------------------------------------------------------------------------------------------------- core

CLUSTER_SIZES = ((3, 0), (5, 0), (9, 0), (3, 50))
"""Voters and learners."""
BATCHES = (1, 64)
_COMMAND = b"c" * 256
_STEP: Milliseconds = 0.1
_LOAD_S = 0.5
_LOADS = 4
"""The fastest of several loads counts: the machine may be busy during the others."""
_HEARTBEATS = 2000
_CLUSTER = ClusterId("benchmarks")


class CoreCost(msgspec.Struct):
    voters: int
    learners: int
    commands_per_second_batch_1: int
    commands_per_second_batch_64: int
    heartbeat_us_leader_per_peer: float
    heartbeat_us_follower: float


def measure_core() -> list[CoreCost]:
    """Commands of 256 bytes per second, with all members in one thread, and the cost of a heartbeat.

    Disks and network are lists: a write is synced immediately, and messages arrive in order. So the core alone is
    measured, the share of the followers included. Goal with three members: 10,000 commands per second one by one,
    100,000 in batches of 64.
    """
    costs = []
    for voters, learners in CLUSTER_SIZES:
        single, batched = (
            max(_commands_per_second(voters, learners, batch) for _ in range(_LOADS)) for batch in BATCHES
        )
        leader_us, follower_us = _heartbeat_us(voters, learners)
        costs.append(CoreCost(voters, learners, single, batched, leader_us, follower_us))
    return costs


def _commands_per_second(voters: int, learners: int, batch: int) -> int:
    cluster = _CoreCluster(voters, learners)
    commands = [_COMMAND] * batch
    committed = 0
    began = time.process_time()
    while (passed := time.process_time() - began) < _LOAD_S:
        cluster.propose(commands)
        committed += batch
    return round(committed / passed)


def _heartbeat_us(voters: int, learners: int) -> tuple[float, float]:
    """CPU time of one heartbeat and its answer: of the leader for each peer, and of one follower."""
    cluster = _CoreCluster(voters, learners)
    leading = following = 0.0
    for _ in range(_HEARTBEATS):
        cluster.now = cluster.leader.wake_at
        began = time.process_time()
        cluster.leader.tick(cluster.now)
        heartbeats = cluster.take_messages(cluster.leader)
        sent = time.process_time()
        answers = cluster.deliver(heartbeats)
        answered = time.process_time()
        rest = cluster.deliver(answers)
        following += answered - sent
        leading += time.process_time() - answered + sent - began
        assert len(heartbeats) == len(answers) == voters + learners - 1
        assert not rest
    share = 1e6 / _HEARTBEATS / (voters + learners - 1)
    return round(leading * share, 2), round(following * share, 2)


class _CoreCluster:
    """Consensus cores in memory. One of them leads."""

    def __init__(self, voters: int, learners: int) -> None:
        names = [MemberId(f"n{number:02}") for number in range(voters + learners)]
        members = tuple(Member(name, _identity(name).incarnation) for name in names)
        membership = Membership(voters=members[:voters], learners=members[voters:])
        record = BootstrapRecord(_CLUSTER, membership.voters, Term(1))
        self.now: Instant = 0.0
        self._members = {name: _core(name, record, membership, seed) for seed, name in enumerate(names)}
        for name, member in self._members.items():
            for other in names:
                if other != name:
                    member.step(_hello(other, record), self.now)
            self.take_messages(member)
        while not (leading := [each for each in self._members.values() if each.state.leadership.established]):
            self.now = min(each.wake_at for each in self._members.values())
            for member in self._members.values():
                member.tick(self.now)
                self._settle(self.take_messages(member))
        self.leader = leading[0]
        self.now = self.leader.wake_at  # the next heartbeat tells the followers of the first commit
        self.leader.tick(self.now)
        self._settle(self.take_messages(self.leader))

    def propose(self, commands: list[bytes]) -> None:
        self.now += _STEP
        leader = self.leader
        if self.now >= leader.wake_at:
            leader.tick(self.now)
        leader.propose(commands, self.now)
        self._settle(self.take_messages(leader))
        assert leader.state.commit == leader.state.log.last_index

    def _settle(self, messages: list[Message]) -> None:
        """Deliver the messages, their answers, and so on until there are no more."""
        pending = deque(messages)
        while pending:
            message = pending.popleft()
            member = self._members[message.destination]
            member.step(message, self.now)
            pending.extend(self.take_messages(member))

    def deliver(self, messages: list[Message]) -> list[Message]:
        """Deliver the messages, and return the answers."""
        answers: list[Message] = []
        for message in messages:
            member = self._members[message.destination]
            member.step(message, self.now)
            answers.extend(self.take_messages(member))
        return answers

    def take_messages(self, member: Consensus) -> list[Message]:
        """Execute all outputs of the member, and return its messages."""
        messages: list[Message] = []
        while True:
            output = member.take_output()
            messages.extend(output.messages)
            if output.committed:
                member.applied(output.committed[-1].index)
            if output.receipt is None:
                return messages
            member.persisted(output.receipt, self.now)


def _identity(name: MemberId) -> Identity:
    return Identity(_CLUSTER, name, Incarnation(f"volume-{name}"), Generation(1), BootId(f"boot-{name}"))


def _hello(name: MemberId, record: BootstrapRecord) -> Hello:
    return Hello(1, 1, _identity(name), record, "")


def _core(name: MemberId, record: BootstrapRecord, membership: Membership, seed: int) -> Consensus:
    identity = _identity(name)
    first = Entry(Index(1), Term(1), EntryKind.CONFIGURATION, encode_membership(membership))
    restored = Restored(name, identity.incarnation, Generation(1), record, HardState(Term(1)), [first])
    return Consensus(identity, restored, RaftConfig(max_voters=len(membership.voters)), seed, 0.0)


# ------------------------------------------------------------------------------------------------------------------ log

LOG_LENGTHS = (1_000, 1_000_000)
_TERMS = 1_000
_REPETITIONS = 20_000
_APPLIED_AT_ONCE = 64
_KEPT_BYTES = 1 << 22


class LogCost(msgspec.Struct):
    entries: int
    term_us: float
    append_us: float
    truncate_us: float
    longest_compaction_ms: float
    """Longest time to compact 10% of the log."""
    longest_trim_ms: float
    """Longest time to drop one batch of applied entries from memory."""


def measure_log() -> list[LogCost]:
    """Cost of the log's methods with a short and a long log in memory.

    Goal: looking up a term, appending and truncating take as long in both, or a few bisections longer; no step of a
    compaction takes more than 5 ms.
    """
    return [_measure_log(length) for length in LOG_LENGTHS]


def _measure_log(length: int) -> LogCost:
    log = Log([_entry(index, 1 + index * _TERMS // length) for index in range(1, length + 1)])
    gc.collect()
    gc.freeze()  # as the agent does after its start
    try:
        return LogCost(
            entries=length,
            term_us=_mean_us(lambda turn: log.term_at(Index(turn * 7919 % length + 1))),
            append_us=_mean_us(lambda turn: _append(log, turn)),
            truncate_us=_mean_us(lambda _: log.overwrite((_entry(log.last_index, _TERMS + 2),))),
            longest_compaction_ms=_longest_ms(log.compact, range(0, length, length // 10)),
            longest_trim_ms=_longest_ms(lambda upto: log.trim(upto, _KEPT_BYTES), range(0, length, _APPLIED_AT_ONCE)),
        )
    finally:
        gc.unfreeze()


def _entry(index: int, term: int) -> Entry:
    return Entry(Index(index), Term(term), EntryKind.COMMAND, b"c" * 64)


def _append(log: Log, turn: int) -> None:
    """Append an entry, hand it to the disk, and receive its receipt."""
    log.append((_entry(log.last_index + 1, _TERMS + 2),))
    log.take_unwritten(Receipt(turn + 1))
    log.persisted(Receipt(turn + 1))


def _mean_us(act: Callable[[int], object]) -> float:
    began = time.thread_time()
    for turn in range(_REPETITIONS):
        act(turn)
    return round((time.thread_time() - began) / _REPETITIONS * 1e6, 2)


def _longest_ms(step: Callable[[Index], None], indices: range) -> float:
    longest = 0.0
    for index in indices:
        began = time.thread_time()
        step(Index(index))
        longest = max(longest, time.thread_time() - began)
    return round(longest * 1e3, 3)


# ------------------------------------------------------------------------------------------------------------ simulator

_CALM_SEEDS = range(3)
_CALM_DURATION: Milliseconds = 120_000.0
_FAULTY_SEEDS = range(40)
_CLIENTS = 4


class SimulatorSpeed(msgspec.Struct):
    workload: str
    seeds: int
    simulated_minutes: float
    cpu_s: float
    minutes_per_cpu_second: float


def measure_simulator() -> list[SimulatorSpeed]:
    """Simulated minutes per second of CPU time, with all checks.

    Goal: at least 5 for three members without faults, and at least 1 with all kinds of faults and four clients.
    """
    calm_plans = [calm_plan(seed, duration=_CALM_DURATION) for seed in _CALM_SEEDS]
    faulty_plans = [replace(swarm_plan(seed), clients=_CLIENTS, session_clients=0) for seed in _FAULTY_SEEDS]
    return [_measure_plans("no faults", calm_plans), _measure_plans("all faults, 4 clients", faulty_plans)]


def _measure_plans(workload: str, plans: Iterable[FaultPlan]) -> SimulatorSpeed:
    began = time.process_time()
    results = [simulate(plan) for plan in plans]
    cpu_s = time.process_time() - began
    minutes = sum(result.simulated_ms for result in results) / 60_000
    return SimulatorSpeed(workload, len(results), round(minutes, 2), round(cpu_s, 2), round(minutes / cpu_s, 2))
