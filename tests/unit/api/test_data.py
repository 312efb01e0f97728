"""The document over HTTP, from a real client."""

import asyncio
import json

import pytest
from aiohttp import ClientSession
from yarl import URL

from raftq_k8s.api.data import _MAX_SEARCHES, MAX_LARGE_READS, keys_with_revisions, whole_document
from raftq_k8s.api.http import CHUNK_BYTES
from raftq_k8s.api.server import HttpApi
from raftq_k8s.node.errors import NoLeader, NotLeader, OutcomeUnknown, Overloaded, TooLarge, VolumeFull
from raftq_k8s.state.commands import DeleteKey, PutKey, ReplaceDocument
from raftq_k8s.state.cow_map import CowMap
from raftq_k8s.state.listings import Listing
from tests.support.api.fake_raftq import OTHER, FakeRaftq, problem
from tests.support.waiting import until

LIMIT = 1 << 16


async def test_value_is_returned_as_it_was_written(http: ClientSession) -> None:
    async with http.put("/v1/data/colour", data=b' {"name" : "red", "share": 1.10}\n') as response:
        assert response.status == 201
        assert await response.json() == {"revision": 1}
        assert response.headers["ETag"] == '"1"'
        assert response.headers["X-Raftq-Leader"] == "raftq-0"
    async with http.put("/v1/data/other", data=b"2") as response:
        assert response.status == 201
    async with http.get("/v1/data/colour") as response:
        assert response.status == 200
        assert response.content_type == "application/json"
        assert await response.read() == b'{"name" : "red", "share": 1.10}'
        assert response.headers["ETag"] == '"1"'
        assert response.headers["X-Raftq-Applied-Index"] == "2"
        assert "Date" in response.headers


async def test_existing_key_is_replaced_with_200(http: ClientSession) -> None:
    for status in 201, 200, 200:
        async with http.put("/v1/data/a", data=b"1") as response:
            assert response.status == status


async def test_document_is_read_and_replaced(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.get("/v1/data") as response:
        assert (response.status, await response.read(), response.headers["ETag"]) == (200, b"{}", '"0"')
    async with http.put("/v1/data", data=b'{"a":1,"b":[2]}') as response:
        assert (response.status, await response.json()) == (200, {"revision": 1})
    async with http.put("/v1/data/a", data=b"3") as response:
        assert response.status == 200
    async with http.get("/v1/data?consistency=local") as response:
        assert await response.read() == b'{"a":3,"b":[2]}'
        assert response.headers["ETag"] == '"2"'
    assert raftq.submitted == [ReplaceDocument(b'{"a":1,"b":[2]}'), PutKey("a", b"3")]


async def test_deleting_a_key_twice_is_404(http: ClientSession) -> None:
    await http.put("/v1/data/a", data=b"1")
    async with http.delete("/v1/data/a") as response:
        assert (response.status, await response.json()) == (200, {"revision": 2})
        assert response.headers["ETag"] == '"2"'
    async with http.delete("/v1/data/a") as response:
        assert (await problem(response, 404))["revision"] == 3
    async with http.get("/v1/data/a") as response:
        await problem(response, 404)
        assert response.headers["X-Raftq-Applied-Index"] == "3"


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("plain", "plain"),
        ("a/b", "a/b"),
        ("a%2Fb", "a/b"),
        ("a%20b+c", "a b+c"),
        ("%C3%A9%F0%9F%98%80", "é😀"),
        ("..", ".."),
        ("a/../b", "a/../b"),
        ("%00%0D%0A", "\x00\r\n"),
        ("100%25", "100%"),
        ("100%zz", "100%zz"),
        ("a/", "a/"),
        ("%61?redirect=0", "a"),
        ("x" * 512, "x" * 512),
    ],
)
async def test_key_is_the_percent_decoded_rest_of_the_path(
    http: ClientSession, raftq: FakeRaftq, path: str, key: str
) -> None:
    url = URL(f"{http._base_url}/v1/data/{path}".replace("//v1", "/v1"), encoded=True)
    async with http.put(url, data=b"1") as response:
        assert response.status == 201
    async with http.get(url) as response:
        assert await response.read() == b"1"
    assert raftq.submitted == [PutKey(key, b"1")]
    assert json.loads(raftq.state.document.whole()[0]) == {key: 1}


@pytest.mark.parametrize(("path", "status"), [("", 400), ("%FF", 400), ("%ED%A0%80", 400)])
async def test_invalid_keys_are_refused(http: ClientSession, raftq: FakeRaftq, path: str, status: int) -> None:
    url = URL(f"{http._base_url}/v1/data/{path}".replace("//v1", "/v1"), encoded=True)
    for method in "GET", "PUT", "DELETE":
        async with http.request(method, url, data=b"1" if method == "PUT" else None) as response:
            await problem(response, status)
    assert raftq.submitted == []


@pytest.mark.parametrize(
    "body", [b"", b"red", b"NaN", b'{"a":1,}', b"1 2", b'"\xff"', b"[" * 60000, b"1e999", b"\x1f\x8b\x08\x00"]
)
@pytest.mark.parametrize("path", ["/v1/data", "/v1/data/a"])
async def test_invalid_json_is_refused(http: ClientSession, raftq: FakeRaftq, path: str, body: bytes) -> None:
    async with http.put(path, data=body) as response:
        assert "not-json" in str((await problem(response, 400))["type"])
    assert raftq.submitted == []


@pytest.mark.parametrize(
    ("error", "status", "retry_after"),
    [
        (NoLeader(), 503, "1"),
        (NotLeader(OTHER), 503, "1"),
        (Overloaded(), 429, "1"),
        (TooLarge(), 413, None),
        (VolumeFull(), 507, None),
        (OutcomeUnknown(), 504, None),
        (RuntimeError("a secret"), 500, None),
    ],
)
async def test_node_errors_become_problems(
    http: ClientSession, raftq: FakeRaftq, error: Exception, status: int, retry_after: str | None
) -> None:
    raftq.error = error
    requests = [("PUT", "/v1/data", b"{}"), ("PUT", "/v1/data/a", b"1"), ("DELETE", "/v1/data/a", None)]
    for method, path, data in requests:
        async with http.request(method, path, data=data) as response:
            body = await problem(response, status)
            assert response.headers.get("Retry-After") == retry_after
            assert (body.get("outcome") == "unknown") == (status in (500, 504))
            assert "secret" not in str(body)
    assert raftq.submitted == [ReplaceDocument(b"{}"), PutKey("a", b"1"), DeleteKey("a")]


async def test_document_that_is_not_an_object_has_no_keys(http: ClientSession) -> None:
    await http.put("/v1/data", data=b"[1]")
    async with http.get("/v1/data") as response:
        assert await response.read() == b"[1]"
    async with http.get("/v1/data/a") as response:
        await problem(response, 409)
    async with http.put("/v1/data/a", data=b"1") as response:
        assert (await problem(response, 409))["revision"] == 2
    async with http.delete("/v1/data/a") as response:
        await problem(response, 409)


async def test_full_document_is_507(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.state.document.limit_bytes = 20
    async with http.put("/v1/data/a", data=b'"0123456789"') as response:
        assert response.status == 201
    async with http.put("/v1/data/b", data=b'"0123456789"') as response:
        assert (await problem(response, 507))["revision"] == 2


async def test_local_reads_wait_until_the_node_has_caught_up_once(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.set_status(caught_up=False)
    for path in "/v1/data", "/v1/data/a":
        async with http.get(f"{path}?consistency=local") as response:
            await problem(response, 503)
            assert response.headers["Retry-After"] == "1"
    raftq.set_status(caught_up=True)
    async with http.get("/v1/data?consistency=local") as response:
        assert response.status == 200
    raftq.set_status(caught_up=False)
    async with http.get("/v1/data?consistency=local") as response:
        assert response.status == 200


async def test_leader_header_follows_the_leader(http: ClientSession, raftq: FakeRaftq) -> None:
    for leader in "raftq-1", None, "rogue\r\nSet-Cookie: x":
        raftq.set_status(leader=leader)
        async with http.put("/v1/data/a", data=b"1") as response:
            expected = "rogueSet-Cookie: x" if leader and "rogue" in leader else leader
            assert response.headers.get("X-Raftq-Leader") == expected
            assert "Set-Cookie" not in response.headers


async def test_large_document_is_complete(http: ClientSession, raftq: FakeRaftq) -> None:
    value = '"' + "é" * 30_000 + '"'
    for number in range(40):
        raftq.state.document.limit_bytes = 1 << 30
        await raftq.submit(PutKey(f"key-{number}", value.encode()), 1.0)
    async with http.get("/v1/data") as response:
        assert await response.json() == {f"key-{number}": "é" * 30_000 for number in range(40)}
    async with http.get("/v1/data") as response:
        assert response.status == 200
        assert len(await response.read()) == raftq.state.document.size_bytes
    async with http.head("/v1/data") as response:
        assert int(response.headers["Content-Length"]) == raftq.state.document.size_bytes


@pytest.mark.parametrize("query", ["", "?prefix=1/", "?prefix=none"])
async def test_large_document_is_consistent_during_writes(http: ClientSession, raftq: FakeRaftq, query: str) -> None:
    for number in range(3000):
        await raftq.submit(PutKey(f"{number % 3}/{number}", b'"' + b"x" * 30 + b'"'), 1.0)
    turns = 0

    async def change() -> None:
        nonlocal turns
        while True:
            raftq.apply(PutKey(f"1/{turns * 3 % 3000 + 1}", b"%d" % turns))
            turns += 1
            await asyncio.sleep(0)

    changing = asyncio.create_task(change())
    async with http.get(f"/v1/data{query}") as response:
        revision = int(response.headers["ETag"].strip('"'))
        shown = await response.json()
        assert response.content_length == (None if "1/" in query else len(await response.read()))
        assert "Connection" not in response.headers
    changing.cancel()
    assert turns >= 5
    if query:
        assert shown["revision"] == revision
        keys = shown["keys"]
        assert max((at["revision"] for at in keys.values()), default=revision) == revision
        assert len(keys) == (1000 if "1/" in query else 0)
    else:
        assert len(shown) == 3000


@pytest.mark.parametrize("limit", [0, 1, 700, 1000, 10**18])
async def test_listing_has_the_oldest_keys_up_to_its_limit(http: ClientSession, raftq: FakeRaftq, limit: int) -> None:
    keys = [f"{number % 3}/{number}" for number in reversed(range(3000))]
    raftq.apply(ReplaceDocument(json.dumps(dict.fromkeys(keys, "x" * 50)).encode()))
    async with http.get(f"/v1/data?prefix=1/&limit={limit}") as response:
        assert list((await response.json())["keys"]) == keys[1::3][:limit]


@pytest.mark.parametrize("limit", ["", "-1", "1.5", "all", "9" * 30])
async def test_invalid_limit_is_refused(http: ClientSession, limit: str) -> None:
    async with http.get(f"/v1/data?prefix=a&limit={limit}") as response:
        await problem(response, 400)


@pytest.mark.parametrize(
    ("query", "names"), [("order=name&after=a/1&limit=2", ["a/10", "a/2"]), ("order=-name&after=a/15", ["a/10", "a/1"])]
)
async def test_listing_by_name_repeats_its_order(http: ClientSession, raftq: FakeRaftq, query, names) -> None:
    raftq.apply(ReplaceDocument(b'{"a/2":1,"a/3":1,"a/10":1,"a/1":1,"a":1}'))
    async with http.get(f"/v1/data?prefix=a/&{query}") as response:
        listing = await response.json()
    assert (f"order={listing['order']}&" in query, list(listing["keys"])) == (True, names)
    async with http.get("/v1/data?prefix=a/") as response:
        assert list(await response.json()) == ["revision", "keys"]


@pytest.mark.parametrize("query", ["prefix=a&after=b", "prefix=a&order=", "prefix=&order=age", "order=name", "after=a"])
async def test_page_that_cannot_be_served_is_refused(http: ClientSession, query: str) -> None:
    async with http.get(f"/v1/data?{query}") as response:
        await problem(response, 400)


async def test_cursor_that_is_not_utf8_is_refused(http: ClientSession) -> None:
    async with http.get(URL("/v1/data?prefix=a&order=name&after=a%FF", encoded=True)) as response:
        await problem(response, 400)


@pytest.mark.parametrize(("slow", "cheap"), [("&order=name", "&order=name&limit=9"), ("&order=name&limit=9", "")])
async def test_listing_does_not_wait_for_costlier_ones(
    http: ClientSession, raftq: FakeRaftq, monkeypatch: pytest.MonkeyPatch, slow: str, cheap: str
) -> None:
    searched = []
    ended = asyncio.Event()

    def search(keys, listing, revision):
        searched.append(listing.prefix)
        while "cheap" not in searched and not ended.is_set():
            yield b""

    async def list_keys(query):
        async with http.get(f"/v1/data?prefix={query}") as response:
            assert response.status == 200

    monkeypatch.setattr("raftq_k8s.api.data.keys_with_revisions", search)
    await raftq.submit(PutKey("large", b'"' + b"x" * CHUNK_BYTES + b'"'), 1.0)
    running = asyncio.gather(*(list_keys(f"slow{slow}") for _ in range(_MAX_SEARCHES)))
    await until(lambda: searched, "the first search")
    try:
        await asyncio.wait_for(list_keys(f"cheap{cheap}"), 10)
    finally:
        ended.set()
    await running
    assert searched[:2] == ["slow", "cheap"]


def test_search_stops_at_the_limit() -> None:
    keys = CowMap()
    for number in range(20_000):
        keys.swap(f"a/{number}", b"1", 1)
    assert list(keys.freeze().batches("a/", 2)) == [[("a/0", b"1", 1), ("a/1", b"1", 1)]]


def test_chunks_are_small() -> None:
    keys = CowMap()
    for number in range(600):
        keys.swap(f"{number}", b"1" * 40_000, number)
    for chunks in keys_with_revisions(keys.freeze(), Listing("5"), 600), whole_document(keys.freeze()):
        assert max(map(len, chunks)) < CHUNK_BYTES + 50_000
    assert b"" in list(keys_with_revisions(keys.freeze(), Listing("x"), 1))


async def test_no_listing_of_a_small_document_counts_as_a_large_read(
    http: ClientSession, raftq: FakeRaftq, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftq_k8s.api.data.MAX_LARGE_READS", 0)
    raftq.apply(ReplaceDocument(json.dumps({f"a/{number}": 1 for number in range(4000)}).encode()))
    async with http.get("/v1/data?prefix=a/") as response:
        assert response.status == 200
        assert raftq.state.document.size_bytes < CHUNK_BYTES < len(await response.read())


async def test_waiting_listing_is_refused_if_its_client_has_left(
    http: ClientSession, api: HttpApi, raftq: FakeRaftq, monkeypatch: pytest.MonkeyPatch
) -> None:
    searched = []
    may_end = asyncio.Event()

    def search(keys, listing, revision):
        searched.append(listing.prefix)
        while not may_end.is_set():
            yield b""

    async def list_keys(prefix):
        async with http.get(f"/v1/data?prefix={prefix}") as response:
            assert response.status == 200

    monkeypatch.setattr("raftq_k8s.api.data.keys_with_revisions", search)
    await raftq.submit(PutKey("large", b'"' + b"x" * CHUNK_BYTES + b'"'), 1.0)
    running = asyncio.gather(*(list_keys("slow") for _ in range(_MAX_SEARCHES)))
    await until(lambda: len(searched) == _MAX_SEARCHES, "the searches")
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(b"GET /v1/data?prefix=abandoned HTTP/1.1\r\nHost: localhost\r\n\r\n")
    writer.write_eof()
    running = asyncio.gather(running, list_keys("later"))
    async with http.get("/v1/data/large") as response:  # gives the server time to receive both requests
        await response.read()
    may_end.set()
    await running
    answer = await reader.read()
    writer.close()
    assert answer.startswith(b"HTTP/1.1 503")
    assert searched[_MAX_SEARCHES:] == ["later"]


async def test_concurrent_large_reads_are_limited(http: ClientSession, api: HttpApi, raftq: FakeRaftq) -> None:
    for number in range(300):
        await raftq.submit(PutKey(f"key-{number}", b'"' + b"x" * 60_000 + b'"'), 1.0)
    silent = [await asyncio.open_connection("127.0.0.1", api.port, limit=1) for _ in range(MAX_LARGE_READS)]
    for reader, writer in silent:
        writer.write(b"GET /v1/data HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await reader.readexactly(1) == b"H"  # and reads no further
    async with http.get("/v1/data") as response:
        await problem(response, 503)
    async with http.get("/v1/data?prefix=key-1") as response:
        await problem(response, 503)
    for small in "/v1/data/key-1", "/v1/data?prefix=key-299", "/v1/data?prefix=key-1&limit=1":
        async with http.get(small) as response:
            assert response.status == 200
    for _, writer in silent:
        writer.transport.abort()
    async with asyncio.timeout(10):
        while True:
            async with http.get("/v1/data") as response:
                if response.status == 200:
                    break


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_json_saved_on_windows_is_stored_as_utf8(http: ClientSession, raftq: FakeRaftq, encoding: str) -> None:
    """Everything but the encoding stays as it was sent."""
    text = '{"ü": 12345678901234567890123, "a": 1, "a": 2}'
    async with http.put("/v1/data/a", data=f"{text}\r\n".encode(encoding)) as response:
        assert response.status == 201
    async with http.get("/v1/data/a") as response:
        assert (await response.read()).decode() == text
    transaction = '{"do": [{"delete": "a"}]}'.encode(encoding)
    async with http.post("/v1/transactions", data=transaction) as response:
        assert response.status == 200
    async with http.post("/v1/pause", data='{"reason": "x"}'.encode(encoding)) as response:
        assert response.status == 200


@pytest.mark.parametrize("path", ["/v1/data/a", "/v1/data/missing", "/v1/data", "/v1/data?prefix=a", "/leader"])
async def test_shared_cache_serves_no_old_read(http: ClientSession, path: str) -> None:
    await http.put("/v1/data/a", data=b"1")
    async with http.get(path) as response:
        assert response.headers["Cache-Control"] == "no-cache"


async def test_shared_cache_serves_no_old_read_of_a_large_value(http: ClientSession) -> None:
    large = b'"%s"' % (b"x" * 65000)
    await http.put("/v1/data/a", data=large)
    await http.put("/v1/data/b", data=large)
    async with http.get("/v1/data") as response:
        assert response.headers["Cache-Control"] == "no-cache"


@pytest.mark.parametrize("order", ["name", "-name"])
@pytest.mark.parametrize(("names", "after"), [(["a", "b"], ""), (["", "a", "b"], None)])
async def test_paging_starts_with_an_empty_cursor_and_ends_despite_an_empty_key(
    http: ClientSession, order: str, names: list[str], after: str | None
) -> None:
    async with http.put("/v1/data", json=dict.fromkeys(names, 1)) as response:
        assert response.status == 200
    found: list[str] = []
    for _ in range(5):
        query = {"prefix": "", "order": order, "limit": "1"} | ({} if after is None else {"after": after})
        async with http.get("/v1/data", params=query) as response:
            found += (await response.json())["keys"]
        after = found[-1]
    assert found == sorted(names, reverse=order == "-name")
