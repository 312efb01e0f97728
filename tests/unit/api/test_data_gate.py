"""A member of a replaced cluster, or one whose document differs, over HTTP."""

import json
import re
from collections.abc import Callable
from typing import NamedTuple

import pytest
from aiohttp import ClientResponse, ClientSession

from raftq_k8s.api import events
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client
from raftq_k8s.controllers.bootstrap.record import Replaced
from raftq_k8s.raft.types import ClusterId, MemberId
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import ME, FakeRaftq, problem

REPLACED = Replaced(ClusterId("old"), ClusterId("new"), (), "shop", "kubectl patch")
DATA_REQUESTS = {
    *(f"{method} /v1/data/a" for method in ("GET", "PUT", "DELETE")),
    *(f"{method} /v1/data" for method in ("GET", "PUT", "PATCH")),
    "GET /v1/events",
    "POST /v1/transactions",
    "POST /v1/sessions",
    "DELETE /v1/sessions/a",
    "POST /v1/upload",
    "PUT /v1/upload",
}


class Cause(NamedTuple):
    kind: str
    sentence: str
    begin: Callable[[], None]
    end: Callable[[], None]


@pytest.fixture(params=["cluster-replaced", "document-differs"])
def cause(request: pytest.FixtureRequest, api: HttpApi, raftq: FakeRaftq, monkeypatch: pytest.MonkeyPatch) -> Cause:
    monkeypatch.setattr(events, "CHECK_S", 0.01)
    raftq.apply(PutKey("a", b"1"))
    owner, name, value, sentence = {
        "cluster-replaced": (api.parts.operator.replacement, "replaced", REPLACED, REPLACED.sentence),
        "document-differs": (raftq, "document_differs", "it differs", "it differs"),
    }[request.param]
    return Cause(request.param, sentence, lambda: setattr(owner, name, value), lambda: setattr(owner, name, None))


async def status_of(http: ClientSession, path: str) -> int:
    async with http.get(path) as response:
        return response.status


async def next_leader(stream: ClientResponse) -> tuple[str | None, str | None, bool]:
    while not (line := await stream.content.readline()).startswith(b"data: "):
        assert line, "the stream has ended"
    leader = json.loads(line.removeprefix(b"data: "))
    return leader["id"], leader["address"], leader["is_me"]


def test_gate_covers_exactly_the_routes_for_data(api: HttpApi) -> None:
    assert {f"{each.method} {re.sub('{.*}', 'a', each.path)}" for each in api.routes if each.is_gated} == DATA_REQUESTS


async def test_data_and_the_leader_are_refused_with_the_cause(http: ClientSession, cause: Cause) -> None:
    cause.begin()
    reads = ["/v1/data/a?consistency=local", "/v1/data?prefix=&consistency=lease", "/v1/snapshot"]
    leader = ["/leader", "/v1/leader", "/is-leader", "/is-follower"]
    for request in (*DATA_REQUESTS, *(f"GET {path}" for path in (*reads, *leader))):
        async with http.request(*request.split()) as response:
            body = await problem(response, 503)
            assert (body["type"], body["detail"]) == (f"urn:raftq:problem:{cause.kind}", cause.sentence)
            assert (response.headers["Connection"], response.headers["Retry-After"]) == ("close", "1")
    cause.end()
    assert {await status_of(http, path) for path in (*reads, "/v1/leader", "/is-leader")} == {200}


async def test_local_backup_and_diagnosis_still_work(http: ClientSession, cause: Cause) -> None:
    cause.begin()
    for path in ("/v1/snapshot?consistency=local", "/v1/status", "/v1/cluster", "/metrics", "/livez"):
        assert await status_of(http, path) == 200, path


@pytest.mark.parametrize("is_quiet", [True, False])
async def test_open_watch_ends_without_another_change(
    http: ClientSession, raftq: FakeRaftq, cause: Cause, is_quiet: bool
) -> None:
    async with http.get("/v1/events") as stream:
        await stream.content.readuntil(b"id: 1\n\n")
        cause.begin()
        if not is_quiet:
            raftq.apply(PutKey("a", b"2"))
        assert await stream.read() == b""


async def test_leader_stream_names_no_leader_meanwhile(http: ClientSession, cause: Cause) -> None:
    async with http.get("/v1/leader/events") as stream:
        leader = await next_leader(stream)
        assert (leader[0], leader[2]) == (ME, True)
        cause.begin()
        assert await next_leader(stream) == (None, None, False)
        async with http.get("/v1/leader/events?require_leader=1") as demanding:
            assert await next_leader(demanding) == (None, None, False)
            await demanding.read()
        cause.end()
        assert await next_leader(stream) == leader


async def test_member_list_names_no_leader_to_the_proxy(http: ClientSession, cause: Cause) -> None:
    cause.begin()
    async with http.get("/v1/members") as response:
        listed = await response.json()
    assert (listed["leader"], len(listed["members"])) == (None, 3)


async def test_client_goes_on_to_another_member(api: HttpApi, cause: Cause) -> None:
    cause.begin()
    other = HttpApi(healthy := FakeRaftq(), "127.0.0.1", 0)
    healthy.apply(PutKey("a", b"2"))
    await other.start()
    try:
        async with Client([f"http://127.0.0.1:{each.port}" for each in (api, other)]) as client:
            assert (await client.get("a")).text == b"2"
    finally:
        await other.close()


@pytest.mark.parametrize(
    ("leader", "pods", "is_reported"),
    [(ME, (), True), (ME, ("raftq-7",), True), (None, (), True), (None, ("raftq-7",), False)],
    ids=["alone", "beside its replacement", "leaderless", "about to join"],
)
async def test_replaced_member_prints_the_way_back_and_is_not_ready(
    api: HttpApi, http: ClientSession, raftq: FakeRaftq, leader: str, pods: tuple[MemberId, ...], is_reported: bool
) -> None:
    raftq.set_status(leader=leader)
    api.parts.operator.replacement.replaced = Replaced(REPLACED.old, REPLACED.new, pods, "shop", REPLACED.way_back)
    async with http.get("/v1/cluster") as response:
        view = await response.json()
    assert (view["waiting_for"] or "").endswith(REPLACED.way_back) is is_reported
    assert ([each["code"] for each in view["routing_problems"]] == ["cluster-replaced"]) is is_reported
    assert await status_of(http, "/readyz") == 503
