import json

import pytest

from tests.support.api.fake_raftq import problem

JSON_PATCH = [{"op": "replace", "path": "/a", "value": 2}]
WRITES = [("PUT", "data"), ("PATCH", "data"), ("PUT", "data/a"), ("DELETE", "data/a"), ("POST", "transactions")]


async def kind_of(response, status):
    return (await problem(response, status))["type"].removeprefix("urn:raftq:problem:")


async def send_both_ways(http, patch):
    yield await http.patch("/v1/data", data=f"\ufeff {json.dumps(patch)}\r\n")
    yield await http.post("/v1/transactions", json={"do": [{"patch": patch}]})


@pytest.mark.parametrize("query", ["term=1", "Term=1", "prefix=seat/", "prefix="])
@pytest.mark.parametrize(("method", "path"), WRITES)
async def test_write_with_an_ignored_guard_or_scope_is_refused(http, raftq, method, path, query):
    assert await kind_of(await http.request(method, f"/v1/{path}?{query}", json={"do": []}), 400) == "bad-parameter"
    assert raftq.submitted == []


async def test_other_unknown_parameters_are_allowed(http):
    assert (await http.put("/v1/data/a?trace=1", json=1)).status == 201


@pytest.mark.parametrize("header", ["If-Match", "if-none-match"])
async def test_transaction_with_a_condition_header_is_refused(http, raftq, header):
    assert (
        await kind_of(await http.post("/v1/transactions", json={"do": []}, headers={header: "*"}), 400)
        == "bad-condition"
    )
    assert raftq.submitted == []


@pytest.mark.parametrize("patch", [JSON_PATCH, json.dumps(JSON_PATCH), '{"a": 2}', "\ufeff {}\r\n"])
async def test_json_patch_and_patch_that_is_encoded_twice_are_refused(http, raftq, patch):
    async for response in send_both_ways(http, patch):
        assert await kind_of(response, 415) == "not-a-merge-patch"
    assert raftq.submitted == []


@pytest.mark.parametrize("patch", [None, [], ["c"], [{"op": 1}], "bar", "{bar}", "1", 7])
async def test_other_patch_that_is_no_object_replaces_the_document(http, patch):
    async for response in send_both_ways(http, patch):
        assert response.status == 200
        assert await (await http.get("/v1/data")).json() == patch
