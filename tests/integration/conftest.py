"""Fixtures for tests with real agents, and what lets several of them run in parallel."""

import pytest_asyncio

from tests.support.agents.shared_agents import forked_agents, own_ports, repaired

__all__ = ["forked_agents", "own_ports"]


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(three_agents, request):
    """The module's three agents, all ready and with a leader, whatever the test before did.

    The module has a fixture `three_agents`, and the mark `xdist_group`, so that its tests run in one process.
    """
    async with repaired(three_agents, request) as running:
        yield running
