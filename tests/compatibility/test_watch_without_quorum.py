"""Agents end some watches when they have no leader. That must not make a released or a current watch give up."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from raftq_k8s.client import Client
from tests.support import timeouts
from tests.support.agents.agent_process import running_command
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of

OUTAGE_S = 90.0
"""Longer than the 60 seconds for which a watch tries to reconnect."""


@HISTORY.mark
@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
async def test_released_and_current_watches_outlast_a_lost_quorum(tmp_path):
    async with PatientCluster(tmp_path) as cluster, AsyncExitStack() as stack:
        await cluster.all_ready()
        survivor, *lost = cluster.agents
        client = Client(survivor.url, timeout_s=timeouts.CONDITION_S)
        revision = (await client.put("price", 1)).revision
        watches = [
            await stack.enter_async_context(
                running_command(
                    *("data", "watch", "--json", "--after", revision - 1),
                    *(word for agent in known for word in ("--server", agent.url)),
                    **variables_of(release),
                )
            )
            for release in (RELEASE, None)
            for known in ([survivor], cluster.agents)
        ]

        async def next_values():
            async with asyncio.timeout(timeouts.CONDITION_S):
                return [json.loads(await watch.output.readline())["value"] for watch in watches]

        assert await next_values() == [1] * len(watches)
        for agent in lost:
            await agent.kill()
        await asyncio.sleep(OUTAGE_S)
        assert [watch.process.poll() for watch in watches] == [None] * len(watches)
        for agent in lost:
            agent.start()
        await cluster.all_ready()
        async with client.session() as session:
            await session.put("price", 2)
        assert await next_values() == [2] * len(watches)
