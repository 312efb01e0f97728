"""Watches across failovers, and authorization by token, with real agents."""

import asyncio
import contextlib

import pytest

from raftq_k8s.client import Client
from raftq_k8s.client.errors import RequestRejected
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow

WRITES = 150


def client_of(cluster, **options):
    return Client([f"http://127.0.0.1:{agent.http_port}" for agent in cluster.agents], **options)


async def test_watch_delivers_each_change_once_across_failovers(tmp_path):
    """The watch resumes on another agent, which has an event journal of its own."""
    async with PatientCluster(tmp_path) as cluster:
        await cluster.all_ready()
        received, written = [], {}

        async def watch(client):
            async for event in client.watch(0):
                received.append(event)
                if event.changes[0].key == "the-end":
                    return

        async def write(client):
            async with client.session() as session:
                for number in range(WRITES):
                    key = f"key-{number % 7}"
                    written[(await session.put(key, number)).revision] = key, number
                await session.put("the-end", True)

        async def kill():
            for _ in range(2):
                leader = await cluster.leader()
                await leader.kill()
                enough = len(written) + WRITES // 4
                await until(lambda enough=enough: len(written) >= min(enough, WRITES), "more writes")
                leader.start()
                await cluster.all_ready()

        async with client_of(cluster, timeout_s=30.0) as client, client_of(cluster) as other:
            watching = asyncio.create_task(watch(other))
            await asyncio.wait_for(asyncio.gather(write(client), kill()), 60)
            await asyncio.wait_for(watching, 20)
    revisions = [event.revision for event in received]
    assert revisions == sorted(set(revisions))
    delivered = {event.revision: (change.key, change.value) for event in received[:-1] for change in event.changes}
    assert delivered == written


async def test_data_and_changes_need_the_token_and_rotation_needs_no_restart(tmp_path):
    token = tmp_path / "token"
    token.write_text("open-sesame\n")
    async with PatientCluster(tmp_path, arguments=("--profile", "steady", "--token-file", str(token))) as cluster:
        await cluster.all_ready()
        async with client_of(cluster) as reader, client_of(cluster, token="open-sesame") as authorized:
            await authorized.put("a", 1)
            assert (await authorized.get("a")).value == 1
            assert await reader.leader()
            changes = reader.put("a", 2), reader.transfer_leadership(), reader.pause("why not"), reader.drain()
            for request in (reader.get("a"), anext(reader.watch(0)), *changes):
                with pytest.raises(RequestRejected) as rejected:
                    await request
                assert rejected.value.problem.status == 401
            before = await authorized.leader()
            assert await authorized.transfer_leadership() != before.id  # a follower forwards the request with its token
            token.write_text("open-barley\n")
            async with client_of(cluster, token="open-barley") as rotated:

                async def is_accepted():
                    with contextlib.suppress(RequestRejected):
                        await rotated.put("a", 3)
                        return True
                    return False

                await until(is_accepted, "the new token to be accepted", every_s=0.05)
                assert (await rotated.get("a")).value == 3
