"""The client refuses a write that would lose data before it sends anything, so agents of any version are safe."""

import dataclasses

import msgspec
import pytest

from raftq_k8s.client import Change, Client, KeyValues, Patch, Put, Replace, State, Value
from raftq_k8s.client.uploads import MAX_REQUEST_BYTES
from tests.support.api.scripted_server import ScriptedServer, json_reply

DONE = json_reply(200, {"session": 5, "revision": 7, "existed": [True]})
PATCHES = {
    "patch": lambda writer, patch: writer.patch(patch),
    "patch in a term": lambda writer, patch: writer.patch(patch, term=1),
    "Patch": lambda writer, patch: writer.transact([Patch(patch)]),
    "dictionary": lambda writer, patch: writer.transact([{"delete": "a"}, {"patch": patch}]),
    "JSON": lambda writer, patch: writer.transact_json(msgspec.json.encode({"do": [{"patch": patch}]})),
}
WRITES = {
    "put": lambda writer, value: writer.put("a", value),
    "put in a term": lambda writer, value: writer.put("a", value, term=1),
    "patch": lambda writer, value: writer.patch({"a": value}),
    "replace": lambda writer, value: writer.replace(value),
    "upload": lambda writer, value: writer.replace({"a": [value], "b": "x" * MAX_REQUEST_BYTES}),
    "Put": lambda writer, value: writer.transact([Put("a", value)]),
    "Patch": lambda writer, value: writer.transact([Patch({"a": value})]),
    "Replace": lambda writer, value: writer.transact([Replace(value)]),
    "dictionary": lambda writer, value: writer.transact([{"put": "a", "value": value}]),
}


@dataclasses.dataclass
class Settings:
    colour: str = "blue"


async def assert_refused(write, value, error, remedy):
    async with ScriptedServer(DONE) as server:
        client = Client(server.url)
        for writer in client, client.session():
            with pytest.raises(error, match=remedy):
                await write(writer, value)
    assert server.requests == []


@pytest.mark.parametrize("write", PATCHES.values(), ids=PATCHES)
async def test_patch_that_is_not_an_object_is_not_sent(write):
    for patch in None, [], [{"op": "remove", "path": "/a"}], 0, False, "", "{}", msgspec.Raw(b" null"):
        await assert_refused(write, patch, ValueError, "replace")
    await assert_refused(write, b"{}", TypeError, r"msgspec\.Raw|replace")


@pytest.mark.parametrize("write", PATCHES.values(), ids=PATCHES)
async def test_patch_of_any_type_that_becomes_an_object_is_sent(write):
    patches = {}, {"patch": None}, Settings(), msgspec.Raw(b"\n {}")
    async with ScriptedServer(DONE) as server:
        for patch in patches:
            await write(Client(server.url), patch)
    assert len(server.requests) == len(patches)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_encoding_of_a_file_does_not_hide_what_a_patch_is(encoding):
    await assert_refused(PATCHES["patch"], msgspec.Raw("[]".encode(encoding)), ValueError, "replace")
    text = '{"do": [{"patch": null}]}'.encode(encoding)
    await assert_refused(lambda writer, text: writer.transact_json(text), text, ValueError, "replace")
    async with ScriptedServer(DONE) as server:
        assert await Client(server.url).patch(msgspec.Raw("{}".encode(encoding))) == 7


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_dictionary_with_colliding_keys_is_not_sent(write):
    await assert_refused(write, {"7": 1, 7: 1}, ValueError, r"str\(key\)")


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_value_that_would_come_back_unequal_is_not_sent(write):
    await assert_refused(write, {"7": 1, 8: 1}, TypeError, r"str\(key\)")
    await assert_refused(write, {"seats": [(3, "A")]}, TypeError, r"\['seats'\]\[0\].*list\(value\)")


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_dataclass_is_sent(write):
    async with ScriptedServer(DONE) as server:
        await write(Client(server.url).session(), Settings())
    assert b'{"colour":"blue"}' in server.received[-1].body


async def test_value_that_was_changed_after_its_operation_was_created_is_checked():
    seats = []
    operation = Put("seats", seats)
    seats.append((3, "A"))
    await assert_refused(lambda writer, operation: writer.transact([operation]), operation, TypeError, r"list\(value\)")


@pytest.mark.parametrize(
    "result", [Value(b"{}", 7), Change("a", b"{}"), KeyValues(7, {}), {"a": Value(b"1", 7)}, [Value(b"1", 7)]]
)
async def test_result_of_a_read_is_not_stored_in_place_of_its_value(result):
    async def put(data):
        data.put("a", result)

    for write in (
        *map(WRITES.get, ["put", "put in a term", "replace", "Put", "Replace"]),
        PATCHES["patch"],
        PATCHES["Patch"],
    ):
        await assert_refused(write, result, TypeError, r"found\.value")
    with pytest.raises(TypeError, match=r"found\.value"):
        await State.in_memory().run(put)
