"""Without a token, no route of a real agent returns a key or a value of the document. The read token only reads."""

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

TOKEN, READ_TOKEN = "open-sesame", "only-looking"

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


VALID_CHANGES = (
    ("POST", "/v1/transactions", {"do": []}),
    ("PUT", "/v1/data/other", 1),
    ("POST", "/v1/sessions", None),
    ("POST", "/v1/elections/jobs/join", {"key": "0123456789abcdef", "hold_ms": 0}),
    ("POST", "/v1/elections/jobs/stopped", {"token": 1, "pod": "jobs-0"}),
    ("GET", "/v1/application", None),
    ("POST", "/v1/pause", {"reason": "test"}),
)
"""Requests that have an effect with the API token. Most bodies of `walk` are too empty for that."""


async def observe(http: aiohttp.ClientSession) -> dict[str, object]:
    """Return the leader's state. Every replicated change, even an empty transaction, extends the log."""
    paths = ("/v1/data", "/v1/pause", "/v1/elections", "/v1/application?look=1", "/v1/status")
    state = {path: await (await http.get(path, raise_for_status=True)).json() for path in paths}
    application = state.pop("/v1/application?look=1")
    state["application"] = {field: value for field, value in application.items() if not field.endswith("_ms")}
    return state | {"/v1/status": [state["/v1/status"][field] for field in ("term", "leader", "last_index")]}


async def test_read_token_reads_what_the_api_token_reads_and_no_route_changes_anything(tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "read-token").write_text(READ_TOKEN)
    arguments = ("--token-file", str(tmp_path / "token"), "--auth-reads", "on", *FEATURES, *LONG_TIMEOUTS)
    of_writer, of_reader = ({"Authorization": f"Bearer {token}"} for token in (TOKEN, READ_TOKEN))
    async with labelled_cluster(tmp_path, *arguments) as (cluster, _):
        await cluster.all_ready()
        async with Client([agent.url for agent in cluster.agents], token=TOKEN, timeout_s=60.0) as client:
            await client.put(KEY, VALUE)
            name = (await client.leader()).id
        leader, follower, _ = sorted(cluster.agents, key=lambda agent: agent.name != name)
        async with aiohttp.ClientSession(leader.url, headers=of_writer) as http:
            before = await observe(http)
            exchanges = await walk([leader.url, follower.url], set(map(" ".join, OPERATIONS)), of_reader)
            for method, path, body in VALID_CHANGES:
                async with http.request(method, path, json=body, headers=of_reader) as response:
                    assert (await response.json())["type"].endswith(":read-only-token"), path
            assert await observe(http) == before

            for method, path, body in VALID_CHANGES:
                async with http.request(method, path, json=body) as response:
                    assert response.ok, await response.text()
                if path == "/v1/transactions":
                    assert await observe(http) != before

    assert routes_revealing(VALUE, exchanges) == RETURNS_DATA
    for route in OPEN | RETURNS_DATA:
        statuses = {each.statuses[0] for each in exchanges if each.route == route}  # a redirect drops the token
        assert statuses & {200, 307, 503}, route  # a probe may fail
        assert route == "GET /v1/application" or statuses.isdisjoint({401, 403}), route
    for route, method, statuses, received in exchanges:
        if route in CHANGES_OR_ADMINISTERS:
            assert statuses == [403], (route, method)
            assert method == "HEAD" or b":read-only-token" in received, route
