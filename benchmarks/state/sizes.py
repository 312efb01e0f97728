"""Takes three agents with a document of one size through the events that need the most memory."""

import asyncio
import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from statistics import median

import msgspec

from benchmarks.shared.progress import say
from benchmarks.state.workload import NARROW_PREFIX, PATIENCE_S, agents_of, take_longest_stall_ms, ticket_pieces
from raftq_k8s.cli.demo.local_cluster import ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.client import Client
from raftq_k8s.client.http import UPLOAD_PATH, HttpRequest
from raftq_k8s.client.uploads import PIECE_KEYS
from raftq_k8s.node.status import NodeStatus
from tests.support.agents.agent_usage import peak_rss_mib, rss_mib

_PADDING = b'"%b"' % (b"x" * 200_000)
_PADDING_WRITES = 64
"""This many writes of `_PADDING` exceed what a leader keeps of its log behind a snapshot."""


class MeasuredPhase(msgspec.Struct):
    """The figures of the worst agent. `rest_mib` is read after the phase, and `peak_mib` includes earlier phases."""

    seconds: float
    rest_mib: float
    peak_mib: float
    stall_ms: int
    elections: int


class MeasuredSize(msgspec.Struct):
    keys: int
    phases: dict[str, MeasuredPhase] = {}
    prefix_ms: float = 0.0
    etcd_mib: float | None = None


async def measure_size(keys: int) -> MeasuredSize:
    async with (
        agents_of(None, 3, timed=True) as cluster,
        Client([(await cluster.leader()).url], timeout_s=PATIENCE_S) as client,
    ):
        return await _SizeTrial(cluster, client, keys).run()


class _SizeTrial:
    def __init__(self, cluster: LocalCluster, client: Client, keys: int) -> None:
        self._cluster = cluster
        self._client = client
        self._result = MeasuredSize(keys)

    async def run(self) -> MeasuredSize:
        keys = self._result.keys
        async with self._phase("fill"):
            for piece in ticket_pieces(keys, PIECE_KEYS):
                await self._client.patch(piece)
        self._result.prefix_ms = round(median([await self._prefix_ms() for _ in range(9)]), 1)
        async with self._phase("backup"):
            response = await (await self._cluster.leader()).request("GET", "/v1/snapshot", timeout_s=PATIENCE_S)
            if response.status != 200:
                raise ClusterFailed(f"the backup failed with status {response.status}")
        async with self._client.session() as session:
            async with self._phase("upload"):
                for piece in ticket_pieces(keys, PIECE_KEYS):
                    await session.send(HttpRequest("POST", UPLOAD_PATH, body=msgspec.json.encode(piece)))
            async with self._phase("restart during upload"):
                await self._restart_follower()
            async with self._phase("catch-up during upload"):
                await self._let_follower_lag()
            async with self._phase("end of upload"):
                await session.send(HttpRequest("PUT", UPLOAD_PATH, body=b'{"keys":%d}' % keys))
        async with self._phase("snapshot"):
            await self._write_until_snapshot(await self._follower())
        async with self._phase("restart"):
            await self._restart_follower()
        return self._result

    @asynccontextmanager
    async def _phase(self, name: str) -> AsyncIterator[None]:
        agents = self._cluster.agents
        term = (await _status(await self._cluster.leader())).term
        await take_longest_stall_ms(self._cluster)
        began = time.monotonic()
        yield
        await self._caught_up()
        phase = self._result.phases[name] = MeasuredPhase(
            seconds=round(time.monotonic() - began, 1),
            stall_ms=await take_longest_stall_ms(self._cluster),
            rest_mib=max(map(rss_mib, agents)),
            peak_mib=max(map(peak_rss_mib, agents)),
            elections=(await _status(await self._cluster.leader())).term - term,
        )
        say(f"{self._result.keys:,} keys, {name}: {msgspec.structs.asdict(phase)}")

    async def _caught_up(self) -> None:
        committed = (await _status(await self._cluster.leader())).commit_index

        async def all_applied() -> bool:
            statuses = await asyncio.gather(*(agent.status() for agent in self._cluster.agents))
            return all(status is not None and status.applied_index >= committed for status in statuses)

        await self._cluster.until(all_applied, "all members to catch up", PATIENCE_S)

    async def _prefix_ms(self) -> float:
        began = time.monotonic()
        await self._client.keys(NARROW_PREFIX)
        return (time.monotonic() - began) * 1000

    async def _follower(self) -> LocalAgent:
        leader = await self._cluster.leader()
        return next(agent for agent in self._cluster.agents if agent is not leader)

    async def _restart_follower(self) -> None:
        follower = await self._follower()
        await follower.kill()
        follower.start()

    async def _let_follower_lag(self) -> None:
        """Freeze a follower until it needs a snapshot, which it then receives while it still holds its old state."""
        follower = await self._follower()
        assert follower.process is not None
        follower.process.send_signal(signal.SIGSTOP)
        await self._write_until_snapshot(await self._cluster.leader())
        follower.process.send_signal(signal.SIGCONT)

    async def _write_until_snapshot(self, agent: LocalAgent) -> None:
        """Fill the log with writes whose condition fails, until the agent has saved a new snapshot."""
        needed = (await _status(agent)).commit_index + _PADDING_WRITES
        async with asyncio.timeout(PATIENCE_S):
            while (await _status(agent)).snapshot_index < needed:
                await agent.request("PUT", "/v1/data/absent", _PADDING, headers={"If-Match": "*"}, timeout_s=PATIENCE_S)


async def _status(agent: LocalAgent) -> NodeStatus:
    return msgspec.json.decode((await agent.get("/v1/status")).body, type=NodeStatus)
