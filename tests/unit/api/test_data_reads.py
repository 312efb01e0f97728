"""Read consistency and prefixes."""

import pytest
from aiohttp import ClientSession, HttpVersion10

from raftq_k8s.node.errors import NoLeader, Overloaded
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import FakeRaftq, problem

PATHS = ["/v1/data", "/v1/data/a"]


@pytest.fixture(autouse=True)
async def one_key(raftq: FakeRaftq) -> None:
    await raftq.submit(PutKey("a", b"1"), 1.0)


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    ("query", "reads"),
    [("", ["linearizable"]), ("?consistency=linearizable", ["linearizable"]), ("?consistency=lease", ["lease"])],
)
async def test_reads_are_linearizable_by_default(
    http: ClientSession, raftq: FakeRaftq, path: str, query: str, reads: list[str]
) -> None:
    raftq.set_status(caught_up=False)
    async with http.get(path + query) as response:
        assert response.status == 200
    assert raftq.reads == reads


@pytest.mark.parametrize("path", PATHS)
async def test_local_read_needs_no_leader(http: ClientSession, raftq: FakeRaftq, path: str) -> None:
    raftq.error = NoLeader("none")
    async with http.get(f"{path}?consistency=local") as response:
        assert response.status == 200
    assert raftq.reads == []


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("consistency", ["linearizable", "lease"])
async def test_read_without_leader_is_503(http: ClientSession, raftq: FakeRaftq, path: str, consistency: str) -> None:
    for error, status in (NoLeader("none"), 503), (Overloaded("much"), 429):
        raftq.error = error
        async with http.get(f"{path}?consistency={consistency}") as response:
            refused = await problem(response, status)
            assert response.headers["Retry-After"] == "1"
            assert ("consistency=local" in str(refused["detail"])) == (status == 503)


async def test_read_includes_writes_applied_while_it_waited(http: ClientSession, raftq: FakeRaftq) -> None:
    async def read(timeout_s: float) -> None:
        await raftq.submit(PutKey("a", b"2"), timeout_s)

    raftq.read = read  # type: ignore[method-assign]
    async with http.get("/v1/data/a") as response:
        assert await response.read() == b"2"


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("body", ["", "exact", "LOCAL"])
async def test_unknown_consistency_is_refused(http: ClientSession, path: str, body: str) -> None:
    async with http.get(f"{path}?consistency={body}") as response:
        await problem(response, 400)


async def test_keys_with_prefix_have_revisions(http: ClientSession) -> None:
    for key in "locks/a", "locks/é%22", "lock":
        await http.put(f"/v1/data/{key}", data=b'{"n": 1.10}')
    async with http.get("/v1/data?prefix=locks/") as response:
        assert (
            await response.read()
            == (
                '{"revision":4,"keys":{"locks/a":{"revision":2,"value":{"n": 1.10}},'
                '"locks/é\\"":{"revision":3,"value":{"n": 1.10}}}}'
            ).encode()
        )
        assert response.headers["ETag"] == '"4"'
    async with http.get("/v1/data?prefix=locks/%C3%A9&consistency=local") as response:
        assert list((await response.json())["keys"]) == ['locks/é"']
    async with http.get("/v1/data?prefix=") as response:
        assert list((await response.json())["keys"]) == ["a", "locks/a", 'locks/é"', "lock"]
    async with http.get("/v1/data?prefix=none") as response:
        assert await response.json() == {"revision": 4, "keys": {}}


async def test_prefix_needs_a_document_with_keys(http: ClientSession) -> None:
    await http.put("/v1/data", data=b"[1]")
    async with http.get("/v1/data?prefix=a") as response:
        await problem(response, 409)


async def test_listing_without_a_length_ends_for_a_client_of_http_1_0(http: ClientSession) -> None:
    url = (await http.put("/v1/data", json={"a": 1, "large": "x" * 100_000})).url
    async with ClientSession(version=HttpVersion10) as old, old.get(url, params={"prefix": "a"}) as response:
        assert list((await response.json())["keys"]) == ["a"]
