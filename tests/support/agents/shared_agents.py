"""Agents that several tests use, one after the other, while other processes run tests with theirs."""

import os
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest

from raftq_k8s.cli.demo import local_cluster
from tests.support.agents.forked_processes import ForkingProcess

LONG_TIMEOUTS = (
    *("--heartbeat-ms", "500"),
    *("--minimum-election-timeout-ms", "3000", "--maximum-election-timeout-ms", "4000"),
)
"""Settings of agents with which a leader that stands still for two seconds is not replaced."""
_ALL = local_cluster.PORTS
_PORTS_OF_A_WORKER = 500


@pytest.fixture(scope="session", autouse=True)
def own_ports() -> None:
    """Each xdist worker takes ports from a range of its own: free ports are not reserved until an agent listens.

    Several folders have this fixture, so it may run more than once in a worker.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 20
    first = _ALL[worker * _PORTS_OF_A_WORKER]
    local_cluster.PORTS = range(first, first + _PORTS_OF_A_WORKER)


@pytest.fixture(scope="session", autouse=True)
def forked_agents() -> Iterator[None]:
    """Agents of `LocalCluster` are forks of a process that has done their imports, where the system allows it."""
    before = local_cluster.start_process
    if sys.platform != "linux" or isinstance(getattr(before, "__self__", None), ForkingProcess):
        yield
        return
    forking = ForkingProcess()
    local_cluster.start_process = forking.popen
    yield
    local_cluster.start_process = before
    forking.close()


@asynccontextmanager
async def repaired(
    cluster: local_cluster.LocalCluster, request: pytest.FixtureRequest
) -> AsyncIterator[local_cluster.LocalCluster]:
    """Agents that are all ready and have a leader, whatever the test before did. If the test fails, it shows their
    logs."""
    failures = request.session.testsfailed
    for agent in cluster.agents:
        if not agent.running:
            agent.start()
    await cluster.all_ready()
    await cluster.leader()
    yield cluster
    if request.session.testsfailed > failures:
        print(cluster.logs(40))
