"""`State` in memory: listings, types, conflicts and synchronous calls. `test_client_state.py` uses a real agent."""

import asyncio
import contextlib
import contextvars
import dataclasses
import sys
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from unittest.mock import AsyncMock
from uuid import UUID, uuid4

import msgspec
import pytest

from raftq_k8s.client import Client, Delete, NotLeaderInTerm, Put, RequestOutcomeUnknown, State, StateData, StorageFull
from raftq_k8s.client.http import HttpResponse
from raftq_k8s.client.state_memory import _BODY_LIMIT_BYTES, MemoryStore
from raftq_k8s.client.state_store import _warn_once_of_remote_agent
from raftq_k8s.config.settings import AgentConfig
from tests.support import timeouts


@dataclasses.dataclass
class Account:
    balance: int = 0


@dataclasses.dataclass(eq=False)
class Incomparable:
    balance: int = 0


@dataclasses.dataclass
class Extended(Account):
    identifier: UUID = dataclasses.field(default_factory=uuid4)


def state_with(document=None):
    state = State.in_memory(document, timeout_s=timeouts.CONDITION_S)
    for name in "get", "keys", "transact":
        setattr(state._store, name, AsyncMock(wraps=getattr(state._store, name)))
    return state


async def edit(state, *operations):
    """Write as another process would."""
    await MemoryStore.transact(state._store, operations, [], 1)


def jobs(count):
    return {f"job/{number}": number for number in range(count)}


async def count(data):
    data.put("n", await data.get("n", 0) + 1)
    return await data.get("n")


async def move_to_the_end(data, keys):
    for key in keys:
        data.delete(key)
        data.put(key, "moved")


# ------------------------------------------------------------------------------------------------------------ listings


@pytest.mark.parametrize(("stored", "limit"), [(64, None), (100, 64)])
async def test_call_can_list_and_change_64_keys(stored, limit):
    async def drain(data):
        listed = await data.keys("job/", limit=limit)
        for key in listed:
            await data.get(key)
            data.delete(key)
        return listed

    assert await state_with(jobs(stored)).run(drain) == jobs(64)


@pytest.mark.parametrize(
    ("stored", "limit", "others"), [(65, None, 0), (64, 64, 1), (1, 65, 0), (0, 1, 64), (9, -1, 0)]
)
async def test_listing_that_does_not_fit_the_call_names_the_limit(stored, limit, others):
    async def function(data):
        for number in range(others):
            await data.get(f"other/{number}")
        await data.keys("job/", limit=limit)

    with pytest.raises(ValueError, match="limit"):
        await state_with(jobs(stored)).run(function)


@pytest.mark.parametrize("earlier", [[], ["empty/"]])
async def test_error_of_an_outdated_listing_never_leaves(earlier):
    state = state_with(jobs(65))

    async def function(data):
        for prefix in earlier:
            await data.keys(prefix)
        try:
            return await data.keys("job/")
        finally:
            await edit(state, Delete("job/64"))

    assert await state.run(function) == jobs(64)


async def test_listing_that_exceeds_the_conditions_is_protected_beside_another_prefix():
    state = state_with(jobs(64))

    async def function(data):
        await data.keys("empty/")
        try:
            return await data.keys("job/", limit=64)
        finally:
            await edit(state, Delete("job/63"))

    assert await state.run(function) == jobs(63)


@pytest.mark.parametrize(
    ("prefix", "key", "runs"), [("a/", "other", 1), ("a/", "a/1", 2), pytest.param("a" * 4096, "other", 2, id="long")]
)
async def test_write_between_two_listings_conflicts_as_with_an_agent(prefix, key, runs):
    state = state_with()

    async def function(data):
        await data.keys(prefix)
        if not state._store.transact.called:
            await edit(state, Put(key, 1))
        await data.keys("b/")

    await state.run(function)
    assert state._store.transact.call_count == runs


async def test_key_that_existed_only_during_a_listing_is_not_returned():
    state = state_with()

    async def function(data):
        await data.get("job/0")
        if state._store.transact.called:
            return await data.keys("job/", limit=1)
        await edit(state, Put("job/0", 0))
        listed = await data.keys("job/", limit=1)
        await edit(state, Delete("job/0"), Put("job/1", 1))
        return listed

    assert await state.run(function) == {"job/1": 1}


async def test_deletion_during_a_listing_does_not_cut_it_short():
    async def function(data):
        listing = asyncio.create_task(data.keys("job/", limit=1))
        await asyncio.sleep(0)
        data.delete("job/0")
        return await listing

    assert await state_with(jobs(3)).run(function) == {"job/1": 1}


async def test_call_can_move_32_keys_and_write_no_further_one():
    async def function(data):
        await move_to_the_end(data, jobs(32))
        data.put("further", 1)

    state = state_with(jobs(40))
    with pytest.raises(ValueError, match=r"omit data\.delete"):
        await state.run(function)
    await state.run(move_to_the_end, jobs(32))
    assert list(await state.run(StateData.keys, limit=1)) == ["job/32"]


async def test_only_the_writes_that_remain_at_the_end_count():
    async def function(data):
        await move_to_the_end(data, jobs(40))
        for key in jobs(16):
            data.delete(key)

    state = state_with(jobs(41))
    await state.run(function)
    assert list(await state.run(StateData.keys, limit=2)) == ["job/40", "job/16"]


async def test_deletions_of_an_earlier_call_do_not_count_against_the_call_that_puts_the_keys_again(monkeypatch):
    async def delete(data):
        for key in jobs(40):
            data.delete(key)

    async def put(data):
        for key in jobs(40):
            data.put(key, "new")

    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    state = state_with(jobs(41))
    await asyncio.gather(state.run(delete), state.run(put))
    assert list(await state.run(StateData.keys)) == ["job/40", *jobs(40)]


async def test_calls_share_no_transaction_in_which_their_keys_could_not_move():
    state = state_with(jobs(41))
    keys = list(jobs(41))
    await asyncio.gather(state.run(move_to_the_end, keys[:20]), state.run(move_to_the_end, keys[20:40]))
    assert list(await state.run(StateData.keys)) == keys[40:] + keys[:40]


async def test_calls_that_poll_an_empty_queue_share_one_listing(monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    state = state_with()
    assert await asyncio.gather(*(state.run(StateData.keys, "job/", limit=1) for _ in range(3))) == 3 * [{}]
    assert state._store.keys.call_count == 1


async def test_calls_that_number_keys_share_one_page_and_see_each_other(monkeypatch):
    async def append(data):
        [last] = (await data.keys("job/", order="-name", limit=1)).values()
        data.put(f"job/{last + 1}", last + 1)
        return last + 1

    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    state = state_with(jobs(3))
    assert await asyncio.gather(*(state.run(append) for _ in range(3))) == [3, 4, 5]
    assert state._store.keys.call_count == 1


async def test_page_is_fetched_again_after_one_of_its_keys_is_deleted():
    async def function(data):
        await data.keys("job/", order="name", limit=2)
        data.delete("job/0")
        return list(await data.keys("job/", order="name", limit=2))

    assert await state_with(jobs(4)).run(function) == ["job/1", "job/2"]


async def test_change_of_a_listed_value_needs_a_put():
    async def function(data):
        (await data.keys())["cart"].append(1)

    with pytest.raises(RuntimeError):
        await state_with({"cart": []}).run(function)


# --------------------------------------------------------------------------------------------------------------- types


@pytest.mark.parametrize(
    ("value", "kind"),
    [({7: 1}, dict[int, int]), (Account(3), Account), ([UUID(int=7)], list[UUID]), (Decimal("1.10"), Decimal)],
)
async def test_value_comes_back_with_its_type(value, kind):
    async def function(data):
        await data.get("a", type=kind)
        data.put("a", value)
        return await data.get("a", type=kind), await data.keys(type=kind)

    assert await state_with().run(function) == (value, {"a": value})


async def test_value_of_another_type_names_its_key():
    with pytest.raises(msgspec.ValidationError, match="job/0"):
        await state_with(jobs(1)).run(StateData.keys, type=Account)


@pytest.mark.parametrize("kind", [Account, Incomparable, Extended])
async def test_only_a_changed_object_needs_a_put(kind):
    async def function(data, amount):
        (await data.get("a", type=kind)).balance += amount
        await data.get("a")

    state = state_with({"a": Account()})
    await state.run(function, 0)
    with pytest.raises(RuntimeError):
        await state.run(function, 1)


@pytest.mark.parametrize("kind", [Account, Incomparable])
async def test_default_of_a_type_is_copied_unless_it_is_a_marker(kind):
    empty, marker = kind(), object()

    async def function(data):
        account = await data.get("a", empty, type=kind)
        account.balance += 1
        data.put("a", account)
        return await data.get("b", marker, type=kind)

    assert await state_with().run(function) is marker
    assert empty.balance == 0


async def test_changed_default_still_needs_a_put_after_a_read_without_a_default():
    async def function(data):
        (await data.get("a", Account(), type=Account)).balance += 1
        await data.get("a", type=Account)

    with pytest.raises(RuntimeError):
        await state_with().run(function)


async def test_integer_keys_add_up_with_a_type_and_are_refused_without_one():
    async def add(data, **options):
        totals = await data.get("totals", {}, **options)
        totals[7] = totals.get(7, 0) + 1
        data.put("totals", totals)

    state = state_with()
    with pytest.raises(TypeError, match="type="):
        await state.run(add)
    await state.run(add, type=dict[int, int])
    await state.run(add, type=dict[int, int])
    assert await state.run(StateData.get, "totals") == {"7": 2}


async def test_type_applies_only_to_the_key_or_the_prefix_that_the_same_call_has_read():
    async def put(data, key, *, reads=True):
        if reads:
            await data.get("owner", type=UUID)
            await data.keys("guest/", type=UUID)
        data.put(key, UUID(int=7))

    state = state_with()
    await state.run(put, "owner")
    await state.run(put, "guest/new")
    calls = state.run(put, "owner"), state.run(put, "owner", reads=False), state.run(put, "owners")
    assert list(map(type, await asyncio.gather(*calls, return_exceptions=True))) == [type(None), TypeError, TypeError]


def test_initial_document_that_would_come_back_unequal_is_refused():
    with pytest.raises(TypeError, match=r"\['totals'\]"):
        State.in_memory({"totals": {7: 1}})
    with pytest.raises(ValueError, match="'7'"):
        State.in_memory({"totals": {7: 1, "7": 1}})


# ------------------------------------------------------------------------------------------------- changes after a put


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (list, lambda cart: cart.append("tea")),
        (list, lambda cart: cart.append(object())),
        (list, lambda cart: cart.append(cart)),
        (lambda: {"items": [[]]}, lambda cart: cart["items"][0].append("tea")),
        (lambda: {"paid": 1}, lambda cart: cart.update(paid=True)),
        (Incomparable, lambda account: setattr(account, "balance", 1)),
    ],
)
async def test_change_after_a_put_fails_the_call(make, change):
    async def function(data):
        value = make()
        data.put("cart", value)
        change(value)

    state = state_with()
    with pytest.raises(RuntimeError, match=r"'cart'.*after data\.put"):
        await state.run(function)
    assert await state.run(StateData.keys) == {}


async def test_change_after_a_put_is_not_hidden_by_an_update_that_lacks_it():
    async def function(data):
        cart = []
        data.put("cart", cart)
        cart.append("tea")
        data.put("cart", [*await data.get("cart"), "milk"])

    with pytest.raises(RuntimeError, match=r"after data\.put"):
        await state_with().run(function)


async def test_object_may_change_if_it_is_put_again_or_its_key_is_overwritten_or_deleted():
    async def function(data):
        job = {}
        for number in range(2):
            job["n"] = number
            data.put(f"job/{number}", job)
        for key in "again", "overwritten", "deleted":
            cart = []
            data.put(key, cart)
            cart.append("tea")
            if key == "overwritten":
                data.put(key, sorted(cart))
            else:
                await data.get(key)
                data.put(key, cart) if key == "again" else data.delete(key)

    state = state_with()
    await state.run(function)
    stored = await state.run(StateData.keys)
    assert stored == {"job/0": {"n": 0}, "job/1": {"n": 1}, "again": ["tea"], "overwritten": ["tea"]}


# ----------------------------------------------------------------------------------------------------------- conflicts


async def test_call_with_many_reads_outruns_a_rival_with_few():
    state = state_with(jobs(40))

    async def get(key):
        if state._store.get.call_count % 5 == 0:  # the rival needs the time of five reads for a change
            await edit(state, Put("hot", state._store.get.call_count))
        return await MemoryStore.get(state._store, key)

    async def report(data):
        return [await data.get(key) for key in ["hot", *jobs(40)]]

    state._store.get.side_effect = get
    assert await state.run(report) == [40, *range(40)]


async def test_call_whose_keys_have_all_changed_runs_only_twice_more():
    state = state_with(jobs(40))

    async def total(data):
        values = [await data.get(key) for key in jobs(40)]
        if not state._store.transact.called:
            await edit(state, *(Put(key, 1) for key in jobs(40)))
        return sum(values)

    assert await state.run(total) == 40
    assert state._store.transact.call_count == 3


# --------------------------------------------------------------------------------------------------- limits and errors


def test_memory_has_the_default_body_limit():
    assert {field.name: field.default for field in msgspec.structs.fields(AgentConfig)}[
        "body_limit_bytes"
    ] == _BODY_LIMIT_BYTES


@pytest.mark.parametrize(("host", "is_a_mistake"), [("127.0.0.1", False), ("[::1]", False), ("raftq", True)])
async def test_error_of_a_follower_names_localhost_if_the_address_is_another(host, is_a_mistake):
    client = AsyncMock(Client)
    client.send.return_value = HttpResponse(f"http://{host}:7480", 200, {}, b'{"id":"a-1","address":null,"term":2}')
    with pytest.raises(NotLeaderInTerm, match="a-1") as raised:
        await State(client).run(count)
    assert ("localhost" in str(raised.value)) == is_a_mistake


@pytest.mark.parametrize(("host", "voters", "warnings"), [("raftq", 3, [True]), ("raftq", 1, []), ("localhost", 3, [])])
async def test_address_that_reaches_the_leader_by_luck_warns_once(caplog, host, voters, warnings):
    client = AsyncMock(Client)
    client.status.return_value.voters = range(voters)
    client.get.return_value = None
    leader = b'{"id":"a-1","address":null,"term":2,"is_me":true}'
    client.send.return_value = HttpResponse(f"http://{host}:7480", 200, {}, leader)
    _warn_once_of_remote_agent.cache_clear()
    assert [await State(client).run(count) for _ in range(2)] == [1, 1]
    assert ["localhost" in message for message in caplog.messages] == warnings


async def test_full_document_refuses_a_write_in_memory():
    state = state_with(jobs(1))
    state._store._document.limit_bytes = len('{"job/0":0}')
    with pytest.raises(StorageFull):
        await state.run(count)


# ----------------------------------------------------------------------------------------------------------- followers


def state_of_any_pod(*, leads):
    """Return a `State` with `leader_only=False`. Its store's `leads` tells whether the pod is the leader."""
    state = State(Client(), timeout_s=timeouts.CONDITION_S, leader_only=False)
    store = state._store = state_with()._store
    store.leads = leads

    async def term():
        if not store.leads:
            raise NotLeaderInTerm("a-1 leads")
        return 1

    async def transact(operations, conditions, sent_term):
        if sent_term is not msgspec.UNSET:
            await term()
        await MemoryStore.transact(store, operations, conditions, sent_term)

    store.term = term
    store.transact.side_effect = transact
    return state


async def list_jobs(data):
    data.put("listed", list(await data.keys("job/")))


async def list_jobs_and_catch_the_error(data):
    data.put("listed", [])
    with contextlib.suppress(NotLeaderInTerm):
        await data.keys("job/")


@pytest.mark.parametrize("listing", [list_jobs, list_jobs_and_catch_the_error])
async def test_follower_refuses_only_the_call_that_lists_keys_and_sends_no_transaction_for_it(listing, monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    state = state_of_any_pod(leads=False)
    with pytest.raises(NotLeaderInTerm):
        await state.run(listing)
    first, refused, last = await asyncio.gather(*map(state.run, [count, listing, count]), return_exceptions=True)
    assert (first, type(refused), last) == (1, NotLeaderInTerm, 2)
    assert (state._store.keys.call_count, state._store.transact.call_count) == (0, 1)
    assert await state._store.get("listed") is None


async def test_handover_during_a_transaction_fails_only_the_call_that_lists_keys():
    state = state_of_any_pod(leads=True)

    async def count_and_hand_over(data):
        state._store.leads = False
        return await count(data)

    listed, counted = await asyncio.gather(*map(state.run, [list_jobs, count_and_hand_over]), return_exceptions=True)
    assert (type(listed), counted) == (NotLeaderInTerm, 1)
    assert await state._store.get("listed") is None
    state._store.leads = True
    await state.run(list_jobs)
    assert (await state._store.get("listed")).value == []


@pytest.mark.parametrize("raises", [False, True])
async def test_follower_confirms_the_reads_of_a_call_that_writes_nothing(raises):
    state = state_of_any_pod(leads=False)

    async def read(data):
        if (found := await data.get("n")) is None:
            await edit(state, Put("n", 1))
            if raises:
                raise LookupError
        return found

    assert await state.run(read) == 1


async def test_follower_does_not_repeat_a_call_whose_outcome_is_unknown():
    state = state_of_any_pod(leads=False)
    state._store.transact.side_effect = RequestOutcomeUnknown("the leader has died")
    with pytest.raises(RequestOutcomeUnknown):
        await state.run(count)
    assert state._store.transact.call_count == 1


# --------------------------------------------------------------------------------------------------- synchronous calls


def test_threads_share_one_queue(monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    state = state_with()

    async def count_once_all_wait(data):
        [(waiting, _)] = state._queues.values()
        while await data.get("n") is None and len(waiting) < 7:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        return await count(data)

    with ThreadPoolExecutor(8) as threads:
        counts = threads.map(state.run_sync, 8 * [count_once_all_wait])
    assert sorted(counts) == list(range(1, 9))
    assert state._store.transact.call_count == 1


def test_synchronous_call_sees_the_context_variables_of_its_thread():
    user = contextvars.ContextVar("user")
    user.set("ann")
    assert state_with().run_sync(lambda data: asyncio.sleep(0, user.get())) == "ann"


def test_exit_in_a_synchronous_call_reaches_the_caller_and_stops_no_later_call():
    async def leave(data):
        sys.exit(3)

    state = state_with()
    with pytest.raises(SystemExit):
        state.run_sync(leave)
    assert state.run_sync(count) == 1


def test_nested_synchronous_call_is_refused():
    async def function(data):
        state.run_sync(count)

    state = state_with()
    with pytest.raises(RuntimeError):
        state.run_sync(function)
