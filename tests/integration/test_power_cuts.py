"""Three real agents lose their power under writes, and keep every write that they have acknowledged."""

import asyncio
import random
from contextlib import suppress
from itertools import count

import pytest

from raftq_k8s.client import Client, ClientError
from tests.support import processes, timeouts
from tests.support.agents.agent_process import status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.power_cuts import cut_power, use_loop_volume
from tests.support.prerequisites import C_COMPILER, LOOP_MOUNTS
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.needs_root, LOOP_MOUNTS.mark]


class Writes:
    def __init__(self, cluster):
        self.cluster = cluster
        self.acknowledged = set()
        self._numbers = count()

    async def run(self):
        """Write new keys, and now and then a large value, so that the cuts also meet checkpoints and snapshots."""
        async with Client([agent.url for agent in self.cluster.agents]) as client:
            for number in self._numbers:
                with suppress(ClientError):
                    if number % 8 == 0:
                        await client.put("large", "x" * 300_000)
                    await client.put(f"key-{number}", number)
                    self.acknowledged.add(f"key-{number}")

    async def wait_for_more(self):
        goal = len(self.acknowledged) + random.randrange(20, 100)
        await until(lambda: len(self.acknowledged) >= goal, "more writes", every_s=0.01)

    async def lost(self):
        lost = set()
        for agent in self.cluster.agents:
            async with Client(agent.url, timeout_s=timeouts.CONDITION_S) as client:
                lost |= self.acknowledged - (await client.document()).value.keys()
        return lost


async def all_at_once(cluster, writes):
    await cut_power(*cluster.agents)


async def leader_first(cluster, writes):
    leader = await cluster.leader()
    await cut_power(leader)
    await writes.wait_for_more()
    leader.start()
    await status_of(leader)
    await cut_power(*cluster.agents)


async def again_while_starting(cluster, writes):
    await cut_power(*cluster.agents)
    for agent in cluster.agents:
        agent.start()
    await asyncio.gather(*map(status_of, cluster.agents))
    await cut_power(*cluster.agents)


async def lost_writes(folder, cuts, command_prefix=()):
    cluster = PatientCluster(folder)
    for agent in cluster.agents:
        agent.command_prefix += command_prefix
        use_loop_volume(agent)
    writes = Writes(cluster)
    async with cluster:
        await cluster.all_ready()
        for cut in cuts:
            async with asyncio.TaskGroup() as tasks:
                writers = [tasks.create_task(writes.run()) for _ in range(4)]
                await writes.wait_for_more()
                await cut(cluster, writes)
                for writer in writers:
                    writer.cancel()
            for agent in cluster.agents:
                agent.start()
            await cluster.all_ready()
        return await writes.lost()


@pytest.mark.parametrize(
    "cuts",
    [
        pytest.param([all_at_once], id="once"),
        pytest.param([all_at_once, leader_first, again_while_starting] * 2, id="often", marks=pytest.mark.long),
    ],
)
async def test_power_cuts_lose_no_acknowledged_write(tmp_path, cuts):
    assert await lost_writes(tmp_path, cuts) == set()


@C_COMPILER.mark
async def test_power_cut_loses_writes_if_the_syncs_do_nothing(tmp_path):
    library = tmp_path / "no_syncs.so"
    code = "int fsync(int file) { return 0; } int fdatasync(int file) { return 0; }"
    processes.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=code, text=True, check=True)
    assert await lost_writes(tmp_path, [all_at_once], ["env", f"LD_PRELOAD={library}"])
