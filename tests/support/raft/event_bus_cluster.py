"""A cluster of `Raftq` nodes in one event loop, connected by the contract's events only."""

import asyncio
import json
from collections import Counter
from typing import Any

from raftq_k8s import RaftEvent, Raftq, RaftqOptions
from raftq_k8s.raft.membership import Member
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.fake_time import clock
from tests.support.waiting import until

EVENTS = {
    "voteRequest": "voteRequestReceived",
    "voteResponse": "voteResponseReceived",
    "syncData": "dataReceived",
    "dataResponse": "dataResponseReceived",
}


class EventBusCluster:
    def __init__(self, *ids: str, **options: Any) -> None:
        self.ids = ids
        self.options = options
        self.volumes = {member: MemoryVolume(MemberId(member)) for member in ids}
        self.nodes: dict[str, Raftq] = {}
        self.cut: set[str] = set()
        self.carried: Counter[str] = Counter()
        self.longest = 0
        self.logs: dict[str, list[str]] = {member: [] for member in ids}

    def add(self, member: str) -> Raftq:
        """Create a node with an empty volume."""
        self.volumes[member] = MemoryVolume(MemberId(member))
        self.logs[member] = []
        return self.make(member)

    def make(self, member: str, *, bootstrap: bool = False) -> Raftq:
        raft = Raftq(RaftqOptions(bootstrap=bootstrap, **self.options), volume=self.volumes[member], clock=clock)
        for sent, received in EVENTS.items():
            raft.subscribe(sent, self._wire(member, sent, received))
        raft.subscribe("log", lambda message: self.logs[member].append(message["message"]))
        self.nodes[member] = raft
        return raft

    def _wire(self, source: str, sent: str, received: str) -> Any:
        async def carry(message: dict[str, Any]) -> None:
            text = json.dumps(message)
            self.longest = max(self.longest, len(text))
            self.carried[sent] += 1
            await asyncio.sleep(0.001)
            destination = message["destination"]["id"]
            if destination in self.nodes and not {source, destination} & self.cut:
                await self.nodes[destination].dispatch(received, json.loads(text))

        return carry

    async def start(self, *, bootstrap_node: str | None = None) -> None:
        """Start all nodes together; each knows the others."""
        for member in self.ids:
            self.make(member, bootstrap=member == bootstrap_node)
        for member, raft in self.nodes.items():
            for other in self.ids:
                if other != member:
                    await raft.dispatch("ackNode", {"id": other, "time": 1})
        await asyncio.gather(*(raft.dispatch("serviceStarted", _node(member)) for member, raft in self.nodes.items()))

    async def leader(self) -> str:
        """Wait until all reachable nodes follow one established leader, and return its name."""
        found: list[str] = []

        def agreed() -> bool:
            alive = {member: raft for member, raft in self.nodes.items() if member not in self.cut}
            names = {raft.get_leader() for raft in alive.values()}
            if len(names) == 1 and (name := names.pop()) in alive and alive[name].leadership().established:
                found.append(name)
            return bool(found)

        await until(agreed)
        return found[0]

    async def crash(self, member: str) -> None:
        """Stop a node without telling the others."""
        self.cut.add(member)
        await self.nodes.pop(member).destroy()
        self.cut.discard(member)

    async def restart(self, member: str) -> None:
        raft = self.make(member)
        await raft.dispatch("serviceStarted", _node(member))

    async def stop(self) -> None:
        for raft in self.nodes.values():
            await raft.destroy()


def _node(member: str) -> dict[str, Any]:
    return {"node": {"id": member, "time": 1}}


def followers(cluster: EventBusCluster, leader: str) -> list[str]:
    return [member for member in cluster.nodes if member != leader]


async def three() -> tuple[EventBusCluster, Raftq, str]:
    """A cluster with an established leader, that leader, and its name."""
    cluster = EventBusCluster("a", "b", "c")
    await cluster.start(bootstrap_node="a")
    leader = await cluster.leader()
    return cluster, cluster.nodes[leader], leader


def member(node: Raftq, name: str) -> Member:
    [found] = [status for status in node.members.statuses() if status.name == name]
    return Member(found.name, found.incarnation)


__all__ = ["EVENTS", "EventBusCluster", "RaftEvent", "followers", "member", "three"]
