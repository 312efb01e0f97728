"""The Python client and the commands of the latest release work with a current agent, and the other way round."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest
import pytest_asyncio
from aiohttp import ClientSession

from raftq_k8s.cli.demo.local_cluster import HOST, LocalAgent
from raftq_k8s.client import Client, RequestRejected, State, StateData
from tests.support.agents.agent_process import run_python, running_command
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import MIXED, run_by, variables_of

WAIT_S = 120.0

pytestmark = [
    HISTORY.mark,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("clients-of-two-releases"),
]

DOCUMENTED_CALLS = """
import asyncio, sys
from raftq_k8s.client import Client, Condition, Delete, PreconditionFailed, Presence, Put

async def main():
    async with Client([sys.argv[1]]) as client:
        await client.put("colour", "blue")
        found = await client.get("colour")
        assert found.value == "blue"
        try:
            await client.put("colour", "red", if_revision=found.revision - 1)
            raise AssertionError("the condition does not hold")
        except PreconditionFailed as error:
            assert error.found == found.revision
        async with client.session() as session:
            await session.put("request", 8)
        await client.transact([Put("owner", "me"), Delete("request")], [Condition("owner", Presence.ABSENT)])
        document = await client.document()
        assert document.value == {"colour": "blue", "owner": "me"}
        await client.put("size", 2)
        async for changes in client.watch(document.revision):
            assert [(change.key, change.value) for change in changes.changes] == [("size", 2)]
            break
        leader = await client.leader()
        assert (leader.id, leader.is_me, leader.established) == ("raftq-0", True, True)
        async for seen in client.watch_leader():
            assert (seen.id, seen.term) == (leader.id, leader.term)
            break
        assert (await client.status()).voters == ("raftq-0",)
        assert [member.name for member in await client.members()] == ["raftq-0"]
        assert [failover.reason for failover in await client.failover_history()] == ["first"]
        await client.pause("new disks")
        assert (await client.status()).paused == "new disks"
        await client.resume()
        async with client.snapshot():
            pass

asyncio.run(main())
"""
UPLOAD_AND_ELECTIONS = """
import asyncio, sys
from raftq_k8s.client import Client

async def main():
    async with Client([sys.argv[1]]) as client:
        large = {str(number): "x" * 300_000 for number in range(5)}
        revision = await client.replace(large)
        assert await client.replace({"small": 1}, if_revision=revision) > revision
        assert (await client.document()).value == {"small": 1}
        assert (await client.elections()).elections == ()

asyncio.run(main())
"""
READ_OPTIONS = """
import asyncio, sys
from raftq_k8s.client import Client, State

async def move(data):
    for key, value in (await data.keys("job/", limit=1)).items():
        data.delete(key)
        data.put("done", await data.get("done", 0) + value)

async def main():
    async with Client([sys.argv[1]]) as client:
        await client.replace({"job/a": 1, "job/b": 2})
        for consistency in "linearizable", "lease", "local":
            assert (await client.get("job/a", consistency=consistency)).value == 1
            assert await client.get("k" * 9000, consistency=consistency) is None
            assert len((await client.document(consistency=consistency)).value) == 2
            assert list((await client.keys(limit=1, consistency=consistency)).keys) == ["job/a"]
        await State(client).run(move)
        assert (await client.document()).value == {"job/b": 2, "done": 1}

asyncio.run(main())
"""
NEXT_PAGE = """
import asyncio, sys
from raftq_k8s.client import Client, State, StateData

async def main():
    async with Client([sys.argv[1]]) as client:
        assert list((await client.keys("job/", order="name", after="job/a")).keys) == ["job/b", "job/c"]
        assert list(await State(client).run(StateData.keys, "job/", order="-name", after="job/c")) == ["job/b", "job/a"]

asyncio.run(main())
"""
ONE_CALL = """
import asyncio, sys
from raftq_k8s.client import Client, Patch

asyncio.run(Client(sys.argv[1]).{})
"""


class Pair(NamedTuple):
    program: str | None
    """Commit of the client and of the commands, or `None` for the current code."""
    agent: LocalAgent


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=MIXED)
async def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Pair]:
    program, agent_main = request.param
    cluster = PatientCluster(tmp_path_factory.mktemp("agent"), 1)
    run_by(cluster.agents[0], agent_main)
    async with cluster:
        await cluster.all_ready()
        yield Pair(program, cluster.agents[0])


async def output_of(main: str | None, *arguments: str) -> str:
    """Run Python with the package of this release, and return its output. It must succeed."""
    ended = await run_python(*arguments, **variables_of(main))
    assert ended.code == 0, ended.errors
    return ended.output


async def test_documented_calls_of_the_python_client(pair: Pair) -> None:
    await output_of(pair.program, "-c", DOCUMENTED_CALLS, f"http://{HOST}:{pair.agent.http_port}")


async def test_python_client_uploads_a_document_and_lists_the_elections(pair: Pair) -> None:
    await output_of(pair.program, "-c", UPLOAD_AND_ELECTIONS, f"http://{HOST}:{pair.agent.http_port}")


async def test_agent_never_ignores_the_term_of_a_write(pair: Pair) -> None:
    client = Client(pair.agent.url)
    with pytest.raises(RequestRejected):
        await client.put("late", 1, term=(await client.leader()).term + 1)
    assert await client.get("late") is None


async def test_listing_keeps_its_limit(pair: Pair) -> None:
    client = Client(pair.agent.url)
    await client.patch({"job/b": 1, "job/a": 2, "job/c": 3})
    assert list((await client.keys("job/", limit=2)).keys) == ["job/b", "job/a"]
    assert await State(client).run(StateData.keys, "job/", limit=2) == {"job/b": 1, "job/a": 2}


async def test_keys_are_listed_by_name(pair: Pair) -> None:
    client = Client(pair.agent.url)
    await client.replace({"job/b": 1, "job/a": 2, "job/c": 3})
    await output_of(pair.program, "-c", NEXT_PAGE, pair.agent.url)
    paging = "data", "get", "--prefix=job/", "--order=name", "--after=job/a", "--json"
    assert list(json.loads(await printed_by(pair, *paging))["keys"]) == ["job/b", "job/c"]
    command = "data", "get", "--prefix", "job/", "--server", pair.agent.url
    table = await output_of(pair.program, "-m", "raftq_k8s.cli.main", *command)
    assert [line.split()[0] for line in table.splitlines()] == ["job/a", "job/b", "job/c"]


async def test_patch_that_is_no_object_erases_nothing(pair: Pair) -> None:
    await Client(pair.agent.url).replace({"kept": 1})
    for call in "patch(None)", "transact([Patch([])])", """transact_json(b'{"do": [{"patch": null}]}')""":
        ended = await run_python("-c", ONE_CALL.format(call), pair.agent.url, **variables_of(pair.program))
        assert ended.code == 1
    for command in ("patch", "null"), ("txn", '{"do": [{"patch": []}]}'):
        arguments = "-m", "raftq_k8s.cli.main", "data", *command, "--server", pair.agent.url
        assert (await run_python(*arguments, **variables_of(pair.program))).code in (1, 2)
    await output_of(pair.program, "-c", ONE_CALL.format("transact([Patch({'added': 2})])"), pair.agent.url)
    assert (await Client(pair.agent.url).document()).value == {"kept": 1, "added": 2}


async def test_reads_with_each_option(pair: Pair) -> None:
    await output_of(pair.program, "-c", READ_OPTIONS, pair.agent.url)


async def test_data_and_backup_commands(pair: Pair, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup.raftq")
    await printed_by(pair, "data", "replace", '{"a/1": 1}')
    await printed_by(pair, "snapshot", "save", backup)
    await printed_by(pair, "data", "put", "a/2", "2", "--if-revision", "0")
    await printed_by(pair, "data", "patch", '{"a/3": 3}')
    await printed_by(pair, "data", "txn", '{"if": [{"key": "a/3", "exists": true}], "do": [{"delete": "a/3"}]}')
    await printed_by(pair, "data", "delete", "a/1")
    listing = await printed_by(pair, "data", "get", "--prefix", "a/", "--consistency", "local", "--json")
    assert list(json.loads(listing)["keys"]) == ["a/2"]
    await printed_by(pair, "data", "restore", backup)
    assert json.loads(await printed_by(pair, "data", "get")) == {"a/1": 1}


@pytest.mark.parametrize("versions", MIXED)
async def test_watch_resumes_after_a_restart_of_the_agent(
    tmp_path: Path, versions: tuple[str | None, str | None]
) -> None:
    """The second request has `after`, `prefix` and `require_leader`, and also the header `Last-Event-ID`."""
    program, agent_main = versions
    cluster = PatientCluster(tmp_path, 1)
    [agent] = cluster.agents
    run_by(agent, agent_main)
    async with cluster:
        await cluster.all_ready()
        options = "--json", "--after", "0", "--prefix", "a/", "--server", agent.url
        async with (
            asyncio.timeout(WAIT_S),
            running_command("data", "watch", *options, **variables_of(program)) as watch,
        ):
            await Client(agent.url).put("a/1", 1)
            assert json.loads(await watch.output.readline())["key"] == "a/1"
            await agent.kill()
            agent.start()
            await cluster.all_ready()
            await Client(agent.url).put("a/2", 2)
            assert json.loads(await watch.output.readline())["key"] == "a/2"


async def printed_by(pair: Pair, *command: str) -> str:
    """What a command of the program prints about the agent."""
    command = (*command, "--server", f"http://{HOST}:{pair.agent.http_port}")
    return await output_of(pair.program, "-m", "raftq_k8s.cli.main", *command)


async def test_commands_show_the_cluster(pair: Pair) -> None:
    assert re.search(r"raftq-0 .*leader", await printed_by(pair, "status"))  # the member and its role
    assert "raftq-0" in await printed_by(pair, "members", "list")
    assert "raftq run --election" in await printed_by(pair, "elections")  # the hint for an empty list


async def test_proxy_forwards_to_the_leader(pair: Pair) -> None:
    port = str(pair.agent.http_port)
    options = ("--listen", f"{HOST}:0", "--port", port, "--server", f"http://{HOST}:{port}", "--json")
    async with (
        asyncio.timeout(WAIT_S),
        running_command("proxy", *options, **variables_of(pair.program)) as proxy,
        ClientSession() as http,
    ):
        entry = json.loads(await proxy.output.readline())["port"]
        async with http.get(f"http://{HOST}:{entry}/leader") as response:
            assert (await response.json())["id"] == "raftq-0"
        proxy.process.terminate()
        ended = await proxy.ended()
        assert ended.code == 0, ended.errors
