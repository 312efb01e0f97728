"""Recovery from a lost quorum, and members that return with an old volume."""

import asyncio
import json
import shutil

import pytest
import pytest_asyncio

from raftq_k8s.agent.recovery import LEADERLESS_ELECTION_TIMEOUTS
from raftq_k8s.agent.startup_tasks import read_recovery_record
from raftq_k8s.api.readiness import OTHER_CLUSTERS_ADVICE
from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
from raftq_k8s.raft.bootstrap import TERM_MARGIN
from raftq_k8s.storage import offline
from raftq_k8s.storage.offline import ARCHIVE_FOLDER
from tests.support.agents.agent_process import REJOIN_S, findings, run_command, status_of
from tests.support.agents.patient_cluster import PatientCluster

pytestmark = pytest.mark.slow

MAXIMUM_ELECTION_TIMEOUT_MS = 1200
"""Long, so that a busy machine causes no elections."""
CALM = (
    *("--heartbeat-ms", "100", "--minimum-election-timeout-ms", "800"),
    *("--maximum-election-timeout-ms", str(MAXIMUM_ELECTION_TIMEOUT_MS)),
)


@pytest_asyncio.fixture
async def cluster(tmp_path, request):
    failures = request.session.testsfailed
    async with PatientCluster(tmp_path, arguments=CALM) as running:
        await running.all_ready()
        yield running
        if request.session.testsfailed > failures:
            print(running.logs(60))


async def request(agent, method, path, body=None):
    content = b"" if body is None else json.dumps(body).encode()
    answer = await agent.request(method, path, content, timeout_s=15.0)
    return answer.status, json.loads(answer.body) if answer.body else None


async def recover(agent, **named):
    return await request(agent, "POST", "/v1/recover", named)


def url(agent):
    return f"http://127.0.0.1:{agent.http_port}"


async def raftq(*arguments):
    """Run the command. Returns its exit code and its output."""
    ended = await run_command(*arguments)
    return ended.code, ended.output + ended.errors


async def leaderless(agent):
    """Whether the agent has had no leader for so long that it accepts a recovery."""
    status = await agent.status()
    needed_ms = LEADERLESS_ELECTION_TIMEOUTS * MAXIMUM_ELECTION_TIMEOUT_MS
    return status is not None and status.leader is None and status.leaderless_ms >= needed_ms


async def votes(agent, member, cluster_id):
    status = await agent.status()
    return status is not None and status.cluster == cluster_id and member in status.voters and status.caught_up


async def test_survivor_continues_alone_and_the_others_join(cluster, snapshot):
    survivor, stale, wiped = cluster.agents
    assert (await request(survivor, "PUT", "/v1/data/colour", "blue"))[0] == 201
    before = await status_of(survivor)
    status, refusal = await recover(survivor, cluster=before.cluster)
    assert status == 409
    snapshot(refusal["detail"], {agent.name: "LEADER" for agent in cluster.agents})

    await asyncio.gather(stale.kill(), wiped.kill())
    shutil.rmtree(wiped.data)
    wiped.data.mkdir()
    assert (await recover(survivor, cluster="another"))[0] == 409

    assert (await raftq("recover", before.cluster, "--server", url(survivor)))[0] == 2  # not confirmed

    process = survivor.process.pid
    await cluster.until(lambda: leaderless(survivor), "the loss of the quorum to be certain")
    code, output = await raftq("recover", before.cluster, "--yes", "--server", url(survivor))
    assert code == 0, output

    async def alone():
        status = await survivor.status()
        return status is not None and status.cluster != before.cluster and status.established

    await cluster.until(alone, "the survivor to lead alone")
    after = await status_of(survivor)
    assert survivor.name in output
    assert after.cluster in output
    assert after.voters == ("raftq-0",)
    assert after.term > before.term + TERM_MARGIN
    assert survivor.process.pid == process
    assert survivor.running
    assert (await request(survivor, "GET", "/v1/data/colour"))[1] == "blue"
    status, put = await request(survivor, "PUT", "/v1/data/colour", "green")
    assert (status, put["revision"] > before.last_index + 1_000_000) == (200, True)
    (kept,) = (survivor.data / ARCHIVE_FOLDER).iterdir()
    assert offline.inspect_volume(kept).cluster == before.cluster
    assert read_recovery_record(survivor.data) == RecoveryRecord(after.cluster, recovered_from=before.cluster), (
        "needed by the bootstrap controller"
    )

    wiped.start()
    await cluster.until(
        lambda: votes(wiped, "raftq-2", after.cluster), "the member with an empty volume to vote", REJOIN_S
    )
    stale.start()
    await cluster.until(lambda: leaderless(stale), "the stale member to find no leader")
    code, output = await raftq("recover", "--join", after.cluster, "--yes", "--server", url(stale))
    assert code == 0, output
    await cluster.until(lambda: votes(stale, "raftq-1", after.cluster), "the stale member to vote", REJOIN_S)
    (kept,) = (stale.data / ARCHIVE_FOLDER).iterdir()
    assert offline.inspect_volume(kept).cluster == before.cluster
    assert (await request(stale, "GET", "/v1/data/colour"))[1] == "green"


async def test_removed_member_archives_its_volume_and_joins_again(cluster):
    leader = await cluster.leader()
    away = next(agent for agent in cluster.agents if agent is not leader)
    former = (await status_of(away)).incarnation
    await away.kill()

    async def removed():
        status, _ = await request(await cluster.leader(), "DELETE", f"/v1/members/{away.name}")
        return status < 300

    await cluster.until(removed, f"{away.name} to be removed")
    away.start()
    cluster_id = (await status_of(leader)).cluster
    await cluster.until(lambda: votes(away, away.name, cluster_id), f"{away.name} to vote again", REJOIN_S)
    assert (await status_of(away)).incarnation != former
    (kept,) = (away.data / ARCHIVE_FOLDER).iterdir()
    assert kept.name == f"{former}-removed"
    assert offline.inspect_volume(kept).incarnation == former


async def test_58_rolled_back_member_joins_again_once_there_is_a_leader(cluster, tmp_path):
    leader = await cluster.leader()
    old, other = (agent for agent in cluster.agents if agent is not leader)
    former = (await status_of(old)).incarnation
    await old.kill()
    shutil.copytree(old.data, tmp_path / "copy")
    old.start()
    await cluster.all_ready()
    for number in range(20):
        assert (await request(leader, "PUT", f"/v1/data/key-{number}", number))[0] == 201

    async def has_all():
        status = await old.status()
        return status is not None and status.commit_index >= (await status_of(leader)).commit_index

    await cluster.until(has_all, "the follower to commit all writes")
    await old.kill()
    await other.kill()  # no quorum: no leader can be elected
    shutil.rmtree(old.data)
    shutil.copytree(tmp_path / "copy", old.data)
    old.start()

    async def fenced_as(kind):
        status = await old.status()
        return status is not None and status.fenced == kind

    # The generation is restored too, so the member first looks like the older of two processes.
    await cluster.until(lambda: fenced_as("stale-process"), "the restored volume to be rejected as a stale process")
    await old.kill()
    old.start()
    await cluster.until(lambda: fenced_as("rolled-back"), "the restored volume to be rejected as rolled back")
    await cluster.until(lambda: asyncio.to_thread((old.data / "raftq.fenced").exists), "the agent to record that")

    async def names_the_address():
        return f":{leader.http_port}" in (await status_of(old)).waiting_for

    await cluster.until(names_the_address, "the member to say where it looks for a leader")
    for agent in (old, leader):  # the next leader does not remember what the member has acknowledged
        await agent.kill()
    old.start()
    await cluster.until(lambda: fenced_as("rolled-back"), "the member to stay out after a restart")
    assert not (old.data / ARCHIVE_FOLDER).exists()
    cluster_id = (await status_of(old)).cluster
    leader.start()
    other.start()
    await cluster.until(lambda: votes(old, old.name, cluster_id), "the restored member to vote again", REJOIN_S)
    assert (await status_of(old)).incarnation != former
    (kept,) = (old.data / ARCHIVE_FOLDER).iterdir()
    assert kept.name == f"{former}-rolled-back"
    assert (await request(old, "GET", "/v1/data/key-7"))[1] == 7

    async def archives():
        return (await request(old, "GET", "/v1/status"))[1]["rolled_back_archives"]

    await cluster.until(archives, "the member to report its archive")
    _, found = await findings(leader)
    assert (found["archives"]["state"], str(kept) in found["archives"]["found"]) == ("warning", True)
    shutil.rmtree(kept)

    async def has_no_archives():
        return not await archives()

    await cluster.until(has_no_archives, "the report to end without a restart")


async def test_new_cluster_starts_from_a_snapshot(cluster, tmp_path):
    for number in range(20):
        assert (await request(cluster.agents[0], "PUT", f"/v1/data/key-{number}", number))[0] == 201
    term = (await status_of(cluster.agents[0])).term
    saved = str(tmp_path / "saved.raftq")
    assert (await raftq("snapshot", "save", saved, "--server", url(cluster.agents[0])))[0] == 0
    code, output = await raftq("snapshot", "show", saved, "--json")
    assert (code, json.loads(output)["keys"]) == (0, 20)

    for agent in cluster.agents:
        await agent.kill()
        shutil.rmtree(agent.data)
        agent.data.mkdir()
    first = cluster.agents[0]
    code, output = await raftq("snapshot", "restore", saved, "--data", str(first.data), "--name", first.name)
    assert code == 0, output
    for agent in cluster.agents:
        agent.start()
    await cluster.all_ready()
    for agent in cluster.agents:
        assert (await request(agent, "GET", "/v1/data/key-7"))[1] == 7
        assert (await status_of(agent)).term > term + TERM_MARGIN


async def test_backup_restored_for_every_member_has_one_leader(cluster, tmp_path):
    saved = str(tmp_path / "saved.raftq")
    assert (await raftq("snapshot", "save", saved, "--server", url(cluster.agents[0])))[0] == 0
    for ordinal, agent in enumerate(cluster.agents):
        await agent.kill()
        shutil.rmtree(agent.data)
        agent.data.mkdir()
        restore = ("snapshot", "restore", saved, "--data", str(agent.data), "--name", agent.name)
        code, output = await raftq(*restore, "--first-ordinal", str(ordinal))  # as if each were the first
        assert code == 0, output
    for agent in cluster.agents:
        agent.start()

    async def reported():
        statuses = [await agent.status() for agent in cluster.agents]
        return all(status is not None and len(status.other_clusters) == 2 for status in statuses) and any(
            status.established for status in statuses
        )

    await cluster.until(reported, "a leader, and members that know the other clusters")
    leaders = [agent for agent in cluster.agents if (await status_of(agent)).established]
    assert len(leaders) == 1
    (leader,) = leaders
    leading_cluster = (await status_of(leader)).cluster
    for agent in cluster.agents:
        status, _ = await request(agent, "GET", "/v1/leader")
        assert status == (200 if agent is leader else 503)
        ready = await agent.request("GET", "/readyz")
        assert ready.status == (200 if agent is leader else 503)
        assert agent is leader or leading_cluster in json.loads(ready.body)["detail"]
    code, found = await findings(leader)
    assert (code, found["clusters"]["state"], found["clusters"]["advice"]) == (1, "error", OTHER_CLUSTERS_ADVICE)

    for agent in cluster.agents:
        if agent is not leader:
            await agent.kill()
            shutil.rmtree(agent.data)
            agent.data.mkdir()
            agent.start()
    await cluster.all_ready()
    assert {(await status_of(agent)).leader for agent in cluster.agents} == {leader.name}
