"""`raftq run --election` works with agents of another version, as while a cluster or an application is upgraded."""

import asyncio
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest

from raftq_k8s.cli.demo.local_cluster import LocalCluster, free_ports
from tests.support import processes
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.run_cluster import Execution, children
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, run_by
from tests.support.releases.wrappers import Wrappers
from tests.support.running_process import alive

pytestmark = [
    HISTORY.mark,
    pytest.mark.skipif(sys.platform != "linux", reason="another process's children are read from /proc"),
]

LEASE = ("--election", "jobs", "--lease", "30")
"""Only the first program of a new cluster waits for so long: each later one starts because the last one's end was
reported, and `execution` waits for less than this."""


@pytest.fixture
def wrappers(tmp_path: Path) -> Iterator[dict[str | None, Wrappers]]:
    """Yield the candidates of one election, by their commit."""
    made = {each: Wrappers(each, tmp_path, *LEASE) for each in (RELEASE, None)}
    yield made
    for each in made.values():
        each.end()
    made[None].journal.assert_one_at_a_time()


def runs(program: Execution, wrapper: processes.Popen) -> bool:
    return program.pid in children(wrapper.pid) and alive(program.pid)


async def move(cluster: LocalCluster) -> None:
    """Have the other candidate run the program, once there is one."""

    async def moved() -> bool:
        leader = await cluster.leader()
        return (await leader.request("POST", "/v1/elections/jobs/move", timeout_s=30.0)).status == 200

    await cluster.until(moved, "the program to move")


@pytest.mark.parametrize("agent", ["released", "current"])
async def test_program_moves_between_wrappers_of_two_versions(
    tmp_path: Path, wrappers: dict[str | None, Wrappers], agent: str
) -> None:
    cluster = PatientCluster(tmp_path, members=1)
    run_by(cluster.agents[0], RELEASE if agent == "released" else None)
    async with cluster:
        await cluster.all_ready()
        released = wrappers[RELEASE].start(cluster.agents[0])
        first = await wrappers[RELEASE].execution(0)
        assert runs(first, released)

        todays = wrappers[None].start(cluster.agents[0])
        await move(cluster)
        second = await wrappers[None].execution(1)
        assert runs(second, todays)
        await move(cluster)
        third = await wrappers[RELEASE].execution(2)
        assert runs(third, released)

        released.terminate()
        assert await asyncio.to_thread(released.wait, 30) == 128 + signal.SIGTERM  # that of the program
        assert runs(await wrappers[None].execution(3), todays)
        terms = [each.term for each in wrappers[None].journal.executions()]
        assert terms == sorted(set(terms))


async def test_wrapper_becomes_ready_with_released_agents(tmp_path: Path) -> None:
    """The wrapper is ready after its program's trial."""
    cluster, (port,) = PatientCluster(tmp_path, members=1), free_ports(1)
    run_by(cluster.agents[0], RELEASE)
    wrappers = Wrappers(None, tmp_path, "--election", "jobs", "--trial", "3", "--readiness-port", str(port))

    async def is_ready() -> bool:
        with suppress(aiohttp.ClientConnectionError):
            async with aiohttp.request("GET", f"http://127.0.0.1:{port}/ready") as response:
                return response.status == 200
        return False

    async with cluster:
        await cluster.all_ready()
        wrappers.start(cluster.agents[0])
        try:
            await cluster.until(is_ready, "a ready wrapper")
        finally:
            wrappers.end()
    assert len(wrappers.journal.executions()) == 1


@pytest.mark.parametrize(
    "direction", ["upgrade", "rollback", pytest.param("upgrade after the wrappers", marks=pytest.mark.long)]
)
async def test_program_runs_on_while_its_agents_are_replaced(
    tmp_path: Path, wrappers: dict[str | None, Wrappers], direction: str
) -> None:
    before, after = (None, RELEASE) if direction == "rollback" else (RELEASE, None)
    holder = RELEASE if direction == "upgrade" else None
    cluster = PatientCluster(tmp_path)
    for agent in cluster.agents:
        run_by(agent, before)
    async with cluster:
        await cluster.all_ready()
        wrapper = wrappers[holder].start(cluster.agents[0])
        program = await wrappers[holder].execution(0)
        for agent in reversed(cluster.agents):
            await agent.stop()
            run_by(agent, after)
            agent.start()
            await cluster.all_ready()
        assert runs(program, wrapper)

        next_wrapper = wrappers[after].start(cluster.agents[0])
        await move(cluster)
        assert runs(await wrappers[after].execution(1), next_wrapper)
