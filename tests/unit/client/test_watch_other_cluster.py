"""A watch never continues in a reinstalled cluster, whose revisions have other meanings. The nodes are real."""

import asyncio
from contextlib import aclosing

import pytest
from aiohttp import ClientSession

from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client, Compacted
from raftq_k8s.client.event_streams import REVISIONS_PER_CLUSTER, RevisionOrigins
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import PutKey
from raftq_k8s.storage.volume import MemoryVolume
from tests.support import timeouts
from tests.support.api.scripted_server import take


class Installation:
    """A cluster of one node, behind an address that stays the same."""

    def __init__(self):
        self.port = 0

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    async def install(self, prefix, keys):
        self.node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("a-0")))
        await self.node.dispatch("serviceStarted", {"node": {"id": "a-0", "time": 1}})
        for number in range(keys):
            await self.put(f"{prefix}{number}")
        await self.listen()

    async def listen(self):
        self.api = HttpApi(self.node, "127.0.0.1", self.port)
        await self.api.start()
        self.port = self.api.port

    async def put(self, key):
        await self.node.submit(PutKey(key, b"1"), timeouts.CONDITION_S)

    async def uninstall(self):
        await self.api.close()
        await self.node.destroy()

    async def reinstall(self):
        """Replace the cluster with one that has passed its revision."""
        await self.uninstall()
        await self.install("new", 10)


@pytest.fixture
async def installation():
    installation = Installation()
    await installation.install("old", 2)
    yield installation
    await installation.uninstall()


async def next_key(watch):
    async with asyncio.timeout(timeouts.CONDITION_S):
        return (await anext(watch)).changes[0].key


async def first_key(client, after):
    async with aclosing(client.watch(after)) as watch:
        return await next_key(watch)


async def test_watch_resumes_in_its_own_cluster_but_not_in_another(installation):
    async with aclosing(Client(installation.url).watch(0)) as watch:
        assert [await next_key(watch) for _ in range(2)] == ["old0", "old1"]
        await installation.api.close()
        await installation.put("later")
        await installation.listen()
        assert await next_key(watch) == "later"
        await installation.reinstall()
        with pytest.raises(Compacted):
            await next_key(watch)


async def last_of_a_watch(client):
    return (await take(client.watch(0), 2))[-1]


@pytest.mark.parametrize(
    "read",
    [Client.document, Client.keys, lambda client: client.get("old1"), last_of_a_watch],
    ids=["document", "keys", "get", "watch"],
)
async def test_watch_refuses_a_revision_of_the_former_cluster_until_the_caller_reads_again(installation, read):
    client = Client(installation.url)
    revision = (await read(client)).revision
    await installation.reinstall()
    current = (await client.document()).revision  # as another task may do
    for _ in range(2):
        with pytest.raises(Compacted):
            await first_key(client, revision)
    await installation.put("later")
    assert await first_key(client, current) == "later"
    assert await first_key(client, 0) == "new0"


async def test_revision_that_both_clusters_have_returned_belongs_to_the_later_read(installation):
    client = Client(installation.url)
    revision = (await client.document()).revision
    await installation.uninstall()
    await installation.install("new", 2)
    assert (await client.document()).revision == revision
    await installation.put("later")
    assert await first_key(client, revision) == "later"


async def test_watch_moves_on_to_a_server_of_its_own_cluster(installation):
    other = Installation()
    await other.install("other", 10)
    try:
        async with aclosing(Client([installation.url, other.url]).watch(0)) as watch:
            assert [await next_key(watch) for _ in range(2)] == ["old0", "old1"]
            await installation.api.close()
            await installation.put("later")
            await installation.listen()
            assert await next_key(watch) == "later"
    finally:
        await other.uninstall()


async def test_http_client_that_names_its_cluster_gets_410_from_another(installation):
    async def resume(**query):
        async with ClientSession() as http, http.get(f"{installation.url}/v1/events", params=query) as response:
            return response.status, response.headers.get("X-Raftq-Cluster")

    async with ClientSession() as http, http.get(f"{installation.url}/v1/data?prefix=") as response:
        cluster, revision = response.headers["X-Raftq-Cluster"], (await response.json())["revision"]
    assert await resume(after=revision, cluster=cluster) == (200, cluster)
    await installation.reinstall()
    assert await resume(after=revision, cluster=cluster) == (410, None)


async def test_agent_without_a_cluster_asks_a_watch_to_retry():
    api = HttpApi(Raftq(RaftqOptions(), volume=MemoryVolume(MemberId("a-0"))), "127.0.0.1", 0)
    await api.start()
    async with (
        ClientSession() as http,
        http.get(f"http://127.0.0.1:{api.port}/v1/events?after=5&cluster=a") as response,
    ):
        assert response.status == 503
    await api.close()


def test_reads_of_a_new_cluster_do_not_displace_the_revisions_of_the_former():
    origins = RevisionOrigins()
    origins.add(5, "former")
    for revision in range(10, 11 + REVISIONS_PER_CLUSTER):
        origins.add(revision, "new")
    assert [origins.cluster_of(revision) for revision in (5, 10, 11)] == ["former", None, "new"]
