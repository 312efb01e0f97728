"""Transactions, and writes that take effect once."""

import json

import pytest
from aiohttp import ClientSession
from multidict import CIMultiDict

from raftq_k8s.node.errors import ReplyForgotten, SequenceReused, SessionExpired, TooManySessions
from raftq_k8s.state import commands
from raftq_k8s.state.commands import (
    MAX_TRANSACTION_SIZE,
    CloseSession,
    DeleteKey,
    OpenSession,
    PatchDocument,
    PutKey,
    ReplaceDocument,
    RevisionCondition,
    SessionCommand,
    Transaction,
)
from tests.support.api.fake_raftq import FakeRaftq, problem


async def test_repeated_write_gets_the_first_response(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.post("/v1/sessions") as response:
        assert response.status == 201
        session = (await response.json())["session"]
        assert response.headers["Location"] == f"/v1/sessions/{session}"
    for key in f"{session}/1", f'"{session}/1"':
        async with http.put("/v1/data/a", data=b"1", headers={"Idempotency-Key": key}) as response:
            assert (response.status, await response.json()) == (201, {"revision": 2})
    async with http.get("/v1/data/a") as response:
        assert response.headers["ETag"] == '"2"'
    assert raftq.submitted == [OpenSession()] + 2 * [SessionCommand(session, 1, commands.encode(PutKey("a", b"1")))]


async def test_every_write_can_be_repeated_in_a_session(http: ClientSession) -> None:
    session = (await (await http.post("/v1/sessions")).json())["session"]
    requests = [
        ("PUT", "/v1/data", b'{"a":1}', {}),
        ("PATCH", "/v1/data", b'{"b":1}', {}),
        ("PUT", "/v1/data/a", b"2", {"If-Match": '"2"'}),
        ("POST", "/v1/transactions", b'{"do":[{"delete":"b"}]}', {}),
        ("DELETE", "/v1/data/a", None, {}),
    ]
    for number, (method, path, body, headers) in enumerate(requests):
        for _ in range(2):
            carried = headers | {"Idempotency-Key": f"{session}/{number}"}
            async with http.request(method, path, data=body, headers=carried) as response:
                assert response.status == 200
    async with http.get("/v1/data") as response:
        assert await response.read() == b"{}"


async def test_repeated_failure_gets_the_first_response(http: ClientSession) -> None:
    session = (await (await http.post("/v1/sessions")).json())["session"]
    headers = {"Idempotency-Key": f"{session}/1", "If-Match": '"9"'}
    for _ in range(2):
        async with http.put("/v1/data/a", data=b"1", headers=headers) as response:
            assert (await problem(response, 412))["revision"] == 2


async def test_session_is_closed(http: ClientSession, raftq: FakeRaftq) -> None:
    for _ in range(2):
        async with http.delete("/v1/sessions/7") as response:
            assert (response.status, await response.read()) == (204, b"")
            assert "Content-Length" not in response.headers
    assert raftq.submitted == 2 * [CloseSession(7)]


@pytest.mark.parametrize("session", ["", "x", "-1", "1/2", "9223372036854775808", "0" * 30, "%31"])
async def test_invalid_session_is_404(http: ClientSession, raftq: FakeRaftq, session: str) -> None:
    async with http.delete(f"/v1/sessions/{session}") as response:
        if session != "%31":  # the client itself writes that as 1
            await problem(response, 404)
            assert raftq.submitted == []


@pytest.mark.parametrize("key", ["", "1", "1/", "/1", "a/1", "1/2/3", '"1/2', "-1/2", "1/9223372036854775808", "1 / 2"])
async def test_invalid_idempotency_key_is_refused(http: ClientSession, raftq: FakeRaftq, key: str) -> None:
    for method, path in ("PUT", "/v1/data/a"), ("DELETE", "/v1/data/a"), ("PUT", "/v1/data"), ("PATCH", "/v1/data"):
        async with http.request(method, path, data=b"{}", headers={"Idempotency-Key": key}) as response:
            await problem(response, 400)
    assert raftq.submitted == []


@pytest.mark.parametrize(
    ("error", "status", "kind"),
    [
        (SessionExpired("there is no session 5"), 409, "no-such-session"),
        (ReplyForgotten("replies are kept from sequence 8 on"), 409, "reply-expired"),
        (SequenceReused("another command had the sequence 3 before"), 422, "sequence-reused"),
    ],
)
async def test_session_errors_become_problems(
    http: ClientSession, raftq: FakeRaftq, error: Exception, status: int, kind: str
) -> None:
    raftq.error = error
    async with http.put("/v1/data/a", data=b"1", headers={"Idempotency-Key": "5/3"}) as response:
        refused = await problem(response, status)
        assert refused["type"] == f"urn:raftq:problem:{kind}"
        assert str(error) in str(refused["detail"])


async def test_session_limit_is_429(http: ClientSession, raftq: FakeRaftq) -> None:
    raftq.error = TooManySessions("4096 sessions are open")
    async with http.post("/v1/sessions") as response:
        await problem(response, 429)
        assert response.headers["Retry-After"] == "1"


async def test_two_idempotency_keys_are_refused(http: ClientSession, raftq: FakeRaftq) -> None:
    keys = CIMultiDict([("Idempotency-Key", "5/1"), ("Idempotency-Key", "5/2")])
    async with http.put("/v1/data/a", data=b"1", headers=keys) as response:
        assert (response.status, (await response.json())["type"]) == (400, "urn:raftq:problem:bad-idempotency-key")
    assert raftq.submitted == []


async def test_transaction_has_one_revision(http: ClientSession, raftq: FakeRaftq) -> None:
    await http.put("/v1/data/a", data=b"1")
    body = (
        b'{"if": [{"key": "a", "revision": 1}, {"key": "b", "exists": false}, {"key": "a", "exists": true},'
        b' {"revision": 1}, {"key": null, "revision": 1}],'
        b' "do": [{"put": "b", "value": {"n" : 1.10}}, {"delete": "a"}, {"patch": {"c": 1}}, {"delete": "x"}]}'
    )
    async with http.post("/v1/transactions", data=body) as response:
        assert (response.status, await response.json()) == (200, {"revision": 2, "existed": [False, True, True, False]})
        assert response.headers["X-Raftq-Leader"] == "raftq-0"
    async with http.get("/v1/data?prefix=") as response:
        assert await response.read() == (
            b'{"revision":2,"keys":{"b":{"revision":2,"value":{"n" : 1.10}},"c":{"revision":2,"value":1}}}'
        )
    assert raftq.submitted[1] == Transaction(
        (
            RevisionCondition("a", (1,)),
            RevisionCondition("b", (0,)),
            RevisionCondition("a", None),
            RevisionCondition(None, (1,)),
            RevisionCondition(None, (1,)),
        ),
        (PutKey("b", b'{"n" : 1.10}'), DeleteKey("a"), PatchDocument(b'{"c": 1}'), DeleteKey("x")),
    )


async def test_failed_condition_changes_nothing(http: ClientSession, raftq: FakeRaftq) -> None:
    await http.put("/v1/data/a", data=b"1")
    body = {"if": [{"key": "b", "revision": 0}, {"key": "a", "revision": 9}], "do": [{"put": "b", "value": 2}]}
    async with http.post("/v1/transactions", json=body) as response:
        refused = await problem(response, 412)
        assert (refused["condition"], refused["found"], refused["revision"]) == (1, 1, 2)
    assert raftq.state.document.whole()[0] == b'{"a":1}'


async def test_transaction_can_replace_the_document(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.post("/v1/transactions", data=b'{"do": [{"replace": [ 1 ]}]}') as response:
        assert await response.json() == {"revision": 1, "existed": [True]}
    async with http.post("/v1/transactions", data=b'{"do": [{"put": "a", "value": 1}]}') as response:
        await problem(response, 409)
    assert raftq.submitted[0] == Transaction((), (ReplaceDocument(b"[ 1 ]"),))


async def test_null_is_a_value(http: ClientSession, raftq: FakeRaftq) -> None:
    async with http.post("/v1/transactions", data=b'{"do": [{"put": "a", "value": null}]}') as response:
        assert response.status == 200
    assert raftq.submitted == [Transaction((), (PutKey("a", b"null"),))]


@pytest.mark.parametrize(
    "body", [b"", b"{", b'{"do": [{"put": "a", "value": 1e999}]}', b'{"do": [{"put": "a", "value"']
)
async def test_invalid_json_is_refused(http: ClientSession, raftq: FakeRaftq, body: bytes) -> None:
    async with http.post("/v1/transactions", data=body) as response:
        assert "not-json" in str((await problem(response, 400))["type"])
    assert raftq.submitted == []


@pytest.mark.parametrize(
    "body",
    [
        [],
        {},
        {"do": [{}]},
        {"do": [{"put": "a"}]},
        {"do": [{"value": 1}]},
        {"do": [{"put": "a", "value": 1, "delete": "a"}]},
        {"do": [{"delete": "a", "value": 1}]},
        {"do": [{"delete": "a", "patch": {}}]},
        {"do": [{"put": 1, "value": 1}]},
        {"do": [{"drop": "a"}]},
        {"do": [], "else": []},
        {"do": [{"delete": ""}]},
        {"do": [{"put": "é" * 257, "value": 1}]},
        {"do": [], "if": [{"key": "a"}]},
        {"do": [], "if": [{"key": "a", "revision": 1, "exists": True}]},
        {"do": [], "if": [{"key": "a", "revision": -1}]},
        {"do": [], "if": [{"key": "a", "revision": "1"}]},
        {"do": [], "if": [{"key": "", "revision": 1}]},
        {"do": [], "if": [{"exists": False}]},
        {"do": [], "if": [{"exists": True}]},
        {"do": [], "if": [{"key": None, "exists": True}]},
        {"do": [], "if": [{"key": "a", "revision": None}]},
        {"do": [], "if": [None]},
        {"do": [], "if": None},
        {"do": [], "term": None},
        {"do": None},
        {"do": [], "if": [{"revision": 1, "was": 1}]},
    ],
)
async def test_invalid_transaction_is_refused(http: ClientSession, raftq: FakeRaftq, body: object) -> None:
    async with http.post("/v1/transactions", data=json.dumps(body)) as response:
        await problem(response, 422)
    assert raftq.submitted == []


@pytest.mark.parametrize("part", ["if", "do"])
async def test_transaction_size_is_limited(http: ClientSession, part: str) -> None:
    step = {"if": {"key": "a", "exists": False}, "do": {"delete": "a"}}[part]
    async with http.post("/v1/transactions", json={"do": []} | {part: MAX_TRANSACTION_SIZE * [step]}) as response:
        assert response.status == 200
    async with http.post("/v1/transactions", json={"do": []} | {part: (MAX_TRANSACTION_SIZE + 1) * [step]}) as response:
        await problem(response, 413)


async def test_nesting_depth_is_limited(http: ClientSession, raftq: FakeRaftq) -> None:
    deep = b"[" * 101 + b"]" * 101
    for operation in b'{"put": "a", "value": %s}', b'{"patch": {"a": %s}}', b'{"replace": {"a": %s}}':
        async with http.post("/v1/transactions", data=b'{"do": [%s]}' % (operation % deep)) as response:
            await problem(response, 400)
        async with http.post("/v1/transactions", data=b'{"do": [%s]}' % (operation % deep[1:-1])) as response:
            assert response.status == 200


@pytest.mark.parametrize("term", [None, 0, -1, 1.5, "7", True, 1 << 63])
async def test_term_that_is_not_a_positive_integer_is_refused(http: ClientSession, raftq: FakeRaftq, term) -> None:
    async with http.post("/v1/transactions", json={"term": term, "do": [{"delete": "a"}]}) as response:
        assert response.status == 422
        assert "term" in (await response.json())["detail"]
    assert raftq.submitted == []


@pytest.mark.parametrize(
    "values",
    [[""], ["a/"], ['"a/"'], ["null"], ["[1]"], ['["é"]'], ['["\\ud800"]'], [f'["{"a" * 4093}"]'], ['["a"]', '["b"]']],
)
async def test_malformed_listed_prefixes_are_refused(http: ClientSession, raftq: FakeRaftq, values: list[str]) -> None:
    headers = CIMultiDict([("X-Raftq-Listed-Prefixes", value) for value in values])
    async with http.post("/v1/transactions", data=b'{"do":[]}', headers=headers) as response:
        assert response.status == 400
        assert (await response.json())["type"].endswith(":bad-condition")
    assert raftq.submitted == []
