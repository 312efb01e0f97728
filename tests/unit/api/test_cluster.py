"""Leader, members, leadership transfer, pause, history and snapshots over HTTP."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp import ClientSession

from raftq_k8s.api import cluster
from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.controllers.handover.controller import HandoverController
from raftq_k8s.controllers.handover.successors import Successors
from raftq_k8s.controllers.handover.transfer import Transfers
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.errors import NoLeader, NotLeader, OutcomeUnknown, TransferFailed
from raftq_k8s.node.status import RaftRole
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.membership import ChangeRejected, Member, PromoteLearner, RemoveMember
from raftq_k8s.raft.types import ClusterId, Incarnation, Index, MemberId, Term
from raftq_k8s.state.commands import MAX_REASON_LENGTH, PutKey
from tests.support.api.fake_raftq import (
    ME,
    OTHER,
    FakeApplicationController,
    FakeLeaderServices,
    FakeRaftq,
    fake_operator,
)

READS = ["/livez", "/startupz", "/readyz", "/metrics", "/leader", "/v1/leader", "/v1/status", "/v1/data", "/v1/data/a"]


async def test_members_are_listed_with_their_state(http: ClientSession) -> None:
    async with http.get("/v1/members") as response:
        body = await response.json()
    assert (body["term"], body["leader"]) == (7, "raftq-0")
    assert [member["name"] for member in body["members"]] == ["raftq-0", "raftq-1", "raftq-2"]
    assert body["members"][1] == {
        "name": "raftq-1",
        "incarnation": "of-raftq-1",
        "kind": "voter",
        "connected": True,
        "match_index": 11,
        "lag": 2,
        "rtt_ms": 0.4,
        "last_seen_ms": 21.0,
        "http_address": None,
        "volume_full": False,
        "pod_ip": None,
        "pod_ports": {"web": 8080},
    }


@pytest.mark.parametrize("on_kubernetes", [True, False])
async def test_addresses_and_ports_of_the_pods_are_listed(raftq: FakeRaftq, on_kubernetes: bool) -> None:
    transport = SimpleNamespace(remote_host=lambda member: "10.0.0.2")
    parts = AgentParts(transport=transport, operator=fake_operator(FakeLeaderServices()) if on_kubernetes else None)
    api = HttpApi(raftq, "127.0.0.1", 0, identity=AgentIdentity(address="10.0.0.1"), parts=parts)
    await api.start()
    try:
        async with ClientSession() as http, http.get(f"http://127.0.0.1:{api.port}/v1/members") as response:
            members = (await response.json())["members"]
    finally:
        await api.close()
    assert [each["pod_ip"] for each in members] == (["10.0.0.1", "10.0.0.2", None] if on_kubernetes else [None] * 3)
    assert [each["pod_ports"] for each in members] == [{}, {"web": 8080} if on_kubernetes else {}, {}]


@pytest.mark.parametrize(("leader", "term", "is_named"), [(None, 6, True), (None, None, False), ("raftq-1", 6, False)])
async def test_label_holder_is_named_only_with_a_confirmation_and_without_a_leader(
    raftq: FakeRaftq, leader: str | None, term: int | None, is_named: bool
) -> None:
    pods = fake_operator()
    pods.routing_role.confirmed_term = term
    raftq.set_status(role=RaftRole.FOLLOWER, leader=leader)
    api = HttpApi(raftq, "127.0.0.1", 0, parts=AgentParts(operator=pods))
    await api.start()
    try:
        async with ClientSession() as http, http.get(f"http://127.0.0.1:{api.port}/v1/members") as response:
            holder = (await response.json())["label_holder"]
    finally:
        await api.close()
    assert holder == ({"name": "raftq-0", "term": 6} if is_named else None)


@pytest.mark.parametrize("path", ["/v1/members/raftq-2", "/v1/members/raftq%2d2?incarnation=of-raftq-2"])
async def test_member_is_removed_with_its_incarnation(http: ClientSession, raftq: FakeRaftq, path: str) -> None:
    async with http.delete(path) as response:
        assert (response.status, await response.json()) == (200, {"name": "raftq-2", "incarnation": "of-raftq-2"})
    assert raftq.members.changes == [RemoveMember(Member(MemberId("raftq-2"), Incarnation("of-raftq-2")))]


async def test_learner_is_promoted(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.post("/v1/members/raftq-2/promote") as response:
        assert response.status == 200
    assert raftq.members.changes == [PromoteLearner(Member(MemberId("raftq-2"), Incarnation("of-raftq-2")))]


@pytest.mark.parametrize("name", ["raftq-3", "raftq-2?incarnation=another", "%ff", "raftq-2/x"])
async def test_unknown_member_is_404(http: ClientSession, raftq: FakeRaftq, name: str) -> None:
    async with http.delete(f"/v1/members/{name}") as response:
        assert response.status == 404
    assert raftq.members.changes == []


@pytest.mark.parametrize(
    ("method", "path"),
    [("DELETE", "/v1/members/raftq-2"), ("POST", "/v1/members/raftq-2/promote"), ("POST", "/v1/transfer")],
)
async def test_follower_redirects_changes_to_leader(
    http: ClientSession, raftq: FakeRaftq, method: str, path: str
) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, leader_http="10.0.0.2:7480")
    async with http.request(method, path, allow_redirects=False) as response:
        assert response.status == 307
        assert response.headers["Location"] == f"http://10.0.0.2:7480{path}"
    raftq.set_status(leader=None, leader_http=None)
    async with http.request(method, path) as response:
        assert (response.status, response.headers["Retry-After"]) == (503, "1")
    assert raftq.members.changes == []


@pytest.mark.parametrize(
    ("error", "status", "kind"),
    [
        (ChangeRejected("raftq-2 is no learner"), 409, "change-refused"),
        (NotLeader(OTHER), 503, "no-leader"),
        (OutcomeUnknown(), 504, "outcome-unknown"),
    ],
)
async def test_rejected_change_returns_reason(
    http: ClientSession, raftq: FakeRaftq, error: Exception, status: int, kind: str
) -> None:
    raftq.error = error
    async with http.post("/v1/members/raftq-2/promote") as response:
        assert response.status == status
        assert (await response.json(content_type=None))["type"] == f"urn:raftq:problem:{kind}"


@pytest.mark.parametrize(
    ("body", "leader"), [(b"", "raftq-1"), (b'{"to": null}', "raftq-1"), (b'{"to": "raftq-2"}', "raftq-2")]
)
async def test_leadership_is_transferred(http: ClientSession, body: bytes, leader: str) -> None:
    async with http.post("/v1/transfer", data=body) as response:
        assert (response.status, await response.json()) == (200, {"leader": leader, "term": 8})


async def test_repeated_transfer_finds_the_leadership_moved(
    http: ClientSession, application: FakeApplicationController
) -> None:
    async with http.post("/v1/transfer", json={"to": ME}) as response:
        assert (response.status, await response.json()) == (200, {"leader": ME, "term": 7})
    assert application.calls == []


@pytest.mark.parametrize(("target", "calls"), [("raftq-1", ["suspended", "resumed"]), ("raftq-2", [])])
async def test_application_is_suspended_only_during_a_transfer_to_a_connected_voter(
    raftq: FakeRaftq, application: FakeApplicationController, target: str, calls: list[str]
) -> None:
    successors = Successors(
        raftq, "raftq-0", readiness=None, follows_readiness=False, has_health_check=False, ask_peer=None
    )
    handover = HandoverController(raftq, "raftq-0", transfers=Transfers(raftq, application), successors=successors)
    api = HttpApi(raftq, "127.0.0.1", 0, parts=AgentParts(handover=handover))
    await api.start()
    try:
        async with ClientSession() as http, http.post(f"http://127.0.0.1:{api.port}/v1/transfer", json={"to": target}):
            assert application.calls == calls
    finally:
        await api.close()


@pytest.mark.parametrize(
    ("error", "status"), [(InvalidTransferTarget("raftq-9 is no voter"), 409), (TransferFailed("nobody took it"), 503)]
)
async def test_failed_transfer_returns_reason(
    http: ClientSession, raftq: FakeRaftq, error: Exception, status: int
) -> None:
    raftq.error = error
    async with http.post("/v1/transfer", json={"to": "raftq-9"}) as response:
        assert response.status == status
        assert str(error) in (await response.json(content_type=None))["detail"]


@pytest.mark.parametrize("body", [b'{"to": 3}', b'{"to": "raftq-1", "force": true}', b'"raftq-1"'])
async def test_invalid_transfer_request_is_refused(http: ClientSession, raftq: FakeRaftq, body: bytes) -> None:
    async with http.post("/v1/transfer", data=body) as response:
        assert response.status == 422
    assert raftq.status().leader == ME


async def test_cluster_is_paused_and_resumed(http: ClientSession) -> None:
    async with http.post("/v1/pause", json={"reason": "new disks"}) as response:
        assert (response.status, await response.json()) == (200, {"paused": "new disks", "revision": 1})
    for path in "/v1/pause", "/v1/status":
        async with http.get(path) as response:
            assert (await response.json())["paused"] == "new disks"
    async with http.delete("/v1/pause") as response:
        assert (response.status, await response.json()) == (200, {"paused": None, "revision": 2})
    async with http.get("/v1/pause") as response:
        assert await response.json() == {"paused": None}


async def test_long_pause_reason_is_refused(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.post("/v1/pause", json={"reason": "x" * (MAX_REASON_LENGTH + 1)}) as response:
        assert response.status == 422
    assert raftq.submitted == []


async def test_history_lists_failovers(http: ClientSession) -> None:
    async with http.get("/v1/history") as response:
        (failover,) = (await response.json())["failovers"]
    assert (failover["from"], failover["to"], failover["term"], failover["reason"], failover["duration_ms"]) == (
        "raftq-1",
        "raftq-0",
        7,
        "connection-lost",
        290.0,
    )


async def test_snapshot_holds_the_whole_state(http: ClientSession, raftq: FakeRaftq, tmp_path: Path) -> None:
    for number in range(5000):
        raftq.apply(PutKey(f"key-{number}", b'"%s"' % (b"x" * 100)))
    raftq.set_status(applied_index=5000)
    async with http.get("/v1/snapshot") as response:
        assert response.headers["X-Raftq-Applied-Index"] == "5000"
        assert response.headers["X-Raftq-Term"] == "7"
        assert response.headers["X-Raftq-Cluster"] == "raftq-7f3c"
        body = await response.read()
    assert len(body) > 500_000
    (tmp_path / "saved").write_bytes(body)
    heading, state = offline_recovery.read_backup(tmp_path / "saved")
    assert heading == offline_recovery.BackupHeader(ClusterId("raftq-7f3c"), Index(5000), Term(7))
    assert state.document.whole() == raftq.state.document.whole()


async def test_snapshot_is_not_chunked_for_http_1_0(api: HttpApi, exchange: object, tmp_path: Path) -> None:
    answer = await exchange(b"GET /v1/snapshot HTTP/1.0\r\n\r\n")  # type: ignore[operator]
    head, _, body = answer.partition(b"\r\n\r\n")
    assert b"Transfer-Encoding" not in head
    (tmp_path / "saved").write_bytes(body)
    offline_recovery.read_backup(tmp_path / "saved")


async def test_concurrent_snapshots_are_limited(
    http: ClientSession, raftq: FakeRaftq, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "MAX_SNAPSHOTS", 1)
    for number in range(100):
        raftq.apply(PutKey(f"key-{number}", b'"%s"' % (b"x" * 1_000_000)))  # more than sockets hold
        if raftq.state.document.size_bytes > 20_000_000:
            break
    async with http.get("/v1/snapshot") as first:
        async with http.get("/v1/snapshot") as second:
            assert (second.status, second.headers["Retry-After"]) == (503, "1")
        await first.read()
    async with http.get("/v1/snapshot") as third:
        assert third.status == 200


@pytest.mark.parametrize(
    ("query", "reads"), [("", ["linearizable"]), ("?consistency=lease", ["lease"]), ("?consistency=local", [])]
)
async def test_snapshot_waits_like_a_read(http: ClientSession, raftq: FakeRaftq, query: str, reads: list[str]) -> None:
    async with http.get(f"/v1/snapshot{query}") as response:
        assert (response.status, raftq.reads) == (200, reads)


async def test_snapshot_refuses_an_unknown_consistency(http: ClientSession) -> None:
    async with http.get("/v1/snapshot?consistency=Local") as response:
        assert response.status == 400


@pytest.mark.parametrize("kind", ["no-leader", "document-differs"])
async def test_member_that_serves_no_current_data_gives_only_a_local_snapshot(
    http: ClientSession, raftq: FakeRaftq, kind: str
) -> None:
    if kind == "no-leader":
        raftq.error = NoLeader()
    else:
        raftq.document_differs = "it differs"
    async with http.get("/v1/snapshot") as current:
        assert (current.status, (await current.json())["type"]) == (503, f"urn:raftq:problem:{kind}")
    async with http.get("/v1/snapshot?consistency=local") as local:
        assert local.status == 200


async def test_node_without_cluster_has_no_snapshot(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(cluster=None)
    async with http.get("/v1/snapshot") as response:
        assert response.status == 503


@pytest.mark.parametrize("path", ["/leader", "/v1/leader"])
async def test_leader_is_returned_with_address_and_term(http: ClientSession, raftq: FakeRaftq, path: str) -> None:
    async with http.get(path) as response:
        assert await response.json() == {
            "id": "raftq-0",
            "address": "10.0.0.1:7480",
            "term": 7,
            "is_me": True,
            "established": True,
            "lease_left_ms": 120.0,
        }
    raftq.set_status(leader=OTHER, role=RaftRole.FOLLOWER, established=False, leader_http="", lease_left_ms=0.0)
    async with http.get(path) as response:
        body = await response.json()
        assert (body["id"], body["is_me"], body["established"], body["address"]) == ("raftq-1", False, False, None)


async def test_missing_leader_is_503_with_retry_after(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(leader=None, leader_http=None, role=RaftRole.FOLLOWER)
    async with http.get("/leader") as response:
        assert response.status == 503
        assert response.headers["Retry-After"] == "1"
        assert response.content_type == "application/problem+json"
