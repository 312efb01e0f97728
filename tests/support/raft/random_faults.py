"""Random faults for a cluster of consensus cores, and the invariants that must hold meanwhile."""

from random import Random

from raftq_k8s.raft.messages import Entry
from raftq_k8s.raft.types import Index
from tests.support.raft.raft_cluster import Cluster


class History:
    """Facts that must never change again."""

    def __init__(self) -> None:
        self.committed: dict[Index, Entry] = {}

    def check(self, cluster: Cluster) -> None:
        cluster.note_leaders()
        for node in cluster.live:
            for entry in node.applied:
                first = self.committed.setdefault(entry.index, entry)
                assert first == entry, f"{node.name} applied {entry} where {first} was committed"
            leadership = node.core.state.leadership
            if leadership.established:
                log = node.core.state.log
                held = {entry.index: entry for entry in log.entries_between(log.first_cached, log.last_index)}
                earlier = [entry for index, entry in self.committed.items() if entry.term < leadership.term]
                lacking = [e for e in earlier if e.index >= log.first_cached and held.get(e.index) != e]
                assert not lacking, f"leader {node.name} lacks committed {lacking}"
                other = [e for e in earlier if not log.matches(e.index, e.term)]
                assert not other, f"leader {node.name} has other terms where {other} were committed"


ACTS = {
    "time": 22,
    "message": 48,
    "sync": 20,
    "read": 10,
    "snapshot": 0.5,
    "propose": 5,
    "crash": 0.4,
    "start": 3,
    "cut": 0.3,
    "heal": 1.2,
    "lost": 0.4,
}
"""Possible events with their weights."""

LAGGARDS = {**ACTS, "propose": 20, "snapshot": 3, "cut": 0.35, "heal": 0.8, "crash": 0.3, "start": 2}
"""One member is often so far behind that it needs a snapshot."""


def run_faults(cluster: Cluster, rng: Random, history: History, acts: dict[str, float], steps: int) -> None:
    for number, act in enumerate(rng.choices(list(acts), list(acts.values()), k=steps)):
        node = rng.choice(list(cluster.nodes.values()))
        match act:
            case "time":
                cluster.now += rng.choice([1, 2, 5, 10])
                for live in cluster.live:
                    live.core.tick(cluster.now)
            case "message" if cluster.wire:
                deliver_one(cluster, rng)
            case "sync" if node.consensus is not None and node.disk.under_way:
                node.sync_one()
            case "read" if node.consensus is not None and not node.disk.under_way:
                node.answer_loads()
            case "snapshot" if node.consensus is not None:
                node.take_snapshot()
            case "propose" if (leader := cluster.leader()) is not None:
                cluster.propose(leader, b"%d" % number)
            case "crash" if node.consensus is not None:
                # A prefix of the writes in progress may have reached the disk.
                for _ in range(rng.randrange(len(node.disk.under_way) + 1)):
                    node.disk.sync()
                node.crash()
            case "start" if node.consensus is None:
                node.start()
            case "cut":
                cluster.isolate(node.name)
            case "heal":
                cluster.heal()
            case "lost":
                for other in cluster.live:
                    other.core.peer_lost(node.name, cluster.now)
            case _:
                pass
        for live in cluster.live:
            live.collect()
        history.check(cluster)


def deliver_one(cluster: Cluster, rng: Random) -> None:
    """Usually the oldest message; sometimes another one, twice, or none."""
    message = cluster.wire.pop(rng.randrange(min(len(cluster.wire), rng.choice([1, 1, 1, 30]))))
    if rng.random() < 0.05:
        cluster.wire.append(message)
    if rng.random() > 0.04:
        cluster.deliver([message])
