"""Malformed requests of many kinds to a leader under load: it keeps leading and serving, and counts them."""

import pytest

from tests.support.agents.malformed_input import CONNECTIONS, leader_under_load, metrics, send_malformed
from tests.support.api.malformed_requests import MalformedRequests

pytestmark = pytest.mark.slow

SEED = 11


@pytest.mark.parametrize("connections", CONNECTIONS)
async def test_leader_survives_malformed_requests_and_counts_them(tmp_path, connections):
    async with leader_under_load(tmp_path) as (leader, _):
        await send_malformed(leader.http_port, MalformedRequests(SEED).conversation, connections)
        counted = await metrics(leader)
    problems = {
        name.split('"')[1]: value for name, value in counted.items() if name.startswith("raftq_http_problems_total")
    }
    print(problems)
    assert sum(problems.values()) > connections / 2  # a busy agent answers some after their sender has given up
    assert min(problems[kind] for kind in ("bad-request", "not-json", "no-such-resource")) > 0
    assert "internal" not in problems
