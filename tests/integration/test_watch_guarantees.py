"""Watches on three real agents, with the client's default options, through random writes and one fault in each round.

| Guarantee | Check |
| --- | --- |
| Ordered and unique | Each event has a higher revision than the one before it. |
| Complete and atomic | Each acknowledged write has one event, with exactly the effect of that write. |
| Resumable | A watch gets `Compacted` only if it lacks changes that have left the agents' history. |
| Making progress | After each round, every mirror equals the document. |

The seed chooses the writes, the order of the faults and their victims. It does not determine the timing.
"""

import asyncio
import itertools
import json
import random
import signal
from contextlib import contextmanager

import pytest

from raftq_k8s.client import Client, Delete, Put
from raftq_k8s.client.http import HttpRequest
from tests.support.agents.agent_process import run_command, status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.stalled_disks import StalledDisks
from tests.support.agents.watch_mirrors import (
    HoppingMirror,
    HttpMirror,
    Mirror,
    PagedMirror,
    SlowMirror,
    WriteRecord,
    applied,
    retried,
    shortened,
)
from tests.support.prerequisites import C_COMPILER
from tests.support.waiting import Unanswered, until

pytestmark = [pytest.mark.slow, C_COMPILER.mark]

BUSY = "b+%41 ü/"
"""A prefix that many writes change, and that must be escaped in a URL."""
QUIET = "quiet/"
"""A prefix that changes only at the end of a round."""
LARGE_BYTES = 900_000


class WatchedCluster:
    def __init__(self, folder, seed):
        self.folder = folder
        self.random = random.Random(seed)
        self.cluster = PatientCluster(folder, arguments=("--profile", "steady"))
        self.disks = StalledDisks(folder, self.cluster.agents)
        self.writes = WriteRecord()
        self._serial = itertools.count()
        urls = [agent.url for agent in self.cluster.agents]
        self.client = Client(urls)
        orders = itertools.cycle(urls[first:] + urls[:first] for first in range(3))
        prefixes = {
            Mirror: (QUIET, QUIET, QUIET, "", BUSY),
            SlowMirror: ("",),
            PagedMirror: (BUSY,),
            HttpMirror: ("", QUIET),
            HoppingMirror: (BUSY, QUIET),
        }
        self.mirrors = [kind(next(orders), prefix) for kind in prefixes for prefix in prefixes[kind]]

    def new_value(self, padding=0):
        """Return a unique value, with line breaks that must not end an event."""
        return f"{next(self._serial)}\n\n\u2028" + "x" * padding

    async def put(self, writer, key, padding=0):
        value = self.new_value(padding)
        await self.writes.add([(key, value)], writer.put(key, value))

    async def write_randomly(self, writers, count):
        """Make `count` writes with each writer. The writers run concurrently."""

        async def write(writer, dice):
            for _ in range(count):
                await self._write_once(writer, dice)

        await asyncio.gather(*(write(writer, random.Random(self.random.random())) for writer in writers))

    async def _write_once(self, writer, dice):
        async def delete(key):  # `Client.delete` returns no revision
            return json.loads((await writer.send(HttpRequest("DELETE", f"/v1/data/{key}"))).body)["revision"]

        names = [f"{dice.randrange(4)}{dice.randrange(5)}" for _ in range(dice.randint(2, 6))]
        changes = [(dice.choice([BUSY, "other/"]) + name, dice.choice([None, self.new_value()])) for name in names]
        match dice.choice(["put", "transaction", "patch"] * 2 + ["delete"]):
            case "put":
                await self.put(writer, changes[0][0], padding=70_000 if dice.random() < 0.03 else 0)
            case "transaction":
                steps = [Put(key, value) if value else Delete(key) for key, value in changes]
                await self.writes.add(changes, writer.transact(steps))
            case "patch":
                await self.writes.add(changes, writer.patch(dict(changes)))
            case "delete":
                key = f"other/{names[0]}"
                await self.writes.add([(key, None)], delete(key))

    async def leader_and_follower(self):
        leader = await self.cluster.leader()
        return leader, self.random.choice([agent for agent in self.cluster.agents if agent is not leader])

    async def wait_for_mirrors(self, client):
        async def are_current():
            document = shortened((await retried(client.document)).value)
            behind = [each for each in self.mirrors if each.keys != applied(document, [], each.prefix)]
            if behind:
                raise Unanswered(f"no progress: {behind}")
            return True

        await until(are_current, "the mirrors to equal the document", every_s=0.2)

    async def run_round(self, fault, session):
        print("round:", fault.__name__)
        writers = [self.client, session]
        await self.write_randomly(writers * 2, 22)
        await asyncio.gather(fault(self), self.write_randomly(writers, 0 if fault is restore_backup else 30))
        await self.cluster.all_ready()
        for key in "large", BUSY + "00", QUIET + "0":
            await self.put(session, key)
        await self.wait_for_mirrors(self.client)
        for mirror in self.mirrors:
            mirror.check_events(self.writes)
            is_excused = fault in (install_snapshot, upload) or (fault is crash_after_large_writes and mirror.may_lag)
            assert is_excused or not mirror.was_compacted, f"not resumable: {mirror}"
            mirror.was_compacted = False


# -------------------------------------------------------------------------------------------------------------- faults


@contextmanager
def frozen(agent):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


async def crash(*agents):
    await asyncio.gather(*(agent.kill() for agent in agents))
    for agent in agents:
        agent.start()


async def crash_leader(scene):
    await crash(await scene.cluster.leader())


async def crash_all(scene):
    await crash(*scene.cluster.agents)


async def crash_after_large_writes(scene):
    """Push the last event of the quiet mirrors out of the history, although they have missed nothing."""
    for _ in range(6):
        await scene.put(scene.client, "large", LARGE_BYTES)
        await asyncio.sleep(0.2)
    await asyncio.sleep(2)  # an agent sends the positions once a second
    await crash(scene.random.choice(scene.cluster.agents))


async def restart(scene):
    agent = scene.random.choice(scene.cluster.agents)
    await agent.stop()
    agent.start()


async def transfer(scene):
    await retried(scene.client.transfer_leadership)


async def freeze_leader(scene):
    with frozen(await scene.cluster.leader()):
        await asyncio.sleep(scene.random.choice([1, 4, 8]))


async def hang_volume(scene):
    """Write until a follower with a hung volume stops applying. The mirrors must catch up before the repair."""
    leader, follower = await scene.leader_and_follower()
    async with Client(leader.url) as client, Client([follower.url, leader.url]) as watcher:
        watch = watcher.watch((await client.document()).revision, prefix=QUIET)
        change = asyncio.ensure_future(anext(watch))  # earlier faults may have moved all mirrors to other agents
        scene.disks.hang(follower)

        async def is_behind():
            await scene.write_randomly([client], 20)
            return (await status_of(leader)).applied_index > (await status_of(follower)).applied_index + 20

        await until(is_behind, "the follower to stop applying")
        await scene.put(client, QUIET + "0")
        await scene.wait_for_mirrors(client)
        await until(change.done, "progress of the watch on the follower")
        assert change.result().changes[0].key == QUIET + "0"
        await watch.aclose()
    scene.disks.repair(follower)


async def install_snapshot(scene):
    leader, follower = await scene.leader_and_follower()
    async with Client(leader.url) as client:

        async def has_compacted_what_the_follower_lacks():
            await scene.put(client, "large", LARGE_BYTES)
            return (await status_of(leader)).base_index > never_sent

        with frozen(follower):
            for _ in range(20):  # more than a leader sends without a response
                await scene.put(client, "large", LARGE_BYTES)
            never_sent = (await status_of(leader)).last_index
            await until(has_compacted_what_the_follower_lacks, "the leader to compact its log")
    async with Client(follower.url) as client:
        await retried(client.document)


async def replace(scene, padding=0):
    document = {key: scene.new_value(padding) for key in (BUSY + "00", QUIET + "0", "large")}
    await scene.writes.add([(None, document)], scene.client.replace(document))


async def upload(scene):
    await replace(scene, LARGE_BYTES)


async def restore_backup(scene):
    """Restore an earlier document. No other writes may run meanwhile, so that the backup's content is known."""
    agent = scene.random.choice(scene.cluster.agents)
    backup = scene.folder / "backup.raftq"
    document = json.loads((await agent.get("/v1/data")).body)
    backup.write_bytes((await agent.get("/v1/snapshot")).body)
    scene.writes.uncertain.append([(None, shortened(document))])
    await scene.write_randomly([scene.client], 10)
    await run_command("data", "restore", backup, "--server", agent.url)
    assert (await scene.client.document()).value == document


# --------------------------------------------------------------------------------------------------------------- tests

COMMON_FAULTS = [crash_after_large_writes, hang_volume, crash_leader, replace]
ALL_FAULTS = [*COMMON_FAULTS, crash_all, restart, transfer, freeze_leader, install_snapshot, upload, restore_backup]


async def check_watches(scene, faults):
    async with scene.cluster, scene.client:
        try:
            await scene.cluster.all_ready()
            async with scene.client.session() as session, asyncio.TaskGroup() as tasks:
                following = [tasks.create_task(mirror.follow()) for mirror in scene.mirrors]
                for fault in faults:
                    await scene.run_round(fault, session)
                for task in following:
                    task.cancel()
        finally:
            print(scene.cluster.logs(30))
    assert len(scene.writes.acknowledged) > 80 * len(faults)


async def test_watches_keep_their_guarantees_through_common_faults(tmp_path):
    await check_watches(WatchedCluster(tmp_path, seed=0), COMMON_FAULTS)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 6))
async def test_watches_keep_their_guarantees_through_all_faults(tmp_path, seed):
    scene = WatchedCluster(tmp_path, seed)
    await check_watches(scene, scene.random.sample(ALL_FAULTS, len(ALL_FAULTS)))
