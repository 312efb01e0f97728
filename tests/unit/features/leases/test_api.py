"""Released Leases over HTTP."""

from aiohttp import ClientSession

from raftq_k8s.node.status import RaftRole
from tests.support.api.fake_raftq import FakeRaftq
from tests.support.api.fixtures import api  # noqa: F401


async def test_any_agent_lists_leases_with_their_problems(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=None, leader_http=None)
    async with http.get("/v1/leases") as response:
        assert response.status == 200
        first, second = (await response.json())["leases"]
    assert (first["namespace"], first["name"], first["holder"]) == ("shop", "orders-operator", "orders-b_7")
    assert first["last"] == {"result": "released", "at": "2026-12-21T09:00:00Z", "why": "its holder orders-a_5 is dead"}
    assert "names no pod" in second["problem"]
