"""Random calls of `State` give the results and the order of keys that a plain `dict` gives."""

import asyncio
import random
from itertools import count

import pytest

from raftq_k8s.client import Delete, Put, State
from raftq_k8s.client.state_memory import MemoryStore
from raftq_k8s.state.listings import Listing
from tests.support import timeouts
from tests.support.random_calls import Refused, on_data, on_dict, random_key, random_steps, unprotect_full_pages

SEEDS = 15


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_CONFLICT_PAUSE_S", 0)
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)


class RivalledStore(MemoryStore):
    """Before some requests, another writer changes the document and the `model`."""

    def __init__(self, rng, rivalry, *, ignores_limit):
        super().__init__({})
        self.model = {}
        self.rng = rng
        self.rivalry = rivalry
        self.ignores_limit = ignores_limit
        self.values = count(-1, -1)

    async def interfere(self):
        while self.rng.random() < self.rivalry:
            key = random_key(self.rng)
            if key in self.model and self.rng.random() < 0.7:
                await super().transact([Delete(key)], [], 1)
                del self.model[key]
            else:
                await super().transact([Put(key, value := next(self.values))], [], 1)
                self.model[key] = value

    async def get(self, key):
        await self.interfere()
        return await super().get(key)

    async def keys(self, listing):
        await self.interfere()
        return await super().keys(listing.with_limit(None) if self.ignores_limit else listing)

    async def transact(self, operations, conditions, term):
        await self.interfere()
        await super().transact(operations, conditions, term)


@pytest.mark.parametrize("rivalry", [0, 0.3])
@pytest.mark.parametrize("concurrent_calls", [1, 6], ids=["unshared", "shared"])
@pytest.mark.parametrize("seeds", [SEEDS, pytest.param(1000, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
async def test_random_calls_match_a_dict_in_results_and_order(seeds, concurrent_calls, rivalry):
    for seed in range(seeds):
        await check_calls(seed, concurrent_calls, rivalry)


async def test_calls_are_wrong_if_a_full_page_leaves_its_prefix_unprotected(monkeypatch):
    unprotect_full_pages(monkeypatch)
    with pytest.raises(AssertionError, match="seed"):
        await test_random_calls_match_a_dict_in_results_and_order(SEEDS, 1, 0.3)


async def check_calls(seed, concurrent_calls, rivalry):
    rng = random.Random(seed)
    state = State.in_memory(timeout_s=timeouts.CONDITION_S)
    store = state._store = RivalledStore(rng, rivalry, ignores_limit=seed % 3 == 0)

    async def call(steps):
        try:
            seen = await state.run(on_data, steps)
        except Refused as error:
            seen = list(error.args)
        expected, store.model = on_dict(store.model, steps)  # callers wake in the order of their calls
        assert seen == expected, f"seed {seed}: {steps}"

    for _ in range(60 // concurrent_calls):
        await asyncio.gather(*(call(random_steps(rng)) for _ in range(concurrent_calls)))
        stored = await MemoryStore.keys(store, Listing())
        assert [(key, found.value) for key, found in stored.keys.items()] == list(store.model.items()), f"seed {seed}"
