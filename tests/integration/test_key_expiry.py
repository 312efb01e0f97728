"""Real agents delete the keys under the prefixes of `expire_keys`."""

import asyncio
import shutil
import time

import pytest

from raftq_k8s.agent.key_expiry import FILE
from raftq_k8s.client import Client
from raftq_k8s.state.document import MAX_CHANGES
from tests.support.agents.patient_cluster import PatientCluster

pytestmark = pytest.mark.slow


def expiring(folder, rules, members=3):
    return PatientCluster(folder, members, arguments=("--expire-keys", rules))


def client_of(cluster):
    return Client([each.url for each in cluster.agents], timeout_s=60)


async def wait_until_gone(cluster, client, prefix):
    async def is_gone():
        return not (await client.keys(prefix, limit=1)).keys

    await cluster.until(is_gone, f"the keys under {prefix} to expire")


async def deleted_keys(agent):
    lines = (await agent.get("/metrics")).body.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("raftq_expired_keys_total "))


async def test_only_keys_with_the_prefix_expire_and_a_watch_and_the_metric_show_it(tmp_path):
    kept = {"order": 1, "orders/a": 1, "x/order/a": 1, "cart:a": 1}
    async with expiring(tmp_path, " order/ = 1s, cart:=1h ") as cluster, client_of(cluster) as client:
        await cluster.all_ready()
        sent_at = time.monotonic()
        written = await client.patch(kept | {f"order/{number}": 1 for number in range(600)})

        await wait_until_gone(cluster, client, "order/")

        assert time.monotonic() - sent_at >= 1
        assert list((await client.keys("")).keys) == list(kept)
        async for event in client.watch(written, prefix="order/599"):
            assert [(change.key, change.value) for change in event.changes] == [("order/599", None)]
            break
        assert sum([await deleted_keys(each) for each in cluster.agents]) == 600


async def test_key_that_is_written_again_around_its_deletion_gets_a_whole_period(tmp_path):
    """Some of the writes land between the leader's search and its transaction."""
    keys = [f"order/{number}" for number in range(MAX_CHANGES // 4)]
    sent_at = {}
    async with expiring(tmp_path, "order/=2s") as cluster, client_of(cluster) as client:
        await cluster.all_ready()
        written = await client.patch(dict.fromkeys(keys, 1))
        await anext(watch := client.watch(written))
        await watch.aclose()

        for key in keys[::-16]:
            sent_at[key] = time.monotonic()
            await client.put(key, 1)
            remaining = (await client.keys("order/")).keys
            now = time.monotonic()
            assert [each for each, at in sent_at.items() if each not in remaining and now - at < 2] == []

        await wait_until_gone(cluster, client, "order/")


async def test_ages_survive_a_restart_and_are_forgotten_beside_an_older_database(tmp_path):
    async with expiring(tmp_path, "order/=1h", members=1) as cluster, client_of(cluster) as client:
        (agent,) = cluster.agents

        async def restart(rules):
            agent.arguments[-1] = rules
            agent.start()
            await cluster.all_ready()

        await cluster.all_ready()
        await agent.stop()
        shutil.copytree(agent.data, tmp_path / "older")
        await restart("order/=1h,tick/=4s")
        await client.put("order/a", 1)
        await client.put("tick/a", 1)
        await wait_until_gone(cluster, client, "tick/")
        await agent.stop()
        ripe = (agent.data / FILE).read_bytes()

        await restart("order/=4s")
        await client.put("order/b", 1)
        await wait_until_gone(cluster, client, "order/a")
        assert list((await client.keys("order/")).keys) == ["order/b"]

        await agent.stop()
        shutil.rmtree(agent.data)
        (tmp_path / "older").rename(agent.data)
        (agent.data / FILE).write_bytes(ripe)
        await restart("order/=4s")
        sent_at = time.monotonic()
        async with client_of(cluster) as later:
            await asyncio.gather(*(later.put(f"order/{number}", 1) for number in range(20)))
            await wait_until_gone(cluster, later, "order/0")
        assert time.monotonic() - sent_at >= 4


async def test_agent_without_a_rule_keeps_no_file(tmp_path):
    async with expiring(tmp_path, "", members=1) as cluster:
        await cluster.all_ready()
        await cluster.agents[0].stop()
        assert not (cluster.agents[0].data / FILE).exists()
