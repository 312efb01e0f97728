"""Paging through a real agent's keys by name."""

import asyncio
import random

import pytest
import pytest_asyncio

from raftq_k8s.client import Client, State, StateData
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.random_calls import random_name
from tests.support.rival import as_rival

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("pages")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(tmp_path_factory):
    async with (
        PatientCluster(tmp_path_factory.mktemp("pages"), 1) as cluster,
        Client((await cluster.leader()).url, timeout_s=timeouts.CONDITION_S) as client,
    ):
        yield client


async def page_of_client(client, **fields):
    return list((await client.keys("é/", **fields)).keys)


async def page_of_state(client, **fields):
    return list(await State(client, timeout_s=timeouts.CONDITION_S).run(StateData.keys, "é/", **fields))


@pytest.mark.parametrize("order", ["name", "-name"])
@pytest.mark.parametrize("page_of", [page_of_client, page_of_state])
async def test_pages_beside_a_writer_have_every_lasting_key_once(client, page_of, order):
    rng = random.Random(order)
    names = sorted({f"é/{random_name(rng)}" for _ in range(1500)})
    rng.shuffle(names)
    lasting, passing = names[:400], names[400:]
    await client.replace(dict.fromkeys(["é", "é0", *lasting, *passing[::2]], "x" * 100))

    async def write(last_seen):
        changes = {name: rng.choice([None, 1]) for name in rng.sample(passing, 20)} | {rng.choice(lasting): 2}
        await client.patch(changes | ({last_seen: None} if last_seen in passing else {}))

    seen = []
    after = None
    while page := (await asyncio.gather(page_of(client, order=order, after=after, limit=25), write(after)))[0]:
        seen += page
        after = page[-1]
    assert seen == sorted(set(seen), key=str.encode, reverse=order == "-name")
    assert set(lasting) < set(seen) < set(names)


@pytest.mark.parametrize(("key", "expected"), [("job/b", ["job/a", "job/b"]), ("other", ["job/a", "job/c"])])
async def test_new_key_inside_a_full_page_repeats_the_call(client, key, expected):
    pages = []

    async def function(data):
        pages.append(list(await data.keys("job/", order="name", limit=2)))
        if len(pages) == 1:
            await as_rival(client.put(key, 1))
        return pages[-1]

    await client.replace({"job/c": 1, "job/a": 2, "job/d": 3})
    assert await State(client, timeout_s=timeouts.CONDITION_S).run(function) == expected
    assert len(pages) == (1 if key == "other" else 2)
