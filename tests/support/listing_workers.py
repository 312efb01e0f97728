"""Runs four processes of `programs/listing_worker.py`, and checks their outcomes through faults."""

import asyncio
import subprocess
import sys
from collections import Counter
from contextlib import asynccontextmanager

from raftq_k8s.client import Client
from tests.support import processes, timeouts
from tests.support.programs import listing_worker
from tests.support.waiting import until


@asynccontextmanager
async def four_workers(cluster, left_out):
    """Yield how often the workers have claimed each job, and have sold a seat for each show."""
    outcomes = {"claimed": Counter(), "sold": Counter()}

    async def record(worker):
        async for line in worker.stdout:
            kind, name = line.decode().split()
            outcomes[kind][name] += 1

    command = sys.executable, "-P", listing_worker.__file__, left_out, *(agent.url for agent in cluster.agents)
    workers = [
        await processes.create_subprocess_exec(*command, stdout=subprocess.PIPE, timeout_s=900) for _ in range(4)
    ]
    readers = asyncio.gather(*map(record, workers))
    try:
        yield outcomes["claimed"], outcomes["sold"]
    finally:
        for worker in workers:
            worker.kill()
            await worker.wait()
        await readers


async def check_jobs_and_seats(cluster, faults):
    """Assert that no job is claimed twice and no show is oversold, while each fault is called with the cluster."""
    async with four_workers(cluster, "none") as (claimed, sold):
        await until(lambda: len(claimed) >= 40, "the first claims")
        for fault in faults:
            await fault(cluster)
            await cluster.all_ready()
            wanted = len(claimed) + 40
            await until(lambda wanted=wanted: len(claimed) >= wanted, "more claims")
    client = Client([agent.url for agent in cluster.agents], timeout_s=timeouts.CONDITION_S)
    stored = Counter(key.split("/")[1] for key in (await client.keys("seat/")).keys)
    assert max(claimed.values()) == 1
    assert max(stored.values()) == listing_worker.SEATS
    assert sold <= stored
