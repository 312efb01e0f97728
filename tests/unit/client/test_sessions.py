import asyncio
import json

import pytest

from raftq_k8s.client import (
    Client,
    InvalidResponse,
    NotLeaderInTerm,
    PreconditionFailed,
    Presence,
    Put,
    RequestOutcomeUnknown,
)
from raftq_k8s.client.http import HttpResponse
from raftq_k8s.client.sessions import REPLY_WINDOW, WriteSession
from tests.support.api.scripted_server import CloseConnection, Reply, ScriptedServer, Silence, json_reply, problem

DONE = json_reply(200, {"revision": 7}, ETag='"7"')

OPENED = json_reply(201, {"session": 5})

OPENED_LATER = json_reply(201, {"session": 9})

CLOSED = Reply(204)


async def test_conditions_become_http_headers():
    async with ScriptedServer(DONE) as server, Client([server.url]) as client:
        for expected in (None, 7, 0, Presence.ABSENT, Presence.PRESENT):
            await client.put("colour", "blue", if_revision=expected)
        await client.replace({}, if_revision=0)
    sent = [(request.headers.get("if-match"), request.headers.get("if-none-match")) for request in server.received]
    assert sent == [(None, None), ('"7"', None), (None, "*"), (None, "*"), ("*", None), ('"0"', None)]


@pytest.mark.parametrize("tag", ['W/"7"', '"7-gzip"', "", None])
async def test_write_result_does_not_need_an_etag(tag):
    headers = {} if tag is None else {"ETag": tag}
    async with ScriptedServer(json_reply(200, {"revision": 7}, **headers)) as server, Client([server.url]) as client:
        assert (await client.put("colour", "blue")).revision == 7


@pytest.mark.parametrize(("tag", "revision"), [('"7"', 7), ('W/"7"', 7), ('"7-gzip"', 7), ('"x"', None), (None, None)])
async def test_value_without_revision_is_invalid(tag, revision):
    found = Reply(200, b'"blue"', () if tag is None else (("ETag", tag),))
    async with ScriptedServer(found) as server, Client([server.url]) as client:
        if revision is None:
            with pytest.raises(InvalidResponse):
                await client.get("colour")
        else:
            assert (await client.get("colour")).revision == revision


def idempotency_keys(server):
    return [request.headers.get("idempotency-key") for request in server.received if request.method == "PUT"]


async def test_write_in_session_is_repeated_with_same_sequence():
    async with (
        ScriptedServer(OPENED, CloseConnection(), problem(504, "x", outcome="unknown"), DONE, DONE, CLOSED) as server,
        Client([server.url]) as client,
        client.session() as session,
    ):
        await session.put("colour", "blue")
        await session.put("colour", "red")
    assert idempotency_keys(server) == ["5/1", "5/1", "5/1", "5/2"]
    assert server.requests[-1] == "DELETE /v1/sessions/5"


async def test_expired_session_is_replaced():
    script = OPENED, problem(409, "no-such-session"), OPENED_LATER, DONE, CLOSED
    async with ScriptedServer(*script) as server, Client([server.url]) as client, client.session() as session:
        assert (await session.put("colour", "blue")).revision == 7
    assert idempotency_keys(server) == ["5/1", "9/2"]


async def test_session_expired_after_possible_execution_leaves_outcome_unknown():
    script = OPENED, CloseConnection(), problem(409, "no-such-session"), CLOSED
    async with ScriptedServer(*script) as server, Client([server.url]) as client, client.session() as session:
        with pytest.raises(RequestOutcomeUnknown):
            await session.put("colour", "blue")


@pytest.mark.parametrize(
    "script", [[CloseConnection()], [CloseConnection(), problem(503, "no-leader")]], ids=["lost", "lost, no leader"]
)
async def test_possibly_executed_write_is_never_reported_as_not_executed(script):
    async with (
        ScriptedServer(OPENED, *script) as server,
        Client([server.url], timeout_s=1.5) as client,
        client.session() as session,
    ):
        with pytest.raises(RequestOutcomeUnknown):
            await session.put("colour", "blue")


@pytest.mark.parametrize(
    "refusal",
    [
        problem(507, "volume-full"),
        problem(403, "token-wrong"),
        problem(413, "value-too-large"),
        Reply(404, b"default backend"),
    ],
    ids=["storage full", "unauthorized", "too large", "from a proxy"],
)
async def test_later_rejection_says_nothing_of_possibly_executed_attempt(refusal):
    script = OPENED, CloseConnection(), refusal, CLOSED
    async with ScriptedServer(*script) as server, Client([server.url]) as client, client.session() as session:
        with pytest.raises(RequestOutcomeUnknown) as raised:
            await session.put("colour", "blue")
        assert raised.value.__cause__.problem.status == refusal.status


async def test_first_reply_counts_after_lost_response():
    script = OPENED, CloseConnection(), problem(412, "precondition-failed", found=3), CLOSED
    async with ScriptedServer(*script) as server, Client([server.url]) as client, client.session() as session:
        with pytest.raises(PreconditionFailed):
            await session.put("colour", "blue", if_revision=2)


async def test_failure_to_close_session_is_ignored():
    async with (
        ScriptedServer(OPENED, problem(403, "token-wrong")) as server,
        Client([server.url]) as client,
        client.session(),
    ):
        pass


async def test_writes_in_progress_stay_within_reply_window():
    first_may_end = asyncio.Event()
    in_progress: set[int] = set()
    widest = 0

    async def send(request, safety):
        nonlocal widest
        if request.path == "/v1/sessions":
            return _response(OPENED)
        sequence = int(request.headers["Idempotency-Key"].partition("/")[2])
        in_progress.add(sequence)
        widest = max(widest, max(in_progress) - min(in_progress) + 1)
        await (first_may_end.wait() if sequence == 1 else asyncio.sleep(0))
        in_progress.remove(sequence)
        return _response(DONE)

    class FakeTransport:
        call = staticmethod(send)

    session = WriteSession(FakeTransport())
    writing = [asyncio.create_task(session.put(f"k{number}", number)) for number in range(3 * REPLY_WINDOW)]
    for _ in range(10 * REPLY_WINDOW):
        await asyncio.sleep(0)
    assert sum(each.done() for each in writing) == REPLY_WINDOW - 1
    first_may_end.set()
    await asyncio.gather(*writing)
    assert widest == REPLY_WINDOW


def _response(reply):
    return HttpResponse("http://one", reply.status, {name.lower(): text for name, text in reply.headers}, reply.body)


async def test_number_that_json_does_not_have_is_not_sent():
    async with ScriptedServer(DONE) as server, Client([server.url]) as client:
        for send in (
            client.put("loss", float("nan")),
            client.transact([Put("loss", float("inf"))]),
            client.replace({"loss": float("nan")}),
        ):
            with pytest.raises(ValueError, match="not JSON compliant"):
                await send
    assert server.received == []


WRONG_TERM = problem(409, "not-leader-in-term")


async def test_each_write_with_a_term_is_a_transaction():
    async with ScriptedServer(json_reply(200, {"revision": 9, "existed": [False]})) as server:
        client = Client(server.url)
        assert (await client.put("a", 1, if_revision=0, term=7)).revision == 9
        assert await client.delete("a", term=7) is False
        assert await client.patch({"a": 2}, if_revision=8, term=7) == 9
    assert set(server.requests) == {"POST /v1/transactions"}
    assert [json.loads(request.body) for request in server.received] == [
        {"term": 7, "if": [{"key": "a", "revision": 0}], "do": [{"put": "a", "value": 1}]},
        {"term": 7, "if": [], "do": [{"delete": "a"}]},
        {"term": 7, "if": [{"revision": 8}], "do": [{"patch": {"a": 2}}]},
    ]


@pytest.mark.parametrize("term", [None, 0, -1, True, "7"])
@pytest.mark.parametrize("call", [("put", "a", 1), ("delete", "a"), ("patch", {}), ("transact", [])])
async def test_write_with_an_invalid_term_is_not_sent(call, term):
    method, *arguments = call
    async with ScriptedServer(DONE) as server:
        with pytest.raises(ValueError, match="term"):
            await getattr(Client(server.url), method)(*arguments, term=term)
    assert server.requests == []


async def test_refusal_of_a_term_is_not_retried():
    async with ScriptedServer(WRONG_TERM, DONE) as server:
        with pytest.raises(NotLeaderInTerm):
            await Client(server.url).put("a", 1, term=7)
    assert len(server.requests) == 1


async def test_refusal_of_a_term_after_possible_execution_leaves_outcome_unknown():
    script = OPENED, CloseConnection(), WRONG_TERM, CLOSED
    async with ScriptedServer(*script) as server, Client([server.url]) as client, client.session() as session:
        with pytest.raises(RequestOutcomeUnknown):
            await session.put("a", 1, term=7)


async def test_result_in_place_of_its_revision_is_named_as_the_mistake():
    async with ScriptedServer(DONE) as server, Client([server.url]) as client:
        written = await client.put("a", 1)
        with pytest.raises(TypeError, match="if_revision"):
            await client.put("a", 2, if_revision=written)


async def test_bytes_name_the_same_key_with_and_without_a_term():
    async with ScriptedServer(json_reply(200, {"revision": 7, "existed": [True]})) as server:
        client = Client(server.url)
        await client.put(b"k", 1)
        await client.put(b"k", 1, if_revision=3, term=1)
        await client.delete(b"k", term=1)
    put, deletion = (json.loads(request.body) for request in server.received[1:])
    assert server.requests[0] == "PUT /v1/data/k"
    assert put["if"][0]["key"] == put["do"][0]["put"] == deletion["do"][0]["delete"] == "k"


async def test_closing_a_session_does_not_wait_for_the_timeout_of_the_client():
    async with ScriptedServer(OPENED, Silence()) as server, Client(server.url, timeout_s=86_400).session():
        pass
    assert server.requests[-1] == "DELETE /v1/sessions/5"
