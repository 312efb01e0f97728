"""Malformed input for a leader under load, and the checks that it has done no harm.

The environment variable RAFTQ_MALFORMED sets the number of connections of the long variant (default 2000).
"""

import asyncio
import contextlib
import time

import pytest

from raftq_k8s.api.readiness import OTHER_CLUSTERS_ADVICE
from raftq_k8s.cli.demo.workload import Ledger, write_continuously
from tests.support.agents.agent_process import ONE_LEADER, status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.environment import user_variable

CONNECTIONS = [500, pytest.param(int(user_variable("RAFTQ_MALFORMED", "2000")), marks=pytest.mark.long)]
CONCURRENT = 32
PATIENCE_S = 0.1
"""Time in which an agent that does not wait for more data closes a connection, unless it is busy."""


@contextlib.asynccontextmanager
async def leader_under_load(folder):
    """A leader that serves writes, and its status.

    On exit, checks that it still leads in the same term, has rejected no put, uses less than 150 MiB and has logged no
    error.
    """
    ledger = Ledger("during-malformed-input")
    async with PatientCluster(folder, arguments=ONE_LEADER) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        before = await status_of(leader)
        writing = asyncio.create_task(write_continuously([leader], ledger, 0, 0.005))
        try:
            yield leader, before
        finally:
            writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)
        cluster.check()
        after = await status_of(leader)
        memory = (await metrics(leader))["process_resident_memory_bytes"]
        log = leader.log.read_text()
    assert (after.leader, after.term) == (leader.name, before.term)
    assert after.voters == before.voters
    assert ledger.rejected == 0
    assert ledger.unknown <= 1  # the put that was cancelled with its writer
    assert len(ledger.acknowledged) > 0
    assert memory < 150 << 20
    errors = [line for line in log.splitlines() if " ERROR " in line and OTHER_CLUSTERS_ADVICE not in line]
    assert errors == []


async def send_malformed(port, conversation, connections):
    """Open this many connections, `CONCURRENT` at a time, and send on each what `conversation` returns for it."""
    remaining = connections

    async def worker():
        nonlocal remaining
        while remaining > 0:
            remaining -= 1
            await send(port, conversation())

    began = time.monotonic()
    await asyncio.gather(*(worker() for _ in range(CONCURRENT)))
    print(f"{connections} connections in {time.monotonic() - began:.1f} s")


async def send(port, chunks):
    """Send the chunks, then read until the agent closes the connection. If it waits for more data, end ours: of one
    that is aborted, a busy agent would read nothing."""
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            for chunk in chunks:
                writer.write(chunk)
                await writer.drain()
            reading = asyncio.create_task(_read_to_end(reader))
            await asyncio.wait((reading,), timeout=PATIENCE_S)
            if not reading.done():
                writer.write_eof()
            async with asyncio.timeout(60):
                await reading
        finally:
            writer.transport.abort()


async def _read_to_end(reader):
    while await reader.read(1 << 16):
        pass


async def metrics(agent):
    """Values of the samples, by name with labels."""
    lines = (await agent.get("/metrics")).body.decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: float(value) for name, value in samples}
