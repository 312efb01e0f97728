"""`If-Match` and `If-None-Match`, from a real client."""

from collections.abc import Callable

import pytest
from aiohttp import ClientSession

from raftq_k8s.state.commands import DeleteKey, PatchDocument, PutKey, ReplaceDocument, RevisionCondition, Transaction
from tests.support.api.fake_raftq import FakeRaftq, problem


@pytest.fixture(autouse=True)
async def two_keys(http: ClientSession, raftq: FakeRaftq) -> None:
    """`a` at revision 1 and `b` at revision 2."""
    await http.put("/v1/data/a", data=b"1")
    await http.put("/v1/data/b", data=b"2")
    raftq.submitted.clear()


async def test_write_succeeds_if_revision_matches(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": '"1"'}) as response:
        assert (response.status, await response.json()) == (200, {"revision": 3})
        assert response.headers["ETag"] == '"3"'
    async with http.delete("/v1/data/a", headers={"If-Match": '"3"'}) as response:
        assert (response.status, await response.json()) == (200, {"revision": 4})
    assert raftq.submitted == [
        Transaction((RevisionCondition("a", (1,)),), (PutKey("a", b"3"),)),
        Transaction((RevisionCondition("a", (3,)),), (DeleteKey("a"),)),
    ]


@pytest.mark.parametrize("tags", ['"2"', '"12", "9"', '"11"'])
async def test_write_fails_if_revision_differs(http: ClientSession, raftq: FakeRaftq, tags: str) -> None:
    for method, body in ("PUT", b"3"), ("DELETE", None):
        async with http.request(method, "/v1/data/a", data=body, headers={"If-Match": tags}) as response:
            refused = await problem(response, 412)
            assert refused["found"] == 1
            assert "1" in str(refused["detail"])
    assert raftq.state.document.whole()[0] == b'{"a":1,"b":2}'


async def test_any_listed_revision_matches(http: ClientSession) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": 'W/"7" , "x","9",\t"1" ,'}) as response:
        assert response.status == 200


async def test_repeated_headers_are_one_list(http: ClientSession) -> None:
    async with http.put("/v1/data/a", data=b"3", headers=[("If-Match", '"9"'), ("If-Match", '"1"')]) as response:
        assert response.status == 200


async def test_star_matches_existing_key(http: ClientSession) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": "*"}) as response:
        assert response.status == 200
    for method, body in ("PUT", b"3"), ("DELETE", None):
        async with http.request(method, "/v1/data/c", data=body, headers={"If-Match": "*"}) as response:
            assert (await problem(response, 412))["found"] == 0


async def test_key_is_created_only_if_absent(http: ClientSession) -> None:
    async with http.put("/v1/data/c", data=b"3", headers={"If-None-Match": "*"}) as response:
        assert response.status == 201
    async with http.put("/v1/data/c", data=b"4", headers={"If-None-Match": "*"}) as response:
        assert (await problem(response, 412))["found"] == 3


async def test_document_is_changed_if_revision_matches(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.patch("/v1/data", data=b'{"a":null}', headers={"If-Match": '"2"'}) as response:
        assert (response.status, await response.json()) == (200, {"revision": 3})
    async with http.put("/v1/data", data=b"{}", headers={"If-Match": '"2"'}) as response:
        assert (await problem(response, 412))["found"] == 3
    async with http.put("/v1/data", data=b"{}", headers={"If-Match": "*"}) as response:
        assert response.status == 200
    assert raftq.submitted == [
        Transaction((RevisionCondition(None, (2,)),), (PatchDocument(b'{"a":null}'),)),
        Transaction((RevisionCondition(None, (2,)),), (ReplaceDocument(b"{}"),)),
        Transaction((RevisionCondition(None, None),), (ReplaceDocument(b"{}"),)),
    ]


async def test_revision_0_is_the_initial_document(raftq: FakeRaftq, http: ClientSession) -> None:
    async with http.put("/v1/data", data=b"[]", headers={"If-Match": '"0"'}) as response:
        assert (await problem(response, 412))["found"] == 2


@pytest.mark.parametrize("tags", ['W/"1"', '"01"', '"x"', f'"{1 << 63}"', f'"{10**20}"', '"0"', '""', '"-1"'])
async def test_unknown_entity_tags_never_match(http: ClientSession, raftq: FakeRaftq, tags: str) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": tags}) as response:
        await problem(response, 412)
    assert raftq.submitted == []


async def test_document_cannot_be_created(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.put("/v1/data", data=b"3", headers={"If-None-Match": "*"}) as response:
        await problem(response, 412)
    assert raftq.submitted == []


@pytest.mark.parametrize(
    ("header", "value"),
    [("If-Match", "1"), ("If-Match", '"1'), ("If-Match", '"1""2"'), ("If-None-Match", '"1"'), ("If-Match", '*, "1"')],
)
async def test_invalid_conditions_are_refused(http: ClientSession, raftq: FakeRaftq, header: str, value: str) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={header: value}) as response:
        await problem(response, 400)
    assert raftq.submitted == []


async def test_number_of_revisions_is_limited(http: ClientSession) -> None:
    tags = ",".join(f'"{number}"' for number in range(1, 66))
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": tags}) as response:
        await problem(response, 400)
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": tags.rpartition(",")[0]}) as response:
        assert response.status == 200


@pytest.mark.parametrize("tags", ['"1"', 'W/"1"', '"7", "1"', "*"])
async def test_unchanged_key_is_304(http: ClientSession, tags: str) -> None:
    async with http.get("/v1/data/a", headers={"If-None-Match": tags}) as response:
        assert (response.status, await response.read()) == (304, b"")
        assert response.headers["ETag"] == '"1"'
        assert "Content-Length" not in response.headers
    async with http.get("/v1/data/a", headers={"If-None-Match": '"2"'}) as response:
        assert (response.status, await response.read()) == (200, b"1")


async def test_unchanged_document_is_304(http: ClientSession) -> None:
    async with http.get("/v1/data", headers={"If-None-Match": '"2"'}) as response:
        assert (response.status, response.headers["ETag"]) == (304, '"2"')
    async with http.get("/v1/data?prefix=a", headers={"If-None-Match": '"1"'}) as response:
        assert response.status == 200


async def test_read_with_if_match_fails_if_revision_differs(http: ClientSession) -> None:
    async with http.get("/v1/data/a", headers={"If-Match": '"1"'}) as response:
        assert response.status == 200
    for tags in '"2"', 'W/"1"':
        async with http.get("/v1/data/a", headers={"If-Match": tags}) as response:
            assert (await problem(response, 412))["found"] == 1


async def test_missing_key_is_404_with_any_precondition(http: ClientSession) -> None:
    for header in "If-Match", "If-None-Match":
        async with http.get("/v1/data/c", headers={header: "*"}) as response:
            await problem(response, 404)


async def test_tag_that_a_proxy_weakened_is_explained(http: ClientSession, snapshot: Callable[..., None]) -> None:
    async with http.put("/v1/data/a", data=b"3", headers={"If-Match": 'W/"1"'}) as response:
        detail = str((await problem(response, 412))["detail"])
    assert 'If-Match: "1"' in detail
    snapshot(detail)
