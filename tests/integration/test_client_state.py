"""`State` with one real agent. `test_bank.py` and `test_state_workers.py` add faults."""

import asyncio
import contextvars
import math
import sys
from contextlib import aclosing, suppress
from types import SimpleNamespace

import msgspec
import pytest
import pytest_asyncio

from raftq_k8s.client import (
    Change,
    Client,
    Compacted,
    Put,
    RequestOutcomeUnknown,
    RequestRejected,
    State,
    StateData,
    Unavailable,
    Value,
)
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.uploads import MAX_REQUEST_BYTES
from tests.support import processes, timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.rival import as_rival

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("client-state")]


class RecordingClient(Client):
    def __init__(self, url):
        super().__init__(url, timeout_s=timeouts.CONDITION_S)
        self.transactions = []

    async def send(self, request, *server):
        if request.path == "/v1/transactions":
            self.transactions.append(msgspec.json.decode(request.body))
        return await super().send(request, *server)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def url(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("state"), 1) as cluster:
        yield (await cluster.leader()).url


@pytest_asyncio.fixture(loop_scope="module")
async def client(url):
    async with RecordingClient(url) as client:
        await client.replace({})
        yield client


@pytest.fixture
def state(client, monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", math.inf)  # so that a slow machine shares as much
    return State(client, timeout_s=timeouts.CONDITION_S)


async def count(data, key="n"):
    data.put(key, await data.get(key, 0) + 1)
    return await data.get(key)


async def put(data, values):
    for key, value in values.items():
        data.put(key, value)


async def stored(client):
    return (await client.document()).value


async def test_waiting_calls_share_one_transaction_that_names_the_term(state, client):
    assert await asyncio.gather(*(state.run(count) for _ in range(3))) == [1, 2, 3]
    term = (await client.leader()).term
    assert client.transactions == [
        {"if": [{"key": "n", "revision": 0}], "do": [{"put": "n", "value": 3}], "term": term}
    ]


async def test_no_call_joins_a_transaction_after_a_slow_function(client):
    state = State(client)
    await asyncio.gather(state.run(lambda data: asyncio.sleep(0.1)), state.run(count))
    assert [len(each["do"]) for each in client.transactions] == [0, 1]


@pytest.mark.parametrize(("keys", "length", "sizes"), [(30, 1, [60, 30]), (1, 600_000, [1, 1, 1])])
async def test_calls_are_split_before_they_exceed_a_limit(state, client, keys, length, sizes):
    await asyncio.gather(*(state.run(put, {f"{call}{n}": "x" * length for n in range(keys)}) for call in "abc"))
    assert [len(each["do"]) for each in client.transactions] == sizes


async def test_null_differs_from_a_deleted_key(state, client):
    async def change(data):
        data.delete("a")
        return await data.get("a", "absent"), await data.get("b", "absent")

    await client.replace({"a": 1, "b": None})
    assert await state.run(change) == ("absent", None)
    assert await stored(client) == {"b": None}


@pytest.mark.parametrize("ending", ["write", "return", "raise"])
@pytest.mark.parametrize("edit", ["patch", "replace"])
async def test_outcome_of_an_outdated_read_never_leaves(state, client, ending, edit):
    async def function(data):
        if (seen := await data.get("n")) == 1:
            await as_rival(getattr(client, edit)({"n": 2}))
            if ending == "raise":
                raise LookupError
            if ending == "write":
                data.put("outdated", seen)
        return seen

    await client.put("n", 1)
    assert await state.run(function) == 2
    assert await stored(client) == {"n": 2}


async def test_writer_of_another_key_causes_no_conflict(state, client):
    async def function(data):
        await count(data)
        await as_rival(client.put("other", 1))

    await state.run(function)
    assert len(client.transactions) == 1


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"a": math.nan}, ValueError),
        ({"a": {"7": 1, 7: 1}}, ValueError),
        ({"a": object()}, TypeError),
        ({"a": msgspec.Raw(b'1},{"delete":"n"')}, ValueError),
        ({"": 1}, ValueError),
        ({"\ud800": 1}, ValueError),
        ({b"a": 1}, TypeError),
        ({str(n): 1 for n in range(64)}, ValueError),
        ({"k" * 513: 1}, RequestRejected),
        ({"a": "x" * (1 << 20)}, RequestRejected),
    ],
)
async def test_invalid_call_fails_alone_and_changes_nothing_also_in_memory(state, values, error):
    problems = []
    for each in state, State.in_memory(timeout_s=timeouts.CONDITION_S):
        calls = each.run(count), each.run(put, {"n": 100} | values), each.run(count)
        first, failed, last = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(failed, error)
        assert (first, last, await each.run(StateData.keys)) == (1, 2, {"n": 2})
        problems.append((failed.problem.type, failed.problem.status) if error is RequestRejected else None)
    assert problems[0] == problems[1]


async def test_key_of_a_subclass_of_str_is_stored_as_its_text(state, client):
    class Markup(str):
        __slots__ = ()

    await asyncio.gather(state.run(count, Markup("<b>")), state.run(count))
    assert await state.run(StateData.keys, Markup("<")) == {"<b>": 1}
    assert await stored(client) == {"<b>": 1, "n": 1}


@pytest.mark.parametrize("prefix", ["a b+c", "50%25", "a&limit=0", "é#?", "\x00", ".."])
async def test_prefix_of_a_listing_stays_text(state, prefix):
    await state.run(put, {"other": 0, f"{prefix}/1": 1})
    assert await state.run(StateData.keys, prefix) == {f"{prefix}/1": 1}


@pytest.mark.parametrize("prefix", ["a b+c", 'a","b', "é😀", "\x00\x7f\r\n", "\\u0061"])
async def test_header_protects_a_prefix_with_any_characters(state, client, prefix):
    async def function(data):
        listed = await data.keys(prefix)
        await as_rival(client.put("other" if listed else f"{prefix}/1", 1))
        return listed

    assert await state.run(function) == {f"{prefix}/1": 1}


@pytest.mark.parametrize(("header_bytes", "transactions"), [(4096, 1), (4097, 2)])
async def test_prefixes_that_exceed_the_header_conflict_with_every_write(state, client, header_bytes, transactions):
    async def function(data):
        await data.keys("a")
        await data.keys("b" * (header_bytes - len('["a",""]')))
        if not client.transactions:
            await as_rival(client.put("other", 1))

    await state.run(function)
    assert len(client.transactions) == transactions


@pytest.mark.parametrize(("limit", "key", "transactions"), [(2, "job/c", 1), (3, "other", 1), (3, "job/c", 2)])
async def test_new_key_repeats_only_a_short_listing_of_its_prefix(state, client, limit, key, transactions):
    async def function(data):
        listed = await data.keys("job/", limit=limit)
        if not client.transactions:
            await as_rival(client.put(key, 1))
        return list(listed)

    await client.replace({"job/b": 1, "job/a": 2})
    assert await state.run(function) == list((await client.keys("job/", limit=limit)).keys)
    assert len(client.transactions) == transactions


async def test_watch_sees_the_deletion_of_a_key_that_is_put_again(state, client):
    async def move(data):
        data.delete("a")
        data.put("a", 3)

    revision = await client.replace({"a": 1, "b": 2})
    await state.run(move)
    async with aclosing(client.watch(revision)) as writes:
        assert (await anext(writes)).changes == (Change("a", None), Change("a", b"3"))
    assert list((await client.keys(limit=1)).keys) == ["b"]


async def test_call_that_moves_too_many_keys_fails_alone_and_changes_nothing_also_in_memory(state):
    async def move(data, keys):
        for key in keys:
            data.delete(key)
            data.put(key, "moved")

    jobs = {f"job/{number}": number for number in range(33)}
    for each in state, State.in_memory(timeout_s=timeouts.CONDITION_S):
        await each.run(put, jobs)
        calls = each.run(count), each.run(move, jobs), each.run(count)
        first, failed, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(failed), last) == (1, ValueError, 2)
        assert await each.run(StateData.keys, "job/") == jobs


async def watch(client):
    async with aclosing(client.watch(1)) as writes:
        with suppress(Compacted):
            await anext(writes)


async def download_snapshot(client):
    async with client.snapshot():
        pass


async def put_in_session(client):
    async with client.session() as session:
        await session.put("a", 1)


DOCUMENT_CALLS = {
    "get": lambda client: client.get("a"),
    "keys": Client.keys,
    "document": Client.document,
    "snapshot": download_snapshot,
    "watch": watch,
    "put": lambda client: client.put("a", 1),
    "patch": lambda client: client.patch({"a": 1}),
    "delete": lambda client: client.delete("a"),
    "transact": lambda client: client.transact([Put("a", 1)]),
    "replace": lambda client: client.replace({}),
    "upload": lambda client: client.replace(dict.fromkeys("abcde", "x" * (MAX_REQUEST_BYTES // 4))),
    "session": put_in_session,
    "send": lambda client: client.send(HttpRequest("PUT", "/v1/data/a", body=b"1")),
    "send_once": lambda client: client.send_once(HttpRequest("GET", "/v1/data"), client._endpoints.first),
    "child task": lambda client: asyncio.create_task(client.put("a", 1)),
    "thread": lambda client: asyncio.to_thread(asyncio.run, client.put("a", 1)),
}


@pytest.mark.parametrize("call", DOCUMENT_CALLS.values(), ids=DOCUMENT_CALLS)
async def test_function_cannot_reach_the_document_through_a_client(state, client, call):
    await client.put("a", 0)
    for each in state, State.in_memory():
        with pytest.raises(RuntimeError, match=r"data\.put"):
            await each.run(lambda data: call(client))
        with pytest.raises(RuntimeError, match=r"data\.put"):
            await asyncio.to_thread(each.run_sync, lambda data: call(client))
    assert await stored(client) == {"a": 0}
    await call(client)


async def test_function_cannot_write_in_a_session_that_is_already_open(state, client):
    async with client.session() as session:
        with pytest.raises(RuntimeError):
            await state.run(lambda data: session.put("a", 1))
        await session.put("b", 1)
    assert await stored(client) == {"b": 1}


@pytest.mark.parametrize("call", [Client.leader, Client.status, Client.members, Client.failover_history])
async def test_function_can_inspect_the_cluster_through_a_client(state, client, call):
    await state.run(lambda data: call(client))


async def test_other_tasks_and_one_that_outlives_the_function_can_use_the_client(state, client):
    has_returned = asyncio.Event()

    async def put_later():
        await has_returned.wait()
        await client.put("later", await state.run(count))

    async def function(data):
        await other
        return asyncio.create_task(put_later())

    other = asyncio.create_task(client.put("meanwhile", 1))
    outliving = await state.run(function)
    has_returned.set()
    await outliving
    assert await stored(client) == {"meanwhile": 1, "n": 1, "later": 1}


@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
async def test_caller_gets_the_exception_of_its_function(state, client, error):
    async def function(data):
        await count(data)
        raise error

    with pytest.raises(error):
        await state.run(function)
    assert await stored(client) == {}


async def test_cancelled_calls_fail_alone(state, client):
    ended = asyncio.Event()

    async def hang(data):
        await count(data)
        running.cancel()
        waiting.cancel()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    first, running, waiting, last = (asyncio.create_task(state.run(each)) for each in (count, hang, count, count))
    assert (await first, await last, await stored(client)) == (1, 2, {"n": 2})
    assert ended.is_set()


async def test_call_that_always_conflicts_does_not_block_others(state, client):
    async def contended(data):
        await count(data, "hot")
        if await as_rival(client.get("n")) is None:
            await as_rival(client.put("hot", 0))

    await asyncio.gather(state.run(contended), state.run(count))
    assert await stored(client) == {"hot": 1, "n": 1}


async def test_timeout_in_a_function_reports_that_nothing_changed(client):
    with pytest.raises(Unavailable):
        await State(client, timeout_s=0.1).run(lambda data: asyncio.Event().wait())
    assert client.transactions == []


async def test_timeout_during_the_transaction_has_an_unknown_outcome(state, client, monkeypatch):
    await state.run(count)
    limit = asyncio.timeout(None)

    async def expire(text):
        limit.reschedule(0)
        await asyncio.sleep(0.01)

    monkeypatch.setattr(client, "transact_json", expire)
    monkeypatch.setattr(asyncio, "timeout", lambda _: limit)
    with pytest.raises(RequestOutcomeUnknown):
        await state.run(put, {"a": 1})


async def test_call_with_an_unknown_outcome_is_not_repeated(state, client, monkeypatch):
    async def lose_response(text):
        await Client.transact_json(client, text)
        raise RequestOutcomeUnknown

    monkeypatch.setattr(client, "transact_json", lose_response)
    errors = await asyncio.gather(state.run(count), state.run(count), return_exceptions=True)
    assert [type(each) for each in errors] == 2 * [RequestOutcomeUnknown]
    assert await stored(client) == {"n": 2}


async def test_change_in_place_is_stored_by_put_and_refused_without_it(state, client):
    async def function(data, *, puts):
        (await data.get("a"))["n"] += 1
        if puts:
            data.put("a", await data.get("a"))
        return await data.get("a")

    await client.put("a", {"n": 0})
    calls = (state.run(function, puts=puts) for puts in (True, False, True))
    first, forgotten, last = await asyncio.gather(*calls, return_exceptions=True)
    assert (first, type(forgotten), last) == ({"n": 1}, RuntimeError, {"n": 2})
    assert await stored(client) == {"a": {"n": 2}}


async def test_default_behaves_like_a_stored_value(state, client):
    empty = []

    async def function(data, *, puts):
        (await data.get("cart", empty)).append(1)
        if puts:
            data.put("cart", await data.get("cart", empty))

    with pytest.raises(RuntimeError):
        await state.run(function, puts=False)
    await state.run(function, puts=True)
    assert (empty, await stored(client)) == ([], {"cart": [1]})


async def test_concurrent_reads_of_a_key_agree(state, client, monkeypatch):
    revision = (await client.put("n", 2)).revision
    responses = iter([Value(b"1", revision - 1)])
    monkeypatch.setattr(client, "get", lambda *_, **__: asyncio.sleep(0, next(responses, Value(b"2", revision))))
    assert await state.run(lambda data: asyncio.gather(data.get("n"), data.get("n"))) == [2, 2]


async def test_caller_that_leaves_a_shared_transaction_strands_nobody(state):
    async def cancel_first(data):
        first.cancel()
        return await count(data)

    first = asyncio.create_task(state.run(count))
    assert await asyncio.create_task(state.run(cancel_first)) == 2


async def test_calls_share_again_after_a_rejection(state, client):
    calls = state.run(put, {"k" * 513: 1}), *(state.run(count) for _ in range(7))
    await asyncio.gather(*calls, return_exceptions=True)
    assert [each["do"][0]["value"] for each in client.transactions[-3:]] == [1, 3, 7]


async def test_call_that_is_nearly_out_of_time_does_not_run_again(state, client, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr("raftq_k8s.client.state.time", clock)

    async def contended(data):
        await count(data)
        await as_rival(client.put("n", 0))
        clock.monotonic = lambda: 0.9 * timeouts.CONDITION_S

    with pytest.raises(Unavailable):
        await state.run(contended)
    assert len(client.transactions) == 1


async def test_nested_call_is_refused(state):
    with pytest.raises(RuntimeError):
        await state.run(lambda data: state.run(count))


async def test_write_after_the_call_is_refused(state):
    data = await state.run(lambda data: asyncio.sleep(0, data))
    with pytest.raises(RuntimeError):
        data.put("a", 1)


async def test_function_sees_the_context_variables_of_its_caller(state):
    user = contextvars.ContextVar("user")

    async def call(name):
        user.set(name)
        return await state.run(lambda data: asyncio.sleep(0, user.get()))

    assert await asyncio.gather(call("ann"), call("bob")) == ["ann", "bob"]


async def test_threads_share_a_state(state):
    counts = await asyncio.gather(*(asyncio.to_thread(lambda: asyncio.run(state.run(count))) for _ in range(8)))
    assert sorted(counts) == list(range(1, 9))


_FORKING_PROGRAM = """
import os, sys
from raftq_k8s.client import Client, State

async def count(data):
    data.put("n", await data.get("n", 0) + 1)

state = State(Client(sys.argv[1]), timeout_s=60)
state.run_sync(count)
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
state.run_sync(count)
"""


async def test_synchronous_calls_work_after_a_fork_and_let_the_process_exit_quietly(url, client):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", _FORKING_PROGRAM, url]  # of the fork
    ended = await asyncio.to_thread(processes.run, command, capture_output=True, text=True)
    assert (ended.returncode, ended.stderr, await stored(client)) == (0, "", {"n": 3})
