"""`raftq run --election` stays with its own cluster when an agent of another one inherits a member's address."""

import asyncio
import json
import sys

import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.releases.wrappers import Wrappers
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the watchdog relies on the Linux kernel"),
]


class Forward:
    """An address that leads to an agent: a Service, or a pod's IP address."""

    def __init__(self, agent, port):
        self.http_port = port
        self.connections = 0
        self._agent = agent

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.http_port)
        return self

    async def __aexit__(self, *_):
        self._server.close()

    async def _serve(self, reader, writer):
        self.connections += 1
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._agent.http_port)
            await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
        except OSError:
            pass
        finally:
            writer.close()


async def _copy(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
    finally:
        writer.close()


async def candidates(cluster):
    """Return the number of holders and standbys."""
    listed = json.loads((await (await cluster.leader()).get("/v1/elections")).body)["elections"]
    return sum(len(each["waiting"]) + bool(each["token"]) for each in listed)


@pytest.fixture
def clusters(tmp_path):
    for name in ("own", "other"):
        (tmp_path / name).mkdir()
    return PatientCluster(tmp_path / "own", members=1), PatientCluster(tmp_path / "other", members=1)


@pytest.fixture
def wrappers(tmp_path):
    made = Wrappers(None, tmp_path, "--election", "jobs", "--lease", "5")
    yield made
    made.end()
    made.journal.assert_one_at_a_time()


async def vacate(agent):
    """Kill an agent, give it another address for its next start, and return the port that it had."""
    await agent.kill()
    await agent.disconnect()
    former, (agent.http_port,) = agent.http_port, free_ports(1)
    return former


async def test_wrapper_does_not_join_the_cluster_that_has_inherited_an_address(clusters, wrappers):
    own, other = clusters
    async with own, other, Forward(own.agents[0], *free_ports(1)) as service:
        await asyncio.gather(own.all_ready(), other.all_ready())
        wrappers.start(service)
        await until(lambda: "waiting" in wrappers.complaints(), "the first response")
        async with Forward(other.agents[0], await vacate(own.agents[0])) as inherited:
            await until(lambda: inherited.connections > 0, "a request to the other cluster")
            own.agents[0].start()
            await own.all_ready()
            await own.until(lambda: candidates(own), "the wrapper's return")
            assert await candidates(other) == 0


@pytest.mark.long
async def test_program_runs_once_after_its_agents_were_stopped_and_an_address_was_reused(clusters, wrappers):
    own, other = clusters
    async with own, other, Forward(own.agents[0], *free_ports(1)) as service:
        await asyncio.gather(own.all_ready(), other.all_ready())
        wrappers.start(service)
        first = await wrappers.execution(0)
        former = await vacate(own.agents[0])
        await until(lambda: not alive(first.pid), "the end of the program's lease")
        async with Forward(other.agents[0], former) as inherited:
            await until(lambda: inherited.connections > 0, "a request to the other cluster")
            own.agents[0].start()
            await own.all_ready()
            wrappers.start(service)
            await wrappers.execution(1)

            async def has_both():
                return await candidates(own) == 2

            await own.until(has_both, "both wrappers in their own cluster")
            assert len(wrappers.journal.executions()) == 2


async def test_wrapper_joins_a_cluster_that_is_reinstalled_at_the_same_address(clusters, wrappers):
    own, other = clusters
    async with own, Forward(own.agents[0], *free_ports(1)) as service:
        await own.all_ready()
        wrappers.start(service)
        await until(lambda: "waiting" in wrappers.complaints(), "the first response")
        await own.agents[0].kill()
        other.agents[0].http_port = own.agents[0].http_port
        async with other:
            await other.all_ready()
            await other.until(lambda: candidates(other), "the wrapper in the new cluster")
            assert await candidates(other) == 1
