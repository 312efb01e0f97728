"""The Python client and the commands of the latest release work with a current agent, and the other way round."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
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
