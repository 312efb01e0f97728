import json

import pytest

from tests.support.api.fake_raftq import problem

JSON_PATCH = [{"op": "replace", "path": "/a", "value": 2}]


async def kind_of(response, status):
    return (await problem(response, status))["type"].removeprefix("urn:raftq:problem:")


async def send_both_ways(http, patch):
    yield await http.patch("/v1/data", data=f"\ufeff {json.dumps(patch)}\r\n")
    yield await http.post("/v1/transactions", data=json.dumps({"do": [{"delete": "x"}, {"patch": patch}]}, indent=1))


@pytest.mark.parametrize("header", ["If-Match", "if-none-match"])
async def test_transaction_with_a_condition_header_is_refused(http, raftq, header):
    assert (
        await kind_of(await http.post("/v1/transactions", json={"do": []}, headers={header: "*"}), 400)
        == "bad-condition"
    )
    assert raftq.submitted == []


@pytest.mark.parametrize("patch", [None, [], ["c"], "", 7, False, JSON_PATCH, json.dumps(JSON_PATCH), '{"a": 2}'])
async def test_patch_that_is_no_object_is_refused(http, raftq, patch):
    async for response in send_both_ways(http, patch):
        assert await kind_of(response, 415) == "not-a-merge-patch"
    assert raftq.submitted == []


async def test_empty_patch_changes_nothing(http):
    await http.put("/v1/data", json={"a": 1})
    async for response in send_both_ways(http, {}):
        assert response.status == 200
    assert await kind_of(await http.patch("/v1/data", data=b""), 400) == "not-json"
    assert await (await http.get("/v1/data")).json() == {"a": 1}


@pytest.mark.parametrize("document", [b"null", b"[]"])
async def test_any_value_can_replace_the_document(http, document):
    assert (await http.put("/v1/data", data=document)).status == 200
    assert await (await http.get("/v1/data")).read() == document


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        '{"if":[{"key":"a","revision":9}],"if":[],"do":[]}',
        r'{"if": [{"key": "a", "revision": 9}], "\u0069f": [], "do": []}',
        '{"do":[{"delete":"a"}],"do":[]}',
        '{"term":1,"term":7,"do":[]}',
        '{"if":[{"key":"a","key":"b","revision":0}],"do":[]}',
        r'{"if":[{"key":"\u0022\u0022","revision":9,"revision":0}],"do":[]}',
        '{"do":[{"put":"a","value":1,"put":"b","value":2}]}',
        '{"do":[{"delete":"a","delete":"a"}]}',
        '{"do":[{"patch":null,"patch":{}}]}',
    ],
)
async def test_transaction_that_repeats_a_field_is_refused(http, raftq, text, encoding):
    assert await kind_of(await http.post("/v1/transactions", data=text.encode(encoding)), 422) == "bad-transaction"
    assert raftq.submitted == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("key", [r'"\"if\":"', r'"\u0022if\u0022\u003a"'])
async def test_repeated_names_in_a_value_and_escaped_spellings_are_accepted(http, key, encoding):
    value = '{"if": 1, "if": {"do": 2, "do": "\\""}}'
    text = rf'{{ "\u0069f": [{{"key": {key}, "revision": 0}}], "do": [{{"put": {key}, "value": {value}}}]}}'
    assert (await http.post("/v1/transactions", data=text.encode(encoding))).status == 200
    assert await (await http.get("/v1/data/%22if%22:")).text() == value
