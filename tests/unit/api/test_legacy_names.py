"""What programs read that were written for the release 8fbebe1. Its own agents are compared in tests/compatibility."""

from pathlib import Path
from typing import Any

from aiohttp import ClientSession

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from tests.support.api.fake_raftq import FakeRaftq, FakeTransport, fake_operator


async def read(http: ClientSession, path: str) -> dict[str, Any]:
    async with http.get(path) as response:
        found: dict[str, Any] = await response.json(content_type=None)
        return found


async def test_fields_have_both_names(http: ClientSession) -> None:
    application, status = await read(http, "/v1/application"), await read(http, "/v1/status")
    assert application["ask_left_ms"] == application["renew_deadline_ms"] == 2000.0
    assert status["proposals"] == {"applied": 5, "rejected": 1, "refused": 1}


async def test_error_has_its_earlier_type_beside_todays(http: ClientSession) -> None:
    async with http.put("/v1/data/a", data="1", headers={"If-Match": '"99"'}) as response:
        body = await response.json(content_type=None)
    assert body["type"] == "urn:raftq:problem:precondition-failed"
    assert body["earlier_type"] == "urn:raftq:problem:not-as-expected"
    assert "earlier_type" not in await read(http, "/v1/nothing")


async def test_metrics_have_both_names_and_count_nothing_twice(raftq: FakeRaftq, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("open-sesame")
    transport, pods = FakeTransport(), fake_operator()
    transport.invalid_frames = {"tls-dialed": 6, "secret": 2}
    pods.label.writes = {"written": 2, "rejected": 3}
    parts = AgentParts(transport=transport, operator=pods)
    auth = Authorizer("127.0.0.1", tmp_path / "token")
    api = HttpApi(raftq, "127.0.0.1", 0, parts=parts, auth=auth)
    await api.start()
    async with ClientSession(f"http://127.0.0.1:{api.port}") as http:
        await http.delete("/v1/pause", headers={"Authorization": "Bearer wrong"})
        async with http.get("/metrics") as response:
            page = await response.text()
    await api.close()
    for series in (
        'raftq_invalid_frames_total{kind="tls-dialed"} 6.0',
        'raftq_bad_frames_total{kind="tls-dialled"} 6.0',
        'raftq_bad_frames_total{kind="secret"} 2.0',
        'raftq_label_writes_total{outcome="rejected"} 3.0',
        'raftq_proposals_total{outcome="rejected"} 1.0',
        'raftq_http_problems_total{kind="invalid-token"} 1.0',
    ):
        assert series in page.splitlines()
    assert "refused" not in page
    assert "token-wrong" not in page


async def test_document_marks_earlier_names_as_deprecated(http: ClientSession) -> None:
    document = await read(http, "/v1/openapi.json")
    schemas = document["components"]["schemas"]
    deprecated = {
        name: (field["deprecated"], field["description"])
        for schema in schemas.values()
        for name, field in schema.get("properties", {}).items()
        if "deprecated" in field
    }
    for earlier, current in ("heard_ms", "last_seen_ms"), ("ask_left_ms", "renew_deadline_ms"):
        is_deprecated, description = deprecated[earlier]
        assert is_deprecated is True
        assert current in description
    assert deprecated.keys() == {"heard_ms", "ask_left_ms", "earlier_type"}
