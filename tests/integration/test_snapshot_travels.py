"""Real nodes, disks and sockets: a member that was down during log compaction catches up from a snapshot."""

import asyncio
from pathlib import Path

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import PutKey
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.transport.websocket import WebsocketTransport
from tests.support.waiting import until

NAMES = (MemberId("a"), MemberId("b"), MemberId("c"))
OFTEN = SnapshotBounds(after_entries=200)
WRITES = 1500
DEADLINE_S = 60


class Nodes:
    def __init__(self, volumes: Path) -> None:
        self._volumes = volumes
        self.running: dict[MemberId, Raftq] = {}
        self._transports: dict[MemberId, WebsocketTransport] = {}

    async def start(self, name: MemberId) -> None:
        directory = self._volumes / name
        directory.mkdir(exist_ok=True)
        transport = self._transports[name] = WebsocketTransport(name, "127.0.0.1", 0)
        node = self.running[name] = Raftq(
            RaftqOptions(minimum_election_time=1500, maximum_election_time=3000),
            volume=SqliteVolume(directory, name),
            transport=transport,
            bootstrap_rule=BootstrapRule(NAMES, proposer=NAMES[0]),
            snapshots=OFTEN,
        )
        await node.dispatch("serviceStarted", {"node": {"id": name, "time": 1}})
        for other in self.running:
            self._transports[other].peer_discovered(name, "127.0.0.1", transport.port)
            transport.peer_discovered(other, "127.0.0.1", self._transports[other].port)

    async def stop(self, name: MemberId) -> None:
        await self.running.pop(name).destroy()

    async def leader(self) -> MemberId:
        leaders = await until(
            lambda: [name for name, node in self.running.items() if node.leadership().established],
            "a leader",
            every_s=0.05,
        )
        return leaders[0]

    async def write(self, count: int) -> None:
        concurrency = asyncio.Semaphore(100)

        async def put(number: int) -> None:
            async with concurrency:
                await node.submit(PutKey(f"key{number % 300}", b'"%d %s"' % (number, b"x" * 300)), timeout_s=30)

        node = self.running[await self.leader()]
        await asyncio.gather(*(put(number) for number in range(count)))

    async def all_agree(self) -> None:
        nodes = self.running.values()
        await until(lambda: len({node.state.document.whole() for node in nodes}) == 1, "equal documents", every_s=0.05)


def test_39_a_member_that_was_away_while_the_log_was_cut_catches_up(tmp_path: Path) -> None:
    async def scenario() -> None:
        nodes = Nodes(tmp_path)
        for name in NAMES:
            await nodes.start(name)
        leader = await nodes.leader()
        away = next(name for name in NAMES if name != leader)
        await nodes.stop(away)
        await nodes.write(WRITES)

        async def compacted() -> int:
            """Snapshots are written in the background, so keep writing until the log has lost its beginning."""
            await nodes.write(200)
            base = nodes.running[await nodes.leader()].status().base_index
            return base if base > 100 else 0

        base = await until(compacted, "the leader to compact its log")
        await nodes.start(away)
        await nodes.all_agree()
        status = nodes.running[away].status()
        assert status.snapshot_index >= base
        assert status.base_index >= base
        await nodes.write(10)
        await nodes.all_agree()
        for name in NAMES:
            await nodes.stop(name)

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE_S))
