"""Leader Services over HTTP."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest
from aiohttp import ClientSession

from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpLimits
from raftq_k8s.features.leader_services.feature import LEADER_SERVICES
from raftq_k8s.node.status import RaftRole
from tests.support.api.fake_raftq import OTHER, FakeLeaderServices, FakeRaftq, fake_operator, problem
from tests.support.api.features import api_with_features
from tests.support.api.fixtures import api  # noqa: F401
from tests.support.kube.operators import feature_context, resolved_settings

MOVE = "/v1/services/orders-leader/move"


async def test_services_are_listed_with_their_problems(
    http: ClientSession, leader_services: FakeLeaderServices
) -> None:
    leader_services.problems["billing"] = "no right to read it"
    async with http.get("/v1/services") as response:
        body = await response.json()
    assert [(each["namespace"], each["name"], each["leader"]) for each in body["services"]] == [
        ("shop", "mail-leader", None),
        ("shop", "orders-leader", "orders-a"),
        ("staging", "orders-leader", "orders-a"),
    ]
    assert body["problems"] == {"billing": "no right to read it"}


async def test_followers_list_services_too(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=None, leader_http=None)
    async with http.get("/v1/services") as response:
        assert response.status == 200


@pytest.mark.parametrize("pod", [{}, {"to": None}, {"to": "orders-b"}])
async def test_service_is_moved(http: ClientSession, leader_services: FakeLeaderServices, pod: dict[str, str]) -> None:
    async with http.post(MOVE, json={"namespace": "shop", **pod}) as response:
        assert (response.status, await response.json()) == (200, {"leader": "orders-b"})
    assert [each.status().leader for each in leader_services.controllers] == [None, "orders-b", "orders-a"]


async def test_name_in_two_namespaces_needs_the_namespace(http: ClientSession) -> None:
    async with http.post(MOVE) as response:
        body = await problem(response, 409)
    assert body["type"] == "urn:raftq:problem:ambiguous-service"
    assert all(name in str(body["detail"]) for name in ("orders-leader", "shop", "staging"))


@pytest.mark.parametrize(
    ("name", "body", "named"),
    [
        ("other-leader", {}, "other-leader"),
        ("orders-leader", {"namespace": "billing"}, "billing/orders-leader"),
        ("%ff", {}, "\N{REPLACEMENT CHARACTER}"),
    ],
)
async def test_unknown_service_is_404(http: ClientSession, name: str, body: dict[str, str], named: str) -> None:
    async with http.post(f"/v1/services/{name}/move", json=body) as response:
        found = await problem(response, 404)
    assert found["type"] == "urn:raftq:problem:no-such-service"
    assert named in str(found["detail"])


async def test_impossible_move_is_refused_with_the_reason(http: ClientSession, snapshot: Callable[..., None]) -> None:
    async with http.post(MOVE, json={"namespace": "shop", "to": "orders-z"}) as response:
        body = await problem(response, 409)
    assert all(pod in str(body["detail"]) for pod in ("orders-z", "orders-b"))
    snapshot(body["detail"])


@pytest.mark.parametrize("body", [b'{"to": 3}', b'{"pod": "orders-b"}', b"[]"])
async def test_invalid_move_is_refused(http: ClientSession, body: bytes) -> None:
    async with http.post(MOVE, data=body) as response:
        assert response.status == 422


async def test_follower_redirects_moves_to_the_leader(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, leader_http="10.0.0.2:7480")
    async with http.post(MOVE, allow_redirects=False) as response:
        assert (response.status, response.headers["Location"]) == (307, f"http://10.0.0.2:7480{MOVE}")


async def test_move_that_takes_too_long_may_still_be_done(
    raftq: FakeRaftq, leader_services: FakeLeaderServices
) -> None:
    leader_services.controllers[0].hangs = True
    parts = AgentParts(operator=fake_operator(leader_services))
    server = api_with_features(raftq, "127.0.0.1", 0, limits=HttpLimits(operation_timeout_s=0.01), parts=parts)
    await server.start()
    async with (
        ClientSession(f"http://127.0.0.1:{server.port}") as http,
        http.post("/v1/services/mail-leader/move") as response,
    ):
        assert (await problem(response, 504))["outcome"] == "unknown"
    await server.close()


async def test_agent_without_leader_services_has_no_such_paths(tmp_path) -> None:
    context = feature_context(Mock(), resolved_settings(tmp_path))
    LEADER_SERVICES.setup(context)
    server = context.http
    assert [route.path for route in server.routes if "services" in route.path] == []
