"""`raftq run --server` works beside agents of another version, as while a pod's containers are upgraded one by one."""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftq_k8s.cli.demo.local_cluster import LocalCluster
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.run_cluster import children
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import MIXED, RELEASE, run_by
from tests.support.releases.wrappers import Wrappers
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = [
    HISTORY.mark,
    pytest.mark.skipif(sys.platform != "linux", reason="another process's children are read from /proc"),
]


@asynccontextmanager
async def agents_of(main: str | None, folder: Path, members: int) -> AsyncIterator[LocalCluster]:
    """Agents of one main, that leave an application to reports over HTTP."""
    settings = ("--application-status-source", "put", "--application-stop-timeout-ms", "12000", *LONG_TIMEOUTS)
    cluster = PatientCluster(folder, members, settings)
    for agent in cluster.agents:
        run_by(agent, main)
    async with cluster:
        await cluster.all_ready()
        yield cluster


@pytest.mark.parametrize("mains", MIXED)
async def test_program_follows_the_leader(tmp_path: Path, mains: tuple[str | None, str | None]) -> None:
    wrapper, agent = mains
    wrappers = Wrappers(wrapper, tmp_path)
    async with agents_of(agent, tmp_path, members=2) as cluster:
        try:
            processes = {each: wrappers.start(each) for each in cluster.agents}
            first = await wrappers.execution(0)
            (leader,) = (each for each in cluster.agents if first.pid in children(processes[each].pid))
            (other,) = set(cluster.agents) - {leader}
            assert (await leader.request("POST", "/v1/transfer", timeout_s=30.0)).status == 200
            second = await wrappers.execution(1)
            assert second.pid in children(processes[other].pid)
            assert second.term > first.term

            processes[other].send_signal(signal.SIGTERM)
            assert await asyncio.to_thread(processes[other].wait, 30) == 128 + signal.SIGTERM  # that of the program
            assert not alive(second.pid)
            wrappers.journal.assert_one_at_a_time()
        finally:
            wrappers.end()


async def test_wrappers_of_two_versions_take_turns_at_one_agent(tmp_path: Path) -> None:
    released, todays = Wrappers(RELEASE, tmp_path), Wrappers(None, tmp_path)
    async with agents_of(None, tmp_path, members=1) as cluster:
        try:
            process = released.start(cluster.agents[0])
            first = await released.execution(0)
            todays.start(cluster.agents[0])
            await until(
                lambda: "waiting for permission" in todays.complaints(), "today's wrapper to wait", every_s=0.05
            )
            assert alive(first.pid)
            process.terminate()
            await todays.execution(1)
            todays.journal.assert_one_at_a_time()
        finally:
            released.end()
            todays.end()


@pytest.mark.parametrize("main", [RELEASE, None])
async def test_wrapper_names_the_setting_without_which_two_programs_could_run(tmp_path: Path, main: str | None) -> None:
    wrappers = Wrappers(main, tmp_path)
    settings = ("--application-file", str(tmp_path / "role"), "--application-stop-timeout-ms", "12000", *LONG_TIMEOUTS)
    async with PatientCluster(tmp_path, 1, settings) as cluster:
        await cluster.all_ready()
        try:
            wrappers.start(cluster.agents[0])
            await until(lambda: "application_status_source" in wrappers.complaints(), "the advice", every_s=0.05)
            assert not wrappers.journal.executions()
        finally:
            wrappers.end()
