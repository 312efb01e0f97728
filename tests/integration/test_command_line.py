"""The commands and the client against three real agents, which are killed meanwhile."""

import asyncio
import json
import os
import signal
import subprocess
import sys

import pytest
import pytest_asyncio

from raftq_k8s.cli.local_cluster import LocalCluster
from raftq_k8s.client import Change, ChangeSet, Client, PreconditionFailed
from tests.support import processes
from tests.support.agents.agent_process import run_command, status_of

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("commands")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def three_agents(tmp_path_factory):
    async with LocalCluster(tmp_path_factory.mktemp("agents"), arguments=("--profile", "steady")) as cluster:
        yield cluster


def addresses(cluster):
    return [f"http://127.0.0.1:{agent.http_port}" for agent in cluster.agents]


@pytest.fixture
def raftq(cluster):
    """Runs a command; returns exit code, standard output and standard error."""

    async def run(*arguments, servers=None):
        return await run_command(*arguments, **server_variables(cluster, servers))

    return run


def server_variables(cluster, servers=None):
    return {"RAFTQ_SERVER": " ".join(servers or addresses(cluster)), "TERM": "dumb"}


async def start_command(cluster, *arguments, servers=None, stdout=subprocess.PIPE):
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("RAFTQ_")}
    return await processes.create_subprocess_exec(
        *(sys.executable, "-m", "raftq_k8s.cli.main", *arguments),
        env=inherited | server_variables(cluster, servers),
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=subprocess.PIPE,
    )


async def test_put_get_delete(raftq):
    assert (await raftq("data", "put", "colour", '"blue"'))[0] == 0
    assert await raftq("data", "get", "colour") == (0, '"blue"\n', "")
    assert (await raftq("data", "get", "colour", "--text"))[1] == "blue\n"
    assert (await raftq("data", "delete", "colour"))[0] == 0
    assert await raftq("data", "get", "colour") == (1, "", "raftq: no such key: colour\n")


async def test_full_disk_is_no_missing_key(raftq, cluster):
    await raftq("data", "put", "owner", "1")
    with open("/dev/full", "w") as full:  # noqa: ASYNC230, PTH123
        command = await start_command(cluster, "data", "get", "owner", stdout=full)
    _, error = await command.communicate()
    assert (command.returncode, error.decode().count("\n")) == (5, 1)
    assert "No space left on device" in error.decode()


async def test_watched_status_is_printed_after_changes(raftq, cluster):
    watching = await start_command(cluster, "status", "--watch")
    try:
        await until_line(watching, "leader")
        await raftq("pause", "new disks")
        assert "paused: new disks" in await until_line(watching, "paused")
        await raftq("resume")
        await until_line(watching, "leader")
    finally:
        watching.send_signal(signal.SIGTERM)
        await watching.wait()


async def until_line(process, word):
    async with asyncio.timeout(60):
        async for line in process.stdout:
            if word in line.decode():
                return line.decode()
    raise AssertionError("the command ended")


async def test_leadership_is_transferred_to_named_member(raftq, cluster):
    leader = await cluster.leader()
    other = next(agent for agent in cluster.agents if agent is not leader)
    assert await raftq("transfer", other.name, servers=[addresses(cluster)[0]]) == (
        0,
        f"{other.name} is the leader\n",
        "",
    )
    assert (await cluster.leader()).name == other.name
    code, _, err = await raftq("transfer", "raftq-9")
    assert (code, len(err.splitlines())) == (1, 1)


async def test_doctor_finds_no_error_in_healthy_cluster(raftq):
    code, out, err = await raftq("doctor", "--json")
    assert (code, err) == (0, "")
    states = {finding["check"]: finding["state"] for finding in json.loads(out)["findings"]}
    assert {check: states[check] for check in ("leader", "voters")} == {"leader": "ok", "voters": "ok"}
    assert "error" not in states.values()


async def test_doctor_finds_missing_member(raftq, cluster):
    leader = await cluster.leader()
    victim = next(agent for agent in cluster.agents if agent is not leader)
    await victim.kill()
    servers = [url for url, agent in zip(addresses(cluster), cluster.agents, strict=True) if agent is leader]

    async def away():
        return not json.loads((await raftq("status", "--json", servers=servers))[1])["tolerates"]

    await cluster.until(away, "the leader to notice the missing member")
    code, out, _ = await raftq("doctor", servers=servers)
    assert code == 1
    assert f"{victim.name} of 3 away; tolerates no further failure" in out


async def test_watch_continues_when_its_server_is_killed(raftq, cluster):
    leader = await cluster.leader()
    first = next(agent for agent in cluster.agents if agent is not leader)
    servers = sorted(addresses(cluster), key=lambda url: not url.endswith(f":{first.http_port}"))
    await raftq("data", "replace", "{}")
    after = json.loads((await raftq("data", "get", "--json"))[1])["revision"]
    watching = await start_command(cluster, "data", "watch", "--after", str(after), "--json", servers=servers)
    try:
        await raftq("data", "put", "a", "1")
        assert json.loads(await watching.stdout.readline())["key"] == "a"
        await first.kill()
        await raftq("data", "delete", "a")
        assert json.loads(await watching.stdout.readline())["deleted"] is True
    finally:
        watching.send_signal(signal.SIGTERM)
        await watching.wait()


async def test_drain_applies_to_first_server_only(raftq, cluster):
    leader = await cluster.leader()
    servers = sorted(addresses(cluster), key=lambda url: not url.endswith(f":{leader.http_port}"))
    code, out, _ = await raftq("drain", servers=servers)
    assert (code, out) == (0, f"draining {leader.name}: it answers requests until its process ends\n")

    async def another_leads():
        return json.loads((await raftq("status", "--json"))[1])["leader"] not in (leader.name, None)

    async def only_the_others_are_ready():
        return [await agent.ready() for agent in cluster.agents] == [agent is not leader for agent in cluster.agents]

    await cluster.until(another_leads, "another leader")
    await cluster.until(only_the_others_are_ready, "the drained member alone to be unready")
    await leader.stop()


async def test_session_writes_take_effect_once_while_leaders_are_killed(cluster):
    """A counter with compare-and-set in a session: each step is applied exactly once."""
    async with Client(addresses(cluster), timeout_s=20.0) as client, client.session() as session:
        await session.put("counter", 0)
        for step in range(1, 21):
            if step in (5, 12):
                victim = await cluster.leader()
                await victim.kill()
            found = await client.get("counter")
            assert found.value == step - 1
            await session.put("counter", step, if_revision=found.revision)
            if step in (8, 15):
                for agent in cluster.agents:
                    if not agent.running:
                        agent.start()
                await cluster.all_ready()


async def test_client_watches_changes_of_another(cluster):
    async with Client(addresses(cluster)) as writer, Client(addresses(cluster)[::-1]) as watcher:
        whole = await writer.document()
        watch = watcher.watch(whole.revision, prefix="w/")
        other = await writer.put("other", 1)
        put = await writer.put("w/a", {"n": 1})
        assert await anext(watch) == ChangeSet(put.revision, (Change("w/a", b'{"n":1}'),))
        await writer.delete("w/a")
        assert (await anext(watch)).changes == (Change("w/a", None),)
        await watch.aclose()
        with pytest.raises(PreconditionFailed) as raised:
            await writer.put("other", 2, if_revision=1)
        assert raised.value.found == other.revision


async def test_next_leader_has_higher_fencing_token(cluster):
    async with Client(addresses(cluster)) as client:
        leaders = client.watch_leader()
        first = await anext(leaders)
        await client.transfer_leadership()
        async for leader in leaders:
            if leader is not None and leader.term > first.term:
                break
        assert leader.id != first.id
        assert (await client.leader()).term >= leader.term
        await leaders.aclose()


async def test_history_of_killed_leader_is_known_to_the_others(raftq, cluster):
    victim = await cluster.leader()
    await victim.kill()
    successor = await cluster.leader()
    victim.start()
    await cluster.all_ready()
    server = f"http://127.0.0.1:{victim.http_port}"
    code, out, _ = await raftq("history", "--json", servers=[server])
    assert code == 0
    assert (victim.name, successor.name) in [(each["from"], each["to"]) for each in json.loads(out)["failovers"]]


async def test_watched_history_prints_each_failover_once(raftq, cluster):
    watching = await start_command(cluster, "history", "--watch", "--json")
    try:
        async with asyncio.timeout(60):
            known = json.loads(await watching.stdout.readline())["term"]
            await raftq("transfer")
            terms = [known]
            while terms[-1] < (await status_of(await cluster.leader())).term:
                terms.append(json.loads(await watching.stdout.readline())["term"])
        assert terms == sorted(set(terms))
    finally:
        watching.send_signal(signal.SIGTERM)
        await watching.wait()
