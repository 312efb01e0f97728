"""Agents on restored copies of volumes: one whose document differs, and one in another namespace."""

import asyncio
from contextlib import closing
from copy import replace

import pytest

from raftq_k8s.raft.persistence import Write
from raftq_k8s.storage.offline import ARCHIVE_FOLDER
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support.agents.agent_process import REJOIN_S, findings, run_command, status_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.raft.volume_contents import write_to

pytestmark = pytest.mark.slow


def rewrite_log(agent, old, new):
    """Give a stopped agent another history with the same indexes and terms."""
    with closing(SqliteVolume(agent.data, agent.name, reserve_bytes=0)) as volume:
        entries = tuple(replace(each, command=each.command.replace(old, new)) for each in volume.open().entries)
        write_to(volume, Write(entries=entries))


async def read_seat(agent):
    answer = await agent.request("GET", "/v1/data/seat?consistency=local")
    return answer.status, answer.body.strip()


async def test_differing_member_serves_no_data_until_the_manual_is_followed(tmp_path):
    async with PatientCluster(tmp_path, arguments=()) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        odd = next(each for each in cluster.agents if each is not leader)
        await leader.request("PUT", "/v1/data/seat", b'"bob"', timeout_s=15.0)
        await odd.request("GET", "/v1/data/seat", timeout_s=15.0)
        await odd.stop()
        await asyncio.to_thread(rewrite_log, odd, b'"bob"', b'"ann"')

        odd.start()
        await cluster.until(lambda: asyncio.to_thread((odd.data / "raftq.fenced").exists), "the member to stop")

        status, problem = await read_seat(odd)
        assert (status, b"document-differs" in problem, await odd.ready()) == (503, True, False)
        assert await read_seat(leader) == (200, b'"bob"')
        assert "the document differs from that of the majority" in (await findings(leader))[1]["voters"]["advice"]
        backup = str(tmp_path / "odd.raftq")
        assert (await run_command("snapshot", "save", backup, "--server", odd.url)).code == 3
        assert (await run_command("snapshot", "show", backup, "--key", "seat")).output.strip() == '"ann"'
        assert ((await status_of(odd)).fenced, (odd.data / ARCHIVE_FOLDER).exists()) == ("diverged", False)

        await odd.kill()
        odd.start()
        await cluster.all_ready(REJOIN_S)

        assert await read_seat(odd) == (200, b'"bob"')
        assert len(list((odd.data / ARCHIVE_FOLDER).iterdir())) == 1


async def test_agent_rejects_a_pod_of_another_namespace(tmp_path):
    cluster = PatientCluster(tmp_path, members=2, arguments=())
    for agent, namespace in zip(cluster.agents, ("shop", "copy"), strict=True):
        agent.arguments += ["--advertise-http", f"{agent.name}.raftq-headless.{namespace}.svc:7480"]
    original = cluster.agents[0]

    async def has_rejected():
        return "a pod in the namespace copy cannot be a member" in original.log_tail()

    async with cluster:
        await cluster.until(has_rejected, "the rejection")

        assert (await status_of(original)).cluster is None
