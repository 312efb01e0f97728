"""`/v1/upload`: a document that is larger than a request replaces the previous one."""

import json
from collections.abc import Callable

from aiohttp import ClientSession

from raftq_k8s.node.status import RaftRole
from tests.support.api.fake_raftq import OTHER, FakeRaftq, problem


async def opened(http: ClientSession) -> str:
    async with http.post("/v1/sessions") as response:
        return str((await response.json())["session"])


def key(session: str, sequence: int) -> dict[str, str]:
    return {"Idempotency-Key": f"{session}/{sequence}"}


async def test_document_is_uploaded_in_pieces(raftq: FakeRaftq, http: ClientSession) -> None:
    session = await opened(http)
    large = json.dumps({"a": "x" * (1 << 17)})  # above the limit of other bodies
    for sequence, piece in enumerate((large, '{"b":1}'), 1):
        async with http.post("/v1/upload", data=piece, headers=key(session, sequence)) as response:
            assert response.status == 200
    assert raftq.state.document.whole()[0] == b"{}"
    async with http.put("/v1/upload", data='{"keys":2}', headers=key(session, 3)) as response:
        assert (await response.json())["revision"] == raftq.state.document.revision
    assert [*dict(raftq.state.document.items())] == ["a", "b"]
    assert raftq.members.version == 2


async def test_incomplete_upload_is_rejected(
    raftq: FakeRaftq, http: ClientSession, snapshot: Callable[..., None]
) -> None:
    session = await opened(http)
    async with http.put("/v1/upload", data='{"keys":2}', headers=key(session, 1)) as response:
        snapshot((await problem(response, 409))["detail"])
    async with http.put("/v1/upload", data='{"keys":0}', headers=key(session, 2) | {"If-Match": '"5"'}) as response:
        assert (await problem(response, 412))["found"] == 0


async def test_upload_needs_a_session_and_an_object(http: ClientSession, snapshot: Callable[..., None]) -> None:
    async with http.post("/v1/upload", data="{}") as response:
        snapshot((await problem(response, 400))["detail"])
    for body, status in (("[1]", 422), ("{", 400)):
        async with http.post("/v1/upload", data=body, headers=key("1", 1)) as response:
            await problem(response, status)


async def test_upload_waits_for_the_end_of_an_upgrade(raftq: FakeRaftq, http: ClientSession) -> None:
    raftq.members.supported_version = 1
    async with http.post("/v1/upload", data="{}", headers=key("1", 1)) as response:
        assert (await problem(response, 409))["type"] == "urn:raftq:problem:version-not-supported"


async def test_first_upload_is_redirected_to_the_leader(raftq: FakeRaftq, http: ClientSession) -> None:
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER, established=False)
    async with http.post("/v1/upload", data="{}", headers=key("1", 1), allow_redirects=False) as response:
        assert response.status == 307
    raftq.members.version = 2
    session = await opened(http)
    async with http.post("/v1/upload", data="{}", headers=key(session, 1), allow_redirects=False) as response:
        assert response.status == 200
