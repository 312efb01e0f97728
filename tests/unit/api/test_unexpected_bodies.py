"""A request whose body would be ignored is refused."""

import pytest

from raftq_k8s.api.auth import Access
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import problem

CONDITION = b'{"if": [{"key": "a", "revision": 9}]}'


async def in_chunks(*chunks):
    for chunk in chunks:
        yield chunk


async def test_every_route_that_takes_no_body_refuses_one_except_for_probes(api, http, raftq, operations):
    routes = [each for each in api.routes if not each.takes_body and each.access is not Access.PROBE]
    assert {each.method for each in routes} == {"GET", "POST", "DELETE"}
    for route in routes:
        path = route.path.format(key="a", session="1", name="raftq-2")
        async with http.request(route.method, path, data=CONDITION) as response:
            assert (await problem(response, 400))["type"].endswith(":unexpected-body"), route
    assert raftq.submitted == raftq.members.changes == operations.calls == []
    async with http.get("/livez", data=CONDITION) as response:
        assert response.status == 200


@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize(
    "body", [CONDITION, b"0", b"[]", b"{}{}", b"{}" + b" " * 100 + CONDITION, b"x" * 100_000], ids=len
)
async def test_delete_with_a_body_keeps_the_key_and_names_the_header(http, raftq, body, is_chunked):
    raftq.apply(PutKey("a", b"1"))
    async with http.delete("/v1/data/a", data=in_chunks(body[:2], body[2:]) if is_chunked else body) as response:
        assert "If-Match" in (await problem(response, 400))["detail"]
    async with http.get("/v1/data/a") as response:
        assert response.status == 200


async def test_refusal_names_the_query_parameters_of_the_route(http):
    async with http.delete("/v1/members/raftq-2", json={"incarnation": "5eed"}) as response:
        assert "incarnation" in (await problem(response, 400))["detail"]


@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize("body", [b"", b"\r\n", b"{}", b"{ }\n", b"null"])
async def test_blank_body_is_accepted(http, body, is_chunked):
    async with http.post("/v1/sessions", data=in_chunks(body) if is_chunked else body) as response:
        assert response.ok


@pytest.mark.parametrize("header", [b"Content-Length: 0", b"Connection: Upgrade\r\nUpgrade: h2c", b"Content-Type: a/b"])
async def test_headers_alone_are_no_body(exchange, header):
    received = await exchange(
        b"DELETE /v1/pause HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n%b\r\n\r\n" % header
    )
    assert received.startswith(b"HTTP/1.1 200")
