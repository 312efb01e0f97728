"""Without the token, no route of a real agent returns a key or a value of the document."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import aiohttp
import pytest

from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.client import Client
from tests.support.agents.labelled_cluster import labelled_cluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.api.route_walk import FEATURES, KEY, STREAM_S, VALUE, Exchange, walk

pytestmark = pytest.mark.slow

TOKEN = "open-sesame"

OPEN = {
    *("GET /livez", "GET /startupz", "GET /readyz", "GET /is-leader", "GET /is-follower"),
    *("GET /is-application-healthy", "GET /metrics", "GET /v1/tls", "GET /v1/openapi.json"),
    *("GET /leader", "GET /v1/leader", "GET /v1/leader/events", "GET /v1/status", "GET /v1/cluster"),
    *("GET /v1/members", "GET /v1/history", "GET /v1/pause", "GET /v1/application"),
    *("GET /v1/services", "GET /v1/leases", "GET /v1/elections"),
    *("GET /", "GET /ui", "GET /ui/", "GET /ui/files/{name}", "GET /ui/events", "GET /ui/workloads"),
}
RETURNS_DATA = {"GET /v1/data", "GET /v1/data/{key}", "GET /v1/events", "GET /v1/snapshot"}
CHANGES_OR_ADMINISTERS = {
    *("PUT /v1/data", "PATCH /v1/data", "PUT /v1/data/{key}", "DELETE /v1/data/{key}", "POST /v1/transactions"),
    *("POST /v1/sessions", "DELETE /v1/sessions/{session}", "POST /v1/upload", "PUT /v1/upload"),
    *("GET /v1/diagnostics", "POST /v1/drain", "POST /v1/recover", "POST /v1/transfer"),
    *("POST /v1/pause", "DELETE /v1/pause", "DELETE /v1/members/{name}", "POST /v1/members/{name}/promote"),
    *("PUT /v1/application", "POST /v1/services/{name}/move"),
    *("POST /v1/elections/{name}/move", "POST /v1/elections/{name}/release"),
}
FOR_CANDIDATES = {f"POST /v1/elections/{{name}}/{action}" for action in ("join", "renew", "stopped")}
"""Their handlers check the caller themselves, with a pod's token or the key of a lease."""


def routes_revealing(text: str, exchanges: list[Exchange]) -> set[str]:
    return {each.route for each in exchanges if text.encode() in each.received}


@contextlib.asynccontextmanager
async def writing(client: Client) -> AsyncIterator[None]:
    """Keep writing the key, so that the open streams have something to reveal."""

    async def write() -> None:
        while True:
            await asyncio.sleep(STREAM_S / 8)
            await client.put(KEY, VALUE)

    await client.put(KEY, VALUE)
    async with asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write())
        yield
        writer.cancel()


def test_every_route_has_a_decided_access():
    """Add a new route to one of the sets above, after deciding whether a client without a token may call it."""
    decided = [*OPEN, *RETURNS_DATA, *CHANGES_OR_ADMINISTERS, *FOR_CANDIDATES]
    assert sorted(decided) == sorted(map(" ".join, OPERATIONS))


async def test_no_route_reveals_a_key_or_value_without_the_token(tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    arguments = ("--token-file", str(tmp_path / "token"), *FEATURES, *LONG_TIMEOUTS)
    async with labelled_cluster(tmp_path, *arguments) as (cluster, _):
        leader = await cluster.leader()
        follower = next(agent for agent in cluster.agents if agent is not leader)
        await cluster.until(follower.ready, "a follower")
        servers = [leader.url, follower.url]
        async with aiohttp.ClientSession() as http, http.get(f"{leader.url}/v1/openapi.json") as response:
            paths = (await response.json())["paths"]
        described = {f"{method.upper()} {path}": each for path in paths for method, each in paths[path].items()}
        assert described.keys() == OPEN | RETURNS_DATA | CHANGES_OR_ADMINISTERS | FOR_CANDIDATES
        async with Client(leader.url, token=TOKEN, timeout_s=60.0) as client, writing(client):
            control = await walk(servers, OPEN | RETURNS_DATA, {"Authorization": f"Bearer {TOKEN}"})
            anonymous = await walk(servers, set(described), {})

    assert routes_revealing(KEY, anonymous) | routes_revealing(VALUE, anonymous) == set()
    assert routes_revealing(VALUE, control) == routes_revealing(KEY, control) == RETURNS_DATA
    closed = RETURNS_DATA | CHANGES_OR_ADMINISTERS
    assert {route for route, operation in described.items() if "security" in operation} == closed
    for route, method, statuses, _ in anonymous:
        if route in closed:
            assert statuses == [401], (route, method)
        elif route in OPEN:
            assert statuses[-1] in (200, 503), (route, method)  # a probe may fail
    assert any(each.route in RETURNS_DATA and 307 in each.statuses for each in control)
