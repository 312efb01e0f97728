"""Programs that use only the original's API count up through random faults, and issue no number twice.

The seed chooses the size of the cluster, the network, the faults and the election timeouts.
"""

import asyncio
import contextlib
import random
from collections import Counter

import pytest

from raftq_k8s import NotLeader, OutcomeUnknown, RaftRole
from tests.support.fake_time import in_fake_time
from tests.support.raft.library_network import JsonStore, LibraryNetwork
from tests.support.waiting import until

POLLS = {
    "asks for its role": lambda node: node.get_role() is RaftRole.LEADER,
    "asks for the leader": lambda node: node.get_leader() == node.get_node().id,
    "retries": lambda node: True,
    "listens": lambda node: False,
}
SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 25))]
FAULTS = ("resign", "resign", "cut off", "restart", "restart all", "restart all")


async def inject(fault, network):
    leader = await network.leader()
    name = leader.get_node().id
    if fault == "resign":
        await leader.dispatch("ackNode", {"id": name, "time": 0})
    elif fault == "cut off":
        network.cut.add(name)
        await asyncio.sleep(1)
        network.cut.clear()
    else:
        await network.restart([name] if fault == "restart" else network.names)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("storage", ["volume", "persist_agent"])
@pytest.mark.parametrize("program", POLLS)
@in_fake_time
async def test_no_acknowledged_number_is_issued_twice(program, storage, seed, monkeypatch):
    rng = random.Random(f"{program} {storage} {seed}")
    monkeypatch.setattr("secrets.randbits", rng.getrandbits)
    issued = []

    async def count(node):
        number = node.get_data().get("n", 0) + 1
        with contextlib.suppress(NotLeader, OutcomeUnknown):
            await node.dispatch("replicateData", {"n": number})
            issued.append(number)

    async def poll(name):
        while True:
            if (node := network.nodes.get(name)) and POLLS[program](node):
                await count(node)
            await asyncio.sleep(rng.uniform(0, 0.05))

    async def on_role(node, role):
        while role is node.get_role() is RaftRole.LEADER:
            await count(node)
            await asyncio.sleep(0.03)

    network = LibraryNetwork(
        "abcde"[: rng.randint(3, 5)],
        store=JsonStore() if storage == "persist_agent" else None,
        round_trip_s=rng.choice((0.004, 0.02, 0.06)),
        loss=rng.choice((0, 0.03)),
        seed=seed,
        on_role=on_role if program == "listens" else None,
    )
    async with network, asyncio.TaskGroup() as group:
        jobs = [group.create_task(poll(name)) for name in network.names]
        for fault in rng.sample(FAULTS, len(FAULTS)):
            await inject(fault, network)
            await asyncio.sleep(rng.uniform(0.1, 0.4))
            wanted = len(issued) + 2
            await until(lambda wanted=wanted: len(issued) >= wanted)
        for job in jobs:
            job.cancel()
    assert [number for number, times in Counter(issued).items() if times > 1] == []
