"""No write creates a key above the limit, and longer keys of earlier releases stay usable.

The writes go through a real node, its HTTP API and the client.
"""

import asyncio
import json

import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client, Condition, Delete, Patch, PreconditionFailed, Presence, Put, Replace
from raftq_k8s.client.errors import RequestRejected
from raftq_k8s.node.errors import BadMessage
from raftq_k8s.raft.types import Index, MemberId
from raftq_k8s.state import commands
from raftq_k8s.state.document import Document
from raftq_k8s.state.key_limit import find_new_long_key
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.waiting import until

LONGEST = "é" * 256
TOO_LONG = LONGEST + "k"
BEYOND_A_URL = "😀" * 3000


@pytest.fixture
async def node():
    node = Raftq(RaftqOptions(bootstrap=True, max_message_bytes=3 << 20), volume=MemoryVolume(MemberId("a")))
    await node.dispatch("serviceStarted", {"node": {"id": "a", "time": 1}})
    await until(lambda: node.leadership().established)
    yield node
    await node.destroy()


@pytest.fixture
async def client(node):
    api = HttpApi(node, "127.0.0.1", 0, identity=AgentIdentity("9.9.9"))
    await api.start()
    async with Client([f"127.0.0.1:{api.port}"]) as client:
        yield client
    await api.close()


@pytest.fixture
def store(node, monkeypatch):
    """Return a function that writes a key as an earlier release does: only the receiving node skips the check."""

    async def store_key(key):
        with monkeypatch.context() as earlier:
            earlier.setattr("raftq_k8s.node.raftq.find_new_long_key", lambda *_: None)
            await node.submit(commands.PutKey(key, b"0"), 30)

    return store_key


async def in_session(client, key):
    async with client.session() as session:
        await session.patch({key: 1})


HTTP_WRITES = {
    "put": lambda client, key: client.put(key, 1),
    "conditional put": lambda client, key: client.put(key, 1, if_revision=Presence.ABSENT),
    "patch": lambda client, key: client.patch({"a": 1, key: 1}),
    "replace": lambda client, key: client.replace({"a": 1, key: 1}),
    "upload": lambda client, key: client.replace({"a": "x" * 600_000, "b": "x" * 600_000, key: 1}),
    "session": in_session,
    "put in a transaction": lambda client, key: client.transact([Put("a", 1), Put(key, 1)]),
    "patch in a transaction": lambda client, key: client.transact([Patch({key: 1})]),
    "replace in a transaction": lambda client, key: client.transact([Replace({key: 1})]),
}
LIBRARY_WRITES = {
    "replicateData": lambda node, key: node.dispatch("replicateData", {key: 1}),
    "PutKey": lambda node, key: node.submit(commands.PutKey(key, b"1"), 30),
    "PutKeyIf": lambda node, key: node.submit(commands.PutKeyIf(key, b"1", 0), 30),
    "escaped": lambda node, key: node.submit(commands.PatchDocument(json.dumps({key: 1}).encode()), 30),
}


@pytest.mark.parametrize("way", HTTP_WRITES)
async def test_no_route_creates_a_long_key(node, client, way):
    with pytest.raises(RequestRejected) as raised:
        await HTTP_WRITES[way](client, TOO_LONG)
    status = 414 if way.endswith("put") else 422
    assert (raised.value.problem.status, raised.value.problem.kind) == (status, "key-too-long")
    assert node.get_data() == {}
    await HTTP_WRITES[way](client, LONGEST)
    assert node.get_data()[LONGEST] == 1


@pytest.mark.parametrize("way", LIBRARY_WRITES)
async def test_library_creates_no_long_key(node, way):
    with pytest.raises(BadMessage, match=r"513.*512"):
        await LIBRARY_WRITES[way](node, TOO_LONG)
    assert node.get_data() == {}
    await LIBRARY_WRITES[way](node, LONGEST)
    assert node.get_data() == {LONGEST: 1}


@pytest.mark.parametrize("document", [{"a": {TOO_LONG: 1}}, [{TOO_LONG: 1}], TOO_LONG], ids=["value", "array", "text"])
async def test_only_top_level_keys_are_limited(node, document):
    await node.dispatch("replicateData", document)
    assert node.get_data() == document


@pytest.mark.parametrize("way", [way for way in HTTP_WRITES if way != "conditional put"])
async def test_stored_long_key_can_be_changed(node, client, store, way):
    await store(TOO_LONG)
    await HTTP_WRITES[way](client, TOO_LONG)
    assert node.get_data()[TOO_LONG] == 1


async def test_stored_key_beyond_a_url_can_be_changed(node, client, store):
    await store(BEYOND_A_URL)
    assert (await client.put(BEYOND_A_URL, 1, if_revision=Presence.PRESENT)).existed
    assert node.get_data()[BEYOND_A_URL] == 1


DELETIONS = {
    "delete": lambda client, key: client.delete(key),
    "conditional delete": lambda client, key: client.delete(key, if_revision=Presence.PRESENT),
    "patch": lambda client, key: client.patch({key: None}),
    "transaction": lambda client, key: client.transact([Delete(key)], [Condition(key, Presence.PRESENT)]),
}


@pytest.mark.parametrize("key", [TOO_LONG, BEYOND_A_URL], ids=["in a URL", "beyond a URL"])
@pytest.mark.parametrize("way", DELETIONS)
async def test_stored_long_key_can_be_read_and_deleted(client, store, key, way):
    await store(key + "other")
    await store(key)
    found = await client.get(key)
    assert (found.value, found.revision) == (0, (await client.document()).revision)
    with pytest.raises(PreconditionFailed):
        await client.delete(key, if_revision=found.revision + 1)
    assert await DELETIONS[way](client, key)
    assert await client.get(key) is None
    assert not await client.delete(key)
    await client.patch({key: None})


async def test_node_catches_up_before_it_takes_a_key_for_new(node, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr("raftq_k8s.node.raftq.find_new_long_key", lambda *_: None)
        stored = asyncio.create_task(node.submit(commands.PutKey(TOO_LONG, b"0"), 30))
        await asyncio.sleep(0)
    monkeypatch.setattr(node, "read", lambda _: stored)
    assert node.get_data() == {}
    assert (await node.submit(commands.PutKey(TOO_LONG, b"1"), 30)).existed


def test_log_entries_of_earlier_releases_keep_their_long_keys():
    command = commands.encode(commands.PatchDocument(json.dumps({TOO_LONG: 1}).encode()))
    assert commands.may_enter_log(command)
    state = StateMachine()
    state.apply(Index(1), command)
    assert state.document.get(TOO_LONG) == (b"1", 1)


@pytest.mark.parametrize("command", [b"x" * 600, commands.encode(commands.PatchDocument(b"{" * 600))], ids=["x", "{"])
def test_malformed_command_is_left_to_the_other_checks(command):
    assert find_new_long_key(command, Document()) is None
