"""Routing, HTTP errors, start and end of the server."""

import asyncio
import re
from collections.abc import Awaitable, Callable

import pytest
from aiohttp import ClientSession
from yarl import URL

from raftq_k8s.api.server import HttpApi
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import FakeRaftq, problem

LIMIT = 1 << 16


READS = ["/livez", "/startupz", "/readyz", "/metrics", "/leader", "/v1/leader", "/v1/status", "/v1/data", "/v1/data/a"]


async def test_unexpected_error_is_logged_once(
    http: ClientSession, raftq: FakeRaftq, caplog: pytest.LogCaptureFixture
) -> None:
    raftq.error = RuntimeError("a secret")
    async with http.put("/v1/data/a", data=b"1") as response:
        await problem(response, 500)
    assert [record.levelname for record in caplog.records] == ["ERROR"]


async def test_failed_request_is_logged_with_the_path_as_it_was_sent(
    http: ClientSession, raftq: FakeRaftq, caplog: pytest.LogCaptureFixture
) -> None:
    """A key can neither look like further lines nor escape `raftq report`, which removes it up to the next space."""
    raftq.error = RuntimeError("a bug")
    await http.put(URL("/v1/data/a%20b%0Ac", encoded=True), data=b"1")
    assert {"PUT", "/v1/data/a%20b%0Ac"} <= set(caplog.messages[0].split(" "))


@pytest.mark.parametrize("path", READS)
async def test_head_is_get_without_body(http: ClientSession, raftq: FakeRaftq, path: str) -> None:
    await http.put("/v1/data/a", data=b"[1,2]")
    async with http.get(path) as got, http.head(path) as headed:
        assert headed.status == got.status == 200
        assert await headed.read() == b""
        assert headed.content_type == got.content_type
        assert got.headers["Content-Length"] == str(len(await got.read()))
        if path != "/metrics":  # its process figures move on
            assert headed.headers["Content-Length"] == got.headers["Content-Length"]


@pytest.mark.parametrize("path", ["/nothing", "/v1", "/v1/data2", "/v1/leader/", "/LIVEZ"])
async def test_unknown_path_is_404(http: ClientSession, path: str) -> None:
    async with http.get(path) as response:
        assert response.status == 404
        assert response.content_type == "application/problem+json"


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        ("POST", "/livez", "GET, HEAD"),
        ("DELETE", "/v1/data", "GET, HEAD, PUT, PATCH"),
        ("PATCH", "/v1/data/a", "GET, HEAD, PUT, DELETE"),
        ("OPTIONS", "/v1/data/a", "GET, HEAD, PUT, DELETE"),
        ("PUT", "/leader", "GET, HEAD"),
    ],
)
async def test_wrong_method_is_405_with_allowed_methods(
    http: ClientSession, method: str, path: str, allowed: str
) -> None:
    async with http.request(method, path, data=b"1") as response:
        assert response.status == 405
        assert response.headers["Allow"] == allowed
        assert response.content_type == "application/problem+json"


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" * 20 + b"\r\n\r\n", 400),
        (b"GET /livez HTTP/1.1\r\nHost: x\r\nBroken header\r\n\r\n", 400),
        (b"GET /livez HTTP/1.1\r\nHost: x\r\nLong: " + b"x" * 20_000 + b"\r\n\r\n", 431),
        (b"GET /" + b"x" * 20_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 431),
        (b"PUT /v1/data/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n1", 400),
        (
            b"PUT /v1/data/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n1",
            400,
        ),
        (b"GET /livez HTTP/1.1\r\nHost: x\r\n" + b"".join(b"H%d: x\r\n" % n for n in range(500)) + b"\r\n", 400),
    ],
)
async def test_malformed_request_is_a_problem_and_closes_the_connection(
    exchange: Callable[[bytes], Awaitable[bytes]], http: ClientSession, request_bytes: bytes, status: int
) -> None:
    answer = await exchange(request_bytes)
    assert re.match(rb"HTTP/1\.[01] %d " % status, answer)
    assert b"application/problem+json" in answer
    async with http.get("/livez") as response:
        assert response.status == 200


@pytest.mark.parametrize("target", [b"//livez", b"/livez/..", b"*", b"http://elsewhere/nothing", b"/%2e%2e/livez"])
async def test_unusual_request_target_is_refused(exchange: Callable[[bytes], Awaitable[bytes]], target: bytes) -> None:
    answer = await exchange(b"GET " + target + b" HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    assert re.match(rb"HTTP/1\.[01] 40[04] ", answer)


async def test_http_1_0_request_closes_the_connection(exchange: Callable[[bytes], Awaitable[bytes]]) -> None:
    assert (await exchange(b"GET /livez HTTP/1.0\r\n\r\n")).endswith(b"\r\n\r\nlive\n")


_LAST = b"\r\nGET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n"


@pytest.mark.parametrize(
    ("request_head", "body"),
    [
        (b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\n" + _LAST, b"1"),
        (b"HEAD /v1/data/a HTTP/1.1\r\nHost: localhost\r\n" + _LAST, b""),
        (b"GET /v1/data/a HTTP/1.0\r\n", b"1"),
        (b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n", b"1"),
    ],
    ids=["keep-alive", "HEAD", "HTTP/1.0", "close"],
)
async def test_value_has_the_same_headers_for_all_clients(
    request_head: bytes, body: bytes, exchange: Callable[[bytes], Awaitable[bytes]]
) -> None:
    put = b"PUT /v1/data/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nConnection: close\r\n\r\n1"
    assert (await exchange(put)).startswith(b"HTTP/1.1 201 Created\r\n")
    head, _, rest = (await exchange(request_head + b"\r\n")).partition(b"\r\n\r\n")
    names = {line.partition(b":")[0].lower() for line in head.split(b"\r\n")[1:]} - {b"connection"}
    validity = {b"etag", b"cache-control", b"x-raftq-applied-index", b"date"}
    assert names == {b"content-type", b"content-length", b"server"} | validity
    assert b"Content-Length: 1" in head
    assert rest.partition(b"HTTP/1.1 200")[0] == body


@pytest.mark.parametrize(
    ("request_head", "connection", "served"),
    [
        (b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\n" + _LAST, [], 2),
        (b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n", [b"close"], 1),
        (b"GET /v1/data/a HTTP/1.0\r\n", [], 1),
        (b"GET /v1/data/a HTTP/1.0\r\nConnection: keep-alive\r\n" + _LAST, [b"keep-alive"], 2),
    ],
)
async def test_connection_stays_open_after_a_value_if_the_client_wants_that(
    request_head: bytes,
    connection: list[bytes],
    served: int,
    raftq: FakeRaftq,
    exchange: Callable[[bytes], Awaitable[bytes]],
) -> None:
    raftq.apply(PutKey("a", b"1"))
    answer = await exchange(request_head + b"\r\n")
    assert re.findall(rb"Connection: ([a-z-]+)", answer.partition(b"\r\n\r\n")[0]) == connection
    assert answer.count(b" 200 OK\r\n") == served


async def test_pipelined_requests_are_answered_in_order(exchange: Callable[[bytes], Awaitable[bytes]]) -> None:
    one = b"PUT /v1/data/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1"
    last = b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    answer = await exchange(one * 100 + last)
    assert answer.count(b"HTTP/1.1 ") == 101
    assert [b'{"revision":%d}' % n in answer for n in (1, 50, 100)] == [True, True, True]


async def test_pipelined_gets_are_answered_in_order(
    raftq: FakeRaftq, exchange: Callable[[bytes], Awaitable[bytes]]
) -> None:
    keys = [b"%d" % number for number in range(100)]
    for key in keys:
        raftq.apply(PutKey(key.decode(), key))
    gets = b"".join(b"GET /v1/data/%s HTTP/1.1\r\nHost: localhost\r\n\r\n" % key for key in keys)
    answer = await exchange(gets + _LAST.lstrip() + b"\r\n")
    assert re.findall(rb"\r\n\r\n(\d+)HTTP", answer) == keys


async def test_start_fails_if_the_port_is_taken(api: HttpApi, raftq: FakeRaftq) -> None:
    second = HttpApi(raftq, "127.0.0.1", api.port)
    with pytest.raises(OSError, match="in use"):
        await second.start()
    await second.close()


async def test_close_stops_listening(raftq: FakeRaftq) -> None:
    api = HttpApi(raftq, "127.0.0.1", 0)
    await api.start()
    port = api.port
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    await api.close()
    assert await reader.read() == b""
    writer.close()
    with pytest.raises(OSError, match=r"refused|Connect call failed"):
        await asyncio.open_connection("127.0.0.1", port)


async def test_inherited_routes_are_served(raftq: FakeRaftq) -> None:
    class ExtendedApi(HttpApi):
        pass

    plain, extended = (
        {(each.method, each.path) for each in kind(raftq, "127.0.0.1", 0).routes} for kind in (HttpApi, ExtendedApi)
    )
    assert ("GET", "/v1/openapi.json") in extended
    assert extended == plain
