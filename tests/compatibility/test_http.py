"""Today's agent serves what the latest release's agent serves. Both get each request, and the results are compared."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

import pytest
import pytest_asyncio
from aiohttp import ClientSession

from raftq_k8s.cli.demo.local_cluster import HOST, LocalAgent
from raftq_k8s.client.http import HttpResponse
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.prerequisites import HISTORY
from tests.support.releases.documented_api import documented
from tests.support.releases.released_main import RELEASE, run_by, source_of

pytestmark = [HISTORY.mark, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("agents-of-two-releases")]


class Agents(NamedTuple):
    released: LocalAgent
    todays: LocalAgent


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Agents]:
    """An agent of the latest release and one of today's, each the leader of its own cluster, with an application."""
    started = []
    async with AsyncExitStack() as stack:
        for main in (RELEASE, None):
            folder = tmp_path_factory.mktemp("agent")
            settings = ("--profile", "fast", "--application-file", str(folder / "leader.json"))
            cluster = PatientCluster(folder, 1, settings)
            run_by(cluster.agents[0], main)
            started.append(await stack.enter_async_context(cluster))
        for cluster in started:
            await cluster.all_ready()
            await cluster.until(lambda agent=cluster.agents[0]: is_promoted(agent), "the application to be promoted")
        todays = started[1].agents[0]
        await started[1].until(lambda: lets_programs_start(todays), "the time for which a new cluster waits")
        yield Agents(*(cluster.agents[0] for cluster in started))


async def is_promoted(agent: LocalAgent) -> bool:
    return bool(json.loads((await agent.get("/v1/application")).body)["state"] == "promoted")


async def lets_programs_start(agent: LocalAgent) -> bool:
    response = await agent.request("POST", "/v1/elections/first/join", b'{"key": "0123456789abcdef", "hold_ms": 500}')
    return json.loads(response.body)["token"] is not None


# -------------------------------------------------------------------------------------------------------- the document


async def test_all_documented_requests_and_fields_are_left(agents: Agents) -> None:
    released, todays = [json.loads((await agent.get("/v1/openapi.json")).body) for agent in agents]
    assert set(documented(released)) - set(documented(todays)) == set()


# ----------------------------------------------------------------------------------------------------------- responses


class Call(NamedTuple):
    method: str
    path: str
    body: bytes | None = None
    headers: Mapping[str, str] = {}


DOCUMENT = Call("PUT", "/v1/data", b'{"colour": "blue", "size": 2}')
"""It comes before each of the successful ones."""
SUCCESSFUL = (
    Call("PUT", "/v1/data/new", b'"blue"'),
    Call("PUT", "/v1/data/colour?redirect=1", b'"red"'),
    Call("GET", "/v1/data/colour"),
    Call("GET", "/v1/data?prefix=col"),
    Call("GET", "/v1/data?prefix=&order=name&after=colour"),
    Call("PATCH", "/v1/data", b'{"size": 3}'),
    Call("POST", "/v1/transactions", b'{"if": [{"key": "size", "exists": true}], "do": [{"delete": "size"}]}'),
    Call("POST", "/v1/sessions"),
    Call("GET", "/leader"),
    Call("GET", "/v1/members"),
    Call("GET", "/v1/history"),
    Call("GET", "/v1/status"),
    Call("GET", "/v1/application"),
    Call("POST", "/v1/pause", b'{"reason": "new disks"}'),
    Call("GET", "/v1/pause"),
    Call("DELETE", "/v1/pause"),
    Call("GET", "/v1/snapshot"),
    Call("GET", "/v1/snapshot?consistency=local"),
    Call("GET", "/livez"),
    Call("GET", "/startupz"),
    Call("GET", "/readyz"),
    Call("GET", "/v1/cluster"),
    Call("POST", "/v1/elections/jobs/join", b'{"key": "0123456789abcdef", "hold_ms": 5000}'),
    Call("GET", "/v1/elections"),
    Call("POST", "/v1/elections/jobs/renew", b'{"token": 1, "key": "0123456789abcdef"}'),
    Call("POST", "/v1/elections/jobs/stopped", b'{"token": 1, "key": "0123456789abcdef"}'),
)


@pytest.mark.parametrize("call", SUCCESSFUL, ids=lambda call: f"{call.method} {call.path}")
async def test_response_has_all_fields_and_headers(agents: Agents, call: Call) -> None:
    for agent in agents:
        assert (await send(agent, DOCUMENT)).status == 200
    released, todays = [await send(agent, call) for agent in agents]
    assert todays.status == released.status < 300
    assert lowered(released) - lowered(todays) <= {"connection"}
    assert set(keys(released)) - set(keys(todays)) == set()


_QUERY = re.compile(r"""v1/(?:data|events|snapshot)[\w/]*\?[^\s"'`]+""")
_UI_QUERY = "consistency=local&order=name&prefix=&limit=100&after=colour"
"""The parameters that the release's `ui/listing.js` collects in its variable `query`."""


async def test_queries_in_the_releases_manual_web_ui_and_examples_are_served(agents: Agents) -> None:
    patterns = "README.md", "docs/**/*.md", "examples/**/*.go", "examples/**/*.py", "src/raftq_k8s/ui/*.js"
    text = "\n".join(file.read_text() for pattern in patterns for file in source_of(RELEASE).glob(pattern))
    text = text.replace("${query}", _UI_QUERY)
    targets = {re.sub(r"%[sd]|\$\{.*\}|(?<=after=)\d+", "0", found) for found in _QUERY.findall(text)}
    assert len(targets) >= 8
    await agents.todays.request("PUT", "/v1/data/shape", b"1")
    async with ClientSession() as http:
        for target in sorted(targets):
            async with http.get(f"{agents.todays.url}/{target}") as response:
                assert response.status == 200, target


def lowered(response: HttpResponse) -> set[str]:
    return {name.lower() for name in response.headers}


def keys(response: HttpResponse) -> Iterator[str]:
    """Paths of the fields of a JSON object."""

    def of(value: object, prefix: str) -> Iterator[str]:
        if isinstance(value, dict):
            for name, field in value.items():
                yield prefix + name
                yield from of(field, f"{prefix}{name}.")
        if isinstance(value, list):
            for item in value:
                yield from of(item, f"{prefix}[].")

    if response.headers.get("content-type", "").startswith("application/json"):
        yield from of(json.loads(response.body or b"null"), "")


FAILING = (
    Call("GET", "/v1/nothing"),
    Call("POST", "/leader"),
    Call("GET", "/v1/data/missing"),
    Call("GET", "/v1/data/"),
    Call("GET", "/v1/data?consistency=eventual"),
    Call("GET", "/v1/data?redirect=yes"),
    Call("PUT", "/v1/data/colour", b"blue"),
    Call("PUT", "/v1/data/colour", b'"red"', {"If-Match": '"9999"'}),
    Call("PUT", "/v1/data/colour", b'"red"', {"If-Match": "9999"}),
    Call("PUT", "/v1/data/colour", b'"red"', {"Idempotency-Key": "9999/1"}),
    Call("PUT", "/v1/data/colour", b'"red"', {"Idempotency-Key": "first"}),
    Call("PUT", "/v1/data/" + "k" * 513, b"1"),
    Call("PUT", "/v1/data/colour", b'"' + b"x" * (1 << 20) + b'"'),
    Call("PATCH", "/v1/data", b"[]", {"Content-Type": "application/json-patch+json"}),
    Call("POST", "/v1/transactions", b"{}"),
    Call("POST", "/v1/transactions", b'{"if": [{"key": "size", "revision": 9999}], "do": []}'),
    Call("DELETE", "/v1/sessions/first"),
    Call("GET", "/v1/events?after=first"),
    Call("DELETE", "/v1/members/raftq-9"),
    Call("POST", "/v1/transfer", b'{"to": "raftq-9"}'),
    Call("POST", "/v1/transfer", b'{"from": "raftq-9"}'),
    Call("POST", "/v1/recover", b'{"cluster": "another"}'),
    Call("PUT", "/v1/application", b'{"state": "stopped", "term": 9999}'),
    Call("GET", "/v1/status", None, {"X-Long": "x" * 9000}),
)


@pytest.mark.parametrize(
    "call", FAILING, ids=lambda call: f"{call.method} {call.path[:40]} {call.body and call.body[:30]}"
)
async def test_error_has_the_same_status_and_type(agents: Agents, call: Call) -> None:
    released, todays = [await send(agent, call) for agent in agents]
    assert todays.status == released.status >= 400
    before, now = json.loads(released.body), json.loads(todays.body)
    assert now["type"] == before["type"]
    assert before.keys() - now.keys() == set()


async def send(agent: LocalAgent, call: Call) -> HttpResponse:
    return await agent.request(call.method, call.path, call.body, headers=call.headers)


@pytest.mark.parametrize("path", ["/v1/events", "/v1/leader/events"])
async def test_event_has_the_same_name_and_fields(agents: Agents, path: str) -> None:
    released, todays = [await first_event(agent, path) for agent in agents]
    assert released["event"] == todays["event"]
    assert released["data"].keys() - todays["data"].keys() == set()


async def first_event(agent: LocalAgent, path: str) -> dict[str, Any]:
    """The first event with data; the document changes once the stream is open."""
    async with (
        asyncio.timeout(30),
        ClientSession() as http,
        http.get(f"http://{HOST}:{agent.http_port}{path}") as response,
    ):
        await agent.request("PUT", "/v1/data/event", b"1")
        while True:
            event = dict(line.split(": ", 1) for line in await read_event(response.content) if ": " in line)
            if "data" in event:
                return {**event, "data": json.loads(event["data"])}


async def read_event(stream: asyncio.StreamReader) -> list[str]:
    return (await stream.readuntil(b"\n\n")).decode().splitlines()


async def test_application_file_has_all_fields(agents: Agents) -> None:
    released, todays = [json.loads((agent.data.parent / "leader.json").read_text()) for agent in agents]
    assert released.keys() - todays.keys() == set()


async def test_metrics_have_all_series(agents: Agents) -> None:
    for agent in agents:  # problems are counted once there is one
        await agent.get("/v1/nothing")
    released, todays = [(await agent.get("/metrics")).body.decode() for agent in agents]
    assert set(series(released)) - set(series(todays)) == set()


def series(page: str) -> Iterator[str]:
    """Names with their labels, without values that depend on the version or on what the agent has served."""
    for line in page.splitlines():
        if not line.startswith("#") and not line.startswith(("raftq_http_requests_total", "raftq_http_problems_total")):
            yield re.sub(r'\bversion="[^"]*"', "version", line.rpartition(" ")[0])
