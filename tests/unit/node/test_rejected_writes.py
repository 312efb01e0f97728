"""A write through `submit` takes effect or raises. Only a condition that the caller has set can fail in silence."""

import pickle

import pytest

from raftq_k8s import (
    BadMessage,
    DocumentNotObject,
    DocumentTooLarge,
    OpenSession,
    PatchDocument,
    PatchTooExpensive,
    PutKey,
    PutKeyIf,
    RevisionMismatch,
    SessionCommand,
    TooLarge,
    Transaction,
    WriteRejected,
    encode_command,
)
from raftq_k8s.state import transaction
from tests.support.fake_time import in_fake_time
from tests.support.raft.library_network import LibraryNetwork


async def alone(node, command):
    return await node.submit(command, 5)


async def in_a_transaction(node, command):
    return await node.submit(Transaction((), (command,)), 5)


async def in_a_session(node, command):
    session = (await node.submit(OpenSession(), 5)).session
    return await node.submit(SessionCommand(session, 1, encode_command(command)), 5)


each_way = pytest.mark.parametrize("submit", [alone, in_a_transaction, in_a_session])


@each_way
@pytest.mark.parametrize("patch", [b"null", b"[]", b'"{}"', b"0"])
@in_fake_time
async def test_patch_that_is_no_object_is_refused_on_every_node(submit, patch):
    async with LibraryNetwork() as network:
        leader = await network.leader()
        await submit(leader, PatchDocument(b'{"kept":1}'))
        for node in network.nodes.values():
            with pytest.raises(BadMessage, match="ReplaceDocument"):
                await submit(node, PatchDocument(patch))
        assert leader.get_data() == {"kept": 1}


@each_way
@pytest.mark.parametrize(
    ("document", "command", "rejection"),
    [
        ([], PutKey("a", b"1"), DocumentNotObject),
        ({}, PutKey("a", b"1" * 30), DocumentTooLarge),
        ({"a": {"b": 1}}, PatchDocument(b'{"a":{"b":2}}'), PatchTooExpensive),
    ],
)
@in_fake_time
async def test_write_that_the_document_cannot_take_raises_on_every_node(
    submit, document, command, rejection, monkeypatch
):
    monkeypatch.setattr(transaction, "MAX_MERGED_BYTES", 10)
    async with LibraryNetwork() as network:
        leader = await network.leader()
        await leader.dispatch("replicateData", document)
        for node in network.nodes.values():
            node.state.document.limit_bytes = 20
        for node in network.nodes.values():
            with pytest.raises(WriteRejected) as raised:
                await submit(node, command)
            assert isinstance(pickle.loads(pickle.dumps(raised.value)).rejection, rejection)
        assert leader.get_data() == document


@in_fake_time
async def test_failed_condition_is_returned():
    async with LibraryNetwork("a") as network:
        assert isinstance(await alone(await network.leader(), PutKeyIf("a", b"1", 7)), RevisionMismatch)


@in_fake_time
async def test_replacement_above_the_size_limit_raises_too_large():
    async with LibraryNetwork("a") as network:
        node = await network.leader()
        node.state.document.limit_bytes = 20
        with pytest.raises(TooLarge, match="20 bytes"):
            await node.dispatch("replicateData", node.get_data() | {"a": "x" * 30})
