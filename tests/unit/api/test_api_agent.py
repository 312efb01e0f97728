"""Probes, status, operations on the agent, and the application beside it."""

from collections.abc import Awaitable, Callable
from types import SimpleNamespace

import msgspec
import pytest
from aiohttp import ClientSession

from raftq_k8s.api.agent import OperationRefused
from raftq_k8s.api.http import MAX_ADMIN_BODY_BYTES
from raftq_k8s.api.member_client import ask_peer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.controllers.handover.peer_health import HANDOVERS_HEADER, PeerHealth
from raftq_k8s.features.application.hooks import ApplicationReport, ReportRejected
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.node.status import RaftRole
from raftq_k8s.raft.types import Term
from raftq_k8s.wrapper.container import PROGRAM_HEADER
from tests.support.api.fake_raftq import ME, OTHER, FakeApplicationController, FakeOperations, FakeRaftq, problem


async def test_status_tells_version_place_and_label(http: ClientSession) -> None:
    async with http.get("/v1/status") as response:
        state = await response.json()
    assert (state["version"], state["commit"]) == ("9.9.9", "530d61d")
    assert state["paused"] is None
    label = {"pending": True, "labelled_leaders": 1, "leaders": [], "held": False}
    assert state["label"] == label | {"bridge": False, "bridge_rejection": None}
    assert (state["node"], state["address"]) == ("worker-1", "10.0.0.1")
    assert state["stalled_s_ago"] is None


async def test_diagnostics_have_settings_and_log(http: ClientSession) -> None:
    async with http.get("/v1/diagnostics") as response:
        body = await response.json()
    assert (body["settings"], body["log"]) == ({"profile": "steady"}, ["raftq-0 leads"])


async def test_drain_responds_when_it_has_started(http: ClientSession, operations: FakeOperations) -> None:
    async with http.post("/v1/drain") as response:
        assert (response.status, await response.json()) == (202, {"draining": True})
    assert operations.calls == ["drain"]


@pytest.mark.parametrize(
    ("body", "call", "cluster"),
    [
        ({"cluster": "raftq-7f3c"}, ("recover", "raftq-7f3c"), "raftq-91ab"),
        ({"join": "raftq-5555"}, ("join", "raftq-5555"), "raftq-5555"),
    ],
)
async def test_recovery_names_the_old_or_the_new_cluster(
    http: ClientSession, operations: FakeOperations, body: dict[str, str], call: object, cluster: str
) -> None:
    async with http.post("/v1/recover", json=body) as response:
        assert (response.status, await response.json()) == (202, {"cluster": cluster})
    assert operations.calls == [call]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 422),
        (b"{}", 422),
        (b'{"cluster":"a","join":"b"}', 422),
        (b'{"cluster":1}', 422),
        (b'{"cluster":"a","force":true}', 422),
        (b"[]", 422),
        (b"raftq", 400),
        (b'{"cluster":"\xff"}', 400),
        (b"[" * 10_000, 422),
        (b'"' + b"x" * MAX_ADMIN_BODY_BYTES + b'"', 413),
    ],
)
async def test_ambiguous_recovery_is_refused(
    http: ClientSession, operations: FakeOperations, body: bytes, status: int
) -> None:
    async with http.post("/v1/recover", data=body) as response:
        assert response.status == status
        assert response.content_type == "application/problem+json"
    assert operations.calls == []


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/v1/drain", None),
        ("POST", "/v1/recover", {"cluster": "raftq-7f3c"}),
        ("PUT", "/v1/application", {"state": "promoted", "term": 6}),
    ],
)
async def test_refused_operation_returns_reason(
    http: ClientSession,
    operations: FakeOperations,
    application: FakeApplicationController,
    method: str,
    path: str,
    body: object,
) -> None:
    operations.error = OperationRefused("there is a quorum")
    application.error = ReportRejected("there is a quorum")
    async with http.request(method, path, json=body) as response:
        assert response.status == 409
        state = await response.json(content_type="application/problem+json")
        assert state["detail"] == "there is a quorum"


async def test_application_reads_state_and_sends_reports(
    http: ClientSession, application: FakeApplicationController
) -> None:
    async with http.get("/v1/application") as response:
        state = await response.json()
    assert (state["wanted"], state["state"], state["term"], state["lease_left_ms"]) == (
        "running",
        "starting",
        7,
        4000.0,
    )
    async with http.put("/v1/application", json={"state": "promoted", "term": 7}) as response:
        assert (await response.json())["state"] == "promoted"
    async with http.put("/v1/application", json={"healthy": False, "reason": "no disk"}) as response:
        assert response.status == 200
    assert application.calls == [
        ApplicationReport(state="promoted", term=7),  # type: ignore[arg-type]
        ApplicationReport(healthy=False, reason="no disk"),
    ]


async def test_program_names_its_start_in_a_header(http: ClientSession, application: FakeApplicationController) -> None:
    program = ProgramIdentity("key", "uid/worker", 5.0)
    headers = {PROGRAM_HEADER: msgspec.json.encode(program).decode()}
    async with http.get("/v1/application", headers=headers) as response:
        assert response.status == 200
    async with http.put("/v1/application", json={"state": "promoted", "term": 7}, headers=headers) as response:
        assert response.status == 200
    async with http.get("/v1/application") as response:
        assert response.status == 200
    async with http.get("/v1/application?look=1") as response:
        assert response.status == 200
    assert application.asked == [program, program, ProgramIdentity()]
    async with http.get("/v1/application", headers={PROGRAM_HEADER: "key"}) as response:
        assert response.status == 400


@pytest.mark.parametrize(("program", "status"), [(ProgramIdentity("key", "", 5.0), 404), (ProgramIdentity("key"), 200)])
async def test_only_a_wrapper_is_refused_by_an_agent_that_would_let_every_program_run(
    http: ClientSession, application: FakeApplicationController, program: ProgramIdentity, status: int
) -> None:
    application.admits_only_one = False
    async with http.get("/v1/application", headers={PROGRAM_HEADER: msgspec.json.encode(program).decode()}) as response:
        assert response.status == status


async def test_invalid_report_is_refused(http: ClientSession, application: FakeApplicationController) -> None:
    async with http.put("/v1/application", json={"state": "running"}) as response:
        assert response.status == 422
    assert application.calls == []


async def test_caught_up_member_is_ready_with_or_without_leader(http: ClientSession, raftq: FakeRaftq) -> None:
    for leader, leaderless_ms in (ME, 0.0), (OTHER, 0.0), (None, 5.0):
        raftq.set_status(leader=leader, leaderless_ms=leaderless_ms)
        async with http.get("/readyz") as response:
            assert response.status == 200


async def test_node_waiting_for_bootstrap_is_live_but_not_ready(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(
        cluster=None, waiting_for="raftq-2 has not said hello", caught_up=False, leader=None, leaderless_ms=9e9
    )
    for path in "/livez", "/startupz":
        async with http.get(path) as response:
            assert response.status == 200
    async with http.get("/readyz") as response:
        assert response.status == 503
        body = await response.json(content_type="application/problem+json")
        assert body["detail"] == "raftq-2 has not said hello"


async def test_startup_probe_waits_for_the_volume_and_says_why(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(incarnation=None, cluster=None, waiting_for="the volume is held by another process")
    async with http.get("/livez") as response:
        assert response.status == 200
    async with http.get("/startupz") as response:
        assert (await problem(response, 503))["detail"] == "the volume is held by another process"


async def test_failed_node_is_live_but_not_ready(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.failure.set_exception(OSError("the disk is gone"))
    raftq.failure.exception()
    async with http.get("/livez") as response:
        assert response.status == 200
    async with http.get("/readyz") as response:
        assert response.status == 503


async def test_status_includes_node_status(http: ClientSession) -> None:
    async with http.get("/v1/status") as response:
        body = await response.json()
    assert (body["member"], body["term"], body["role"], body["voters"]) == (
        "raftq-0",
        7,
        3,
        ["raftq-0", "raftq-1", "raftq-2"],
    )


async def health(http: ClientSession) -> tuple[int, int]:
    """Status codes of `/is-leader` and `/is-follower`, which are the same for GET and HEAD."""
    found = []
    for path in "/is-leader", "/is-follower":
        async with http.get(path) as response, http.head(path) as headers_only:
            assert headers_only.status == response.status
            found.append(response.status)
    return found[0], found[1]


async def test_health_checks_tell_leader_from_follower(http: ClientSession, raftq: FakeRaftq) -> None:
    assert await health(http) == (200, 503)
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, established=False, quorum_left_ms=0.0)
    assert await health(http) == (503, 200)


async def test_leader_without_quorum_is_no_leader_for_load_balancers(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(quorum_left_ms=0.0)
    assert await health(http) == (503, 200)


async def test_leader_counts_only_when_its_application_is_promoted(
    http: ClientSession, application: FakeApplicationController
) -> None:
    application.promoted = Term(6)
    assert await health(http) == (503, 200)


@pytest.mark.parametrize("health", [PeerHealth(), PeerHealth(False, False, (0.5, 812.0), False, True, True)], ids=str)
async def test_other_members_can_ask_whether_this_one_could_take_over(raftq: FakeRaftq, health: PeerHealth) -> None:
    api = HttpApi(raftq, "127.0.0.1", 0, parts=AgentParts(handover=SimpleNamespace(peer_health=lambda: health)))
    await api.start()
    try:
        assert await ask_peer(f"127.0.0.1:{api.port}", 30.0, peers=None) == health
    finally:
        await api.close()


def test_response_without_headers_has_only_the_health_of_the_application() -> None:
    assert PeerHealth.from_response(200, {}) == PeerHealth(True, True, ())
    assert PeerHealth.from_response(503, {}) == PeerHealth(False, True, ())


@pytest.mark.parametrize("ages", ["nan", "-1", "inf", "1,soon"])
def test_invalid_age_of_a_handover_is_rejected(ages: str) -> None:
    with pytest.raises(ValueError, match=r"Handovers|soon"):
        PeerHealth.from_response(200, {HANDOVERS_HEADER: ages})


async def test_status_has_the_health_of_the_pod(http: ClientSession) -> None:
    async with http.get("/v1/status") as response:
        health = (await response.json())["health"]
    assert health == {
        "pod_ready": True,
        "application_healthy": None,
        "leader_endpoints": [ME],
        "handover_blocked": None,
        "closed_port": None,
        "ports": None,
        "proxy_without_leader": False,
        "outage": None,
        "direct_route": {
            "service": "raftq-leader-direct",
            "endpoints": 1,
            "other_pods": [],
            "missing_ports": [],
            "service_deleted": False,
        },
    }


async def test_unready_member_is_neither_leader_nor_follower(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, established=False, quorum_left_ms=0.0, caught_up=False)
    assert await health(http) == (503, 503)


async def test_drained_follower_gets_no_new_requests(api: HttpApi, http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, established=False, quorum_left_ms=0.0)
    api.begin_shutdown()
    assert await health(http) == (503, 503)


async def test_health_check_of_haproxy_is_answered(exchange: Callable[[bytes], Awaitable[bytes]]) -> None:
    """`option httpchk GET /is-leader` sends HTTP/1.0 without a Host header."""
    assert (await exchange(b"GET /is-leader HTTP/1.0\r\n\r\n")).startswith(b"HTTP/1.0 200 OK\r\n")
