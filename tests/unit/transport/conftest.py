"""Fixtures of `transport_nodes.py`."""

from collections.abc import AsyncIterator

import pytest

from tests.support.raft.transport_nodes import Connect, StartNode, raw_peers, started_nodes


@pytest.fixture
async def start_node() -> AsyncIterator[StartNode]:
    async with started_nodes() as make:
        yield make


@pytest.fixture
async def connect() -> AsyncIterator[Connect]:
    async with raw_peers() as connect:
        yield connect
