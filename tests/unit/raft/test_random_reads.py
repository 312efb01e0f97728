"""Random reads and leadership transfers during faults: confirmed reads are linearizable, and no two members have a
lease at once.

Each seed gives a different history of lost, duplicated and reordered messages, slow disks, crashes, clock steps,
different refusal periods, reads on any member, and transfers, some of them cancelled, whose messages may arrive at any
time. After the faults end, a leader must be elected, every member must answer reads, and leadership can be transferred.
"""

from random import Random

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import InvalidTransferTarget, TransferInProgress
from raftq_k8s.raft.messages import AppendResponse, Message, TimeoutNow
from raftq_k8s.raft.types import Index, MemberId
from tests.support.raft.raft_cluster import Cluster, Node

pytestmark = pytest.mark.slow


class Quorum:
    """Observes every answer that a client could have seen, in global order."""

    def __init__(self) -> None:
        self.acknowledged = Index(0)
        """Applied on some member, where a client may have read it."""
        self.asked: dict[int, Index] = {}
        """Index that each read must cover."""
        self.confirmed = 0
        self.leased = 0
        self.written = 0
        self.leaders = 0
        self._seen: dict[tuple[str, int], int] = {}

    def ask(self, cluster: Cluster, name: str) -> None:
        context = len(self.asked)
        self.asked[context] = self.acknowledged
        cluster.read(name, context)

    def _ask_lease(self, cluster: Cluster, node: Node) -> None:
        index = node.core.lease_read(cluster.now)
        if index is not None:
            self.leased += 1
            assert index >= self.acknowledged, f"{node.name} reads {index} by its lease after {self.acknowledged}"

    def look(self, cluster: Cluster) -> None:
        for node in cluster.live:
            key = node.name, node.disk.generation
            answered = node.reads[self._seen.get(key, 0) :]
            self._seen[key] = len(node.reads)
            for read in answered:
                self.confirmed += 1
                needed = self.asked[read.context]
                assert read.index >= needed, f"{node.name} reads at {read.index}, {needed} was acknowledged before"
        for node in cluster.live:
            self._ask_lease(cluster, node)
        for node in cluster.live:
            if node.applied:
                self.acknowledged = max(self.acknowledged, node.applied[-1].index)
        cluster.note_leaders()
        until = {node.name: node.core.lease_until for node in cluster.live}
        holders = [name for name, end in until.items() if end is not None and cluster.now < end]
        assert len(holders) <= 1, f"{holders} hold a lease at {cluster.now}"


ACTS = {
    "time": 140,
    "deliver": 450,
    "deliver late": 30,
    "sync": 240,
    "propose": 50,
    "read": 60,
    "transfer": 12,
    "cancel": 12,
    "crash": 3,
    "start": 20,
    "isolate": 2,
    "heal": 10,
}


def run_faults(cluster: Cluster, rng: Random, quorum: Quorum, steps: int) -> None:
    """All clocks run at the same rate; `lease.DRIFT_ALLOWANCE` covers differences."""
    late: list[Message] = []
    for number, act in enumerate(rng.choices(list(ACTS), list(ACTS.values()), k=steps)):
        node = rng.choice(list(cluster.nodes.values()))
        match act:
            case "time":
                cluster.now += rng.choice([1, 1, 5, 5, 5, 20, 60])
                for live in cluster.live:
                    live.core.tick(cluster.now)
            case "deliver":
                deliver_some(cluster, rng, late)
            case "deliver late" if late:
                cluster.deliver([late.pop(rng.randrange(len(late)))])
            case "sync":
                for live in cluster.live:
                    if live.disk.under_way and rng.random() < 0.8:
                        live.sync_one()
            case "start" if node.consensus is None:
                node.start()
            case "isolate":
                cluster.isolate(node.name)
            case "heal":
                cluster.heal()
            case "crash" if node.consensus is not None:
                for _ in range(rng.randrange(len(node.disk.under_way) + 1)):
                    node.disk.sync()
                node.crash()
            case "read" if node.consensus is not None:
                quorum.ask(cluster, node.name)
            case "propose" | "transfer" | "cancel":
                act_as_leader(cluster, rng, quorum, act, b"%d" % number)
        for live in cluster.live:
            live.collect()
        quorum.look(cluster)


def deliver_some(cluster: Cluster, rng: Random, late: list[Message]) -> None:
    """Messages that could do harm late are sometimes delivered again much later."""
    for _ in range(min(len(cluster.wire), rng.choice([1, 2, 8]))):
        message = cluster.wire.pop(rng.randrange(min(len(cluster.wire), rng.choice([1, 1, 30]))))
        if rng.random() < 0.05:
            cluster.wire.append(message)
        if isinstance(message, TimeoutNow) or (isinstance(message, AppendResponse) and rng.random() < 0.01):
            late.append(message)
        if rng.random() > 0.05:
            cluster.deliver([message])


def act_as_leader(cluster: Cluster, rng: Random, quorum: Quorum, act: str, command: bytes) -> None:
    """All members that believe to be the leader."""
    for node in cluster.live:
        if node.core.state.leadership.role != "leader":
            continue
        match act:
            case "propose":
                try_to_propose(cluster, node, command)
            case "transfer":
                try_to_hand_over(cluster, node, rng.choice(list(cluster.nodes)), quorum)
            case _:
                cluster.cancel_transfer(node.name)


def try_to_propose(cluster: Cluster, node: Node, command: bytes) -> None:
    try:
        cluster.propose(node.name, command)
    except TransferInProgress:
        assert node.core.lease_until is None


def try_to_hand_over(cluster: Cluster, node: Node, target: str, quorum: Quorum) -> None:
    try:
        node.core.transfer(MemberId(target), cluster.now)
        quorum.written += 1
    except InvalidTransferTarget:
        assert target == node.name


def a_cluster(size: int, seed: int, rng: Random) -> Cluster:
    cluster = Cluster(*"abcde"[:size], settings=RaftConfig(max_inflight=rng.choice([1, 4, 64])), seed=seed * 7919)
    for node in cluster.nodes.values():
        refusal_period = rng.choice([200.0, 200.0, 300.0])
        node.settings = RaftConfig(
            minimum_election_timeout=refusal_period, maximum_election_timeout=refusal_period + 600, lease_reads=True
        )
        node.crash()
        node.start()
    return cluster


@pytest.mark.parametrize(
    ("size", "seeds"),
    [
        (1, 5),
        (2, 10),
        (3, 12),
        (5, 7),
        *(pytest.param(*case, marks=pytest.mark.long) for case in [(2, 20), (3, 25), (5, 15)]),
    ],
)
def test_confirmed_reads_are_linearizable(size: int, seeds: int) -> None:
    confirmed = leased = written = terms = 0
    for seed in range(seeds):
        rng = Random(f"reads/{size}/{seed}")
        cluster = a_cluster(size, seed, rng)
        quorum = Quorum()
        run_faults(cluster, rng, quorum, 1500)
        confirmed, leased = confirmed + quorum.confirmed, leased + quorum.leased
        written, terms = written + quorum.written, terms + len(cluster.leaders)
        recover(cluster, seed)
        every_member_answers_reads(cluster, quorum, seed)
        leadership_can_be_transferred(cluster, seed)
    # The histories must contain enough events to prove anything.
    assert confirmed > 5 * seeds
    assert leased > seeds
    assert size == 1 or min(terms, written) > seeds


def recover(cluster: Cluster, seed: int) -> None:
    cluster.heal()
    for node in cluster.nodes.values():
        if node.consensus is None:
            node.start()
    cluster.settle()
    cluster.advance_until_agreed(10 * 900)
    assert cluster.leader() is not None, f"seed {seed}: no leader after the faults: {cluster.describe()}"


def every_member_answers_reads(cluster: Cluster, quorum: Quorum, seed: int) -> None:
    asked = {}
    for name in cluster.nodes:
        asked[name] = len(quorum.asked)
        quorum.ask(cluster, name)
    cluster.settle()
    quorum.look(cluster)
    for name, context in asked.items():
        assert isinstance(cluster.read_index(name, context), int), f"seed {seed}: {name} answers no reads"


def leadership_can_be_transferred(cluster: Cluster, seed: int) -> None:
    leader = cluster.leader()
    for target in cluster.nodes:
        if target != leader and leader is not None:
            cluster[leader].transfer(MemberId(target), cluster.now)
            cluster.advance(900)
            assert cluster[target].state.leadership.established, (
                f"seed {seed}: {target} does not lead: {cluster.describe()}"
            )
            return


@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.long) for part in (1, 2, 3))])
def test_cancelled_transfer_elects_nobody_during_lease(part: int) -> None:
    """Short histories: a transfer is cancelled, the lease starts again, voters restart, and the old leader does not
    hear what its late `TimeoutNow` causes."""
    armed = stood = 0
    for seed in range(part * 100, part * 100 + 100):
        rng = Random(f"given up/{seed}")
        cluster = Cluster(*"abcde"[: rng.choice([3, 3, 5])], seed=seed * 7919)
        cluster.elect("a")
        cluster.advance(300)
        quorum = Quorum()
        late = give_up_a_transfer(cluster, rng)
        if rng.random() < 0.5:
            cluster.isolate("a")
        others = [name for name in cluster.nodes if name != "a"]
        for _ in range(120):
            node = cluster.nodes[rng.choice(others)]
            act = rng.random()
            if act < 0.10:
                cluster.now += rng.choice([1, 5, 20])
                for live in cluster.live:
                    live.core.tick(cluster.now)
            elif act < 0.15 and node.consensus is not None:
                node.crash()
            elif act < 0.20:
                for message in late:
                    cluster.deliver([message])
            elif act < 0.70:
                deliver_some(cluster, rng, [])
            else:
                for live in cluster.live:
                    live.sync()
            if node.consensus is None:
                node.start()
            for live in cluster.live:
                live.collect()
            quorum.look(cluster)
        armed += quorum.leased
        stood += max(node.core.state.leadership.term for node in cluster.live) > 1
    assert armed > 1000
    assert stood > 3


def give_up_a_transfer(cluster: Cluster, rng: Random) -> list[Message]:
    """Return the messages of a transfer, whose cancellation reaches some or all members, or none."""
    target = rng.choice([name for name in cluster.nodes if name != "a"])
    cluster["a"].transfer(MemberId(target), cluster.now)
    cluster.nodes["a"].collect()
    late = cluster.take(lambda message: isinstance(message, TimeoutNow))
    if rng.random() < 0.5:
        cluster.now = cluster["a"].wake_at  # a round from the time of the transfer
        cluster["a"].tick(cluster.now)
        cluster.nodes["a"].collect()
        late += cluster.take(lambda message: isinstance(message, TimeoutNow))
    cluster.cancel_transfer("a")
    cluster.nodes["a"].collect()
    return late
