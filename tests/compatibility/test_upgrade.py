"""A cluster of the latest release is upgraded, and rolled back, while clients read and write.

No acknowledged write is lost or applied twice, the operations on each key are linearizable, sessions go on, no volume
is archived, and the members have equal states in the end.
"""

import asyncio
import json
import random

import pytest

from raftq_k8s.client import Client
from raftq_k8s.storage.offline import ARCHIVE_FOLDER
from tests.soak.torture import Torture
from tests.soak.torture_faults import Disks, FaultInjector
from tests.soak.torture_history import History
from tests.support.agents.one_way_network import OneWayNetwork
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, run_by

pytestmark = [HISTORY.mark, pytest.mark.timeout(600)]


class Upgrade:
    """Three agents that share a secret, as the chart's do, and their clients."""

    def __init__(self, folder, main):
        secret = folder / "secret"
        secret.write_text("known to all members of this cluster\n")
        arguments = ("--profile", "fast", "--log-level", "info", "--peer-secret-file", str(secret))
        self.cluster = PatientCluster(folder, arguments=arguments)
        for agent in self.cluster.agents:
            run_by(agent, main)
        rng = random.Random(1)
        injector = FaultInjector(self.cluster, OneWayNetwork(), Disks(self.cluster.agents), rng, print)
        self._history = History()
        self.clients = Torture(injector, self._history, rng)

    async def replace_one_by_one(self, main):
        """Like a StatefulSet: from the highest ordinal down, the next one when the last is ready."""
        for agent in reversed(self.cluster.agents):
            await agent.stop()
            run_by(agent, main)
            agent.start()
            await self.cluster.all_ready()
            await self.some_writes()

    async def replace_all_at_once(self, main):
        await asyncio.gather(*(agent.kill() for agent in self.cluster.agents))
        for agent in self.cluster.agents:
            run_by(agent, main)
            agent.start()

    async def restart_a_follower(self):
        leader = await self.cluster.leader()
        follower = next(agent for agent in self.cluster.agents if agent is not leader)
        await follower.kill()
        follower.start()
        await self.cluster.all_ready()

    async def some_writes(self):
        """Wait until the clients have got some more answers of each kind."""
        seen = len(self._history.operations)

        async def answered():
            results = {(each.event.op, each.event.result) for each in self._history.operations[seen:]}
            return len(self._history.operations) > seen + 200 and {("cas", "ok"), ("cas", "mismatch")} <= results

        await self.cluster.until(answered, "answers to clients")

    async def check(self):
        report = await self.clients.check(seed=1)
        assert report.passed, (report, self.cluster.logs(40))
        assert report.acknowledged > 20
        assert not [agent.name for agent in self.cluster.agents if (agent.data / ARCHIVE_FOLDER).exists()]


async def test_rolling_upgrade_loses_nothing(tmp_path):
    upgrade = Upgrade(tmp_path, RELEASE)
    async with upgrade.cluster:
        await upgrade.clients.run_during(upgrade.replace_one_by_one(None))
        await upgrade.check()


async def test_members_that_were_killed_start_with_this_release(tmp_path):
    upgrade = Upgrade(tmp_path, RELEASE)

    async def faults():
        await upgrade.some_writes()
        await upgrade.replace_all_at_once(None)
        await upgrade.cluster.all_ready()
        await upgrade.some_writes()
        await upgrade.restart_a_follower()

    async with upgrade.cluster:
        await upgrade.clients.run_during(faults())
        await upgrade.check()


async def test_rollback_loses_nothing(tmp_path):
    upgrade = Upgrade(tmp_path, None)
    async with upgrade.cluster:
        await upgrade.clients.run_during(upgrade.replace_one_by_one(RELEASE))
        await upgrade.check()


async def lead(cluster, agent):
    async def leads():
        if (leader := await cluster.leader()) is agent:
            return True
        await leader.request("POST", "/v1/transfer", json.dumps({"to": agent.name}).encode(), timeout_s=30.0)
        return False

    await cluster.until(leads, f"{agent.name} to lead")


@pytest.mark.parametrize("leader", ["released", "today"])
async def test_member_of_other_release_forwards_conditional_writes(leader, tmp_path):
    cluster = Upgrade(tmp_path, RELEASE).cluster
    released, *today = cluster.agents
    for agent in today:
        run_by(agent, None)
    for agent in cluster.agents:
        agent.arguments += LONG_TIMEOUTS
    async with cluster:
        await cluster.all_ready()
        await lead(cluster, released if leader == "released" else today[0])
        follower = today[0] if leader == "released" else released
        assert (await follower.request("PUT", "/v1/data/key", b"1", headers={"If-None-Match": "*"})).status == 201
        refused = await follower.request("PUT", "/v1/data/key", b"2", headers={"If-None-Match": "*"})
        assert refused.status == 412, refused.body
        assert json.loads(refused.body)["found"] > 0


@pytest.mark.long
@pytest.mark.parametrize("sender", ["released", "today"])
async def test_member_of_other_release_installs_the_leaders_snapshot(sender, tmp_path):
    cluster = PatientCluster(tmp_path, arguments=("--profile", "steady"))
    *senders, receiver = cluster.agents
    for agent in senders if sender == "released" else [receiver]:
        run_by(agent, RELEASE)
    async with cluster:
        await cluster.all_ready()
        await receiver.stop()
        leader = await cluster.leader()
        async with Client([leader.url], timeout_s=60.0) as client:
            await client.patch({f"é/{number}": number for number in range(5000)})
            await client.patch({f"é/{number}": None for number in range(0, 5000, 3)})
            await client.patch({"é/0": {"moved": True}, "é/1": "x" * 600})
            for _ in range(20):  # enough for a snapshot, and more than the leader keeps of its log
                await client.put("padding", "x" * 900_000)

        async def has_snapshot():
            return (status := await leader.status()) is not None and status.snapshot_index > 0

        await cluster.until(has_snapshot, "the leader's snapshot")
        receiver.start()
        await cluster.all_ready()
        theirs, ours = [(await agent.get("/v1/data?prefix=")).body for agent in (leader, receiver)]
        assert ours == theirs
        assert len(json.loads(ours)["keys"]) == 3335
        assert (await receiver.status()).snapshot_index > 0
        assert "saved a snapshot" in leader.log.read_text()
        assert "saved a snapshot" not in receiver.log.read_text(), "it has replayed the log instead"
