"""Backups of real agents that have lost their quorum, and the largest key that a restore accepts."""

import asyncio
import json

import pytest

from raftq_k8s.client import Client
from raftq_k8s.client.uploads import MAX_REQUEST_BYTES
from tests.support.agents.agent_process import has, run_command, status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.cli.backup_files import backup, document, files

pytestmark = pytest.mark.slow


async def save(file, *agents):
    return await run_command("snapshot", "save", file, *(f"--server={agent.url}" for agent in agents))


async def write_and_restart_without_quorum(cluster):
    """Write a key, kill all agents except the second, and start the first again. Four members then have no quorum."""
    restarted, survivor, *others = cluster.agents

    async def all_vote():
        return all([len((await status_of(agent)).voters) == len(cluster.agents) for agent in cluster.agents])

    await cluster.until(all_vote, "all members to vote")
    async with Client(survivor.url, timeout_s=60) as client, client.session() as session:
        await session.put("seat", "sold")
    for agent in cluster.agents:
        await cluster.until(lambda agent=agent: has(agent, "seat", "sold"), "the write to arrive")
    await asyncio.gather(*(agent.kill() for agent in (restarted, *others)))

    async def is_leaderless(agent):
        status = await status_of(agent)
        return status.cluster is not None and status.leader is None

    await cluster.until(lambda: is_leaderless(survivor), "the survivor to lose its leader")
    restarted.start()
    await cluster.until(lambda: is_leaderless(restarted), "the agent to open its volume")
    return restarted, survivor


async def test_without_a_quorum_only_an_agent_with_applied_data_serves_a_local_backup(tmp_path):
    async with PatientCluster(tmp_path, 4) as cluster:
        restarted, survivor = await write_and_restart_without_quorum(cluster)
        for method in "GET", "HEAD":
            assert (await restarted.request(method, "/v1/snapshot?consistency=local")).status == 503
            assert (await survivor.request(method, "/v1/snapshot?consistency=local")).status == 200
        assert (await survivor.request("GET", "/v1/snapshot", timeout_s=60)).status == 503


@pytest.mark.long
async def test_command_saves_what_an_agent_has_or_leads_to_the_volume(tmp_path):
    folder = tmp_path / "backups"
    folder.mkdir()
    async with PatientCluster(tmp_path, 4) as cluster:
        restarted, survivor = await write_and_restart_without_quorum(cluster)
        saved, *refused = await asyncio.gather(
            save(folder / "saved", restarted, survivor), save(folder / "refused", restarted), save("-", restarted)
        )
    assert (saved.code, document(folder / "saved"), list(files(folder))) == (3, '{"seat":"sold"}', ["saved"])
    for ended in refused:
        assert (ended.code, ended.output) == (3, "")
        assert "salvage DIR" in ended.errors
    exported = await run_command("snapshot", "show", restarted.data, "--document")
    assert json.loads(exported.output) == {"seat": "sold"}


async def test_new_cluster_serves_its_empty_document(tmp_path):
    async with PatientCluster(tmp_path, 1) as cluster:
        saved = await save(tmp_path / "saved", await cluster.leader())
    assert (saved.code, saved.errors, document(tmp_path / "saved")) == (0, "", "{}")


async def test_restore_names_a_key_that_exceeds_the_request_limit(tmp_path):
    largest = b"x" * (MAX_REQUEST_BYTES - len('{"grown":""}'))
    async with PatientCluster(tmp_path, 1) as cluster:
        agent = await cluster.leader()

        async def restore(value):
            (tmp_path / "backup").write_bytes(backup(text=b'{"first":1,"grown":"%s"}' % value))
            ended = await run_command("data", "restore", tmp_path / "backup", "--server", agent.url)
            return ended.code, "'grown'" in ended.errors, await has(agent, "first", 1)

        assert await restore(largest + b"x") == (1, True, False)
        assert await restore(largest) == (0, False, True)
