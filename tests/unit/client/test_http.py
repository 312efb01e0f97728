import asyncio
import re

import pytest

from raftq_k8s.client import Client, Unreachable
from raftq_k8s.client.http import BearerToken, EventStreamDecoder, ServerSentEvent, normalize_endpoint
from tests.support.api.scripted_server import Reply, ScriptedServer, json_reply

DONE = json_reply(200, {"revision": 7}, ETag='"7"')
BLUE = Reply(200, b'"blue"', (("ETag", '"7"'),))


@pytest.mark.parametrize("response", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b""], ids=["plain", "closed"])
async def test_server_without_tls_is_explained(response: bytes, snapshot):
    async def respond_without_tls(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1 << 16)
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(respond_without_tls, "127.0.0.1", 0) as server:
        address = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with Client(address, timeout_s=1) as client:
            with pytest.raises(Unreachable, match=address) as raised:
                await client.get("colour")
            snapshot(str(raised.value), {address: "SERVER"})


async def test_single_address_needs_no_list():
    async with ScriptedServer(BLUE) as server, Client(server.url) as client:
        assert await client.get("colour") is not None


async def test_keys_are_percent_encoded():
    async with ScriptedServer(BLUE) as server, Client([server.url]) as client:
        for key in ("a/b", "..", "grün?#%", "a b"):
            await client.get(key)
    assert [request.target.partition("?")[0] for request in server.received] == [
        "/v1/data/a%2Fb",
        "/v1/data/%2E%2E",
        "/v1/data/gr%C3%BCn%3F%23%25",
        "/v1/data/a%20b",
    ]


async def test_changed_token_file_is_loaded_again(tmp_path):
    file = tmp_path / "token"
    file.write_text("first\nsecond\n")
    async with ScriptedServer(DONE) as server, Client([server.url], token=file) as client:
        await client.put("colour", "blue")
        file.write_text("third\n")
        await client.put("colour", "red")
    writes = [request for request in server.received if request.method == "PUT"]
    assert [request.headers["authorization"] for request in writes] == ["Bearer first", "Bearer third"]


@pytest.mark.parametrize("text", ["old\nnew", "\ufeff old\r\nnew\r\n"])
def test_string_with_the_two_tokens_of_a_rotation_sends_the_first(text):
    assert BearerToken(text).headers() == {"Authorization": "Bearer old"}


@pytest.mark.parametrize("token", ["nul\0byte", "", " ", "not-utf-8-\udcf6"])
def test_invalid_token_is_rejected(token):
    with pytest.raises(ValueError, match=r"(?i)token"):
        Client(token=token)


@pytest.mark.parametrize(
    "address",
    ["", "ftp://raftq", "http://", "http://a b", "http://a:b", "http://a:65536", "http://:7480", "http://[::1"],
)
def test_invalid_address_is_rejected(address):
    with pytest.raises(ValueError, match=re.escape(repr(address))):
        Client([address])


@pytest.mark.parametrize(
    ("address", "normalized"),
    [
        ("raftq", "http://raftq:7480"),
        ("raftq:80", "http://raftq:80"),
        ("http://raftq/", "http://raftq"),
        ("https://raftq:7480", "https://raftq:7480"),
        ("HTTP://raftq:80\r\n", "http://raftq:80"),
        ("[::1]", "http://[::1]:7480"),
        ("[::1]:80", "http://[::1]:80"),
    ],
)
def test_address_is_completed(address, normalized):
    assert normalize_endpoint(address) == normalized


def test_event_stream_is_decoded_from_chunks_of_any_size():
    text = b': hello\r\nid: 5\r\nevent: change\r\ndata: {"a":\r\ndata: 1}\r\n\r\n\ndata:x\n\nid: 6\n\n'
    whole = EventStreamDecoder().feed(text)
    assert whole == [ServerSentEvent("change", b'{"a":\n1}'), ServerSentEvent("message", b"x")]
    decoder = EventStreamDecoder()
    assert [event for at in range(len(text)) for event in decoder.feed(text[at : at + 1])] == whole


def test_event_id_counts_when_event_is_complete():
    decoder = EventStreamDecoder()
    for chunk, last_id in ((b"id: 5\n", ""), (b"data: x\n", ""), (b"\n", "5"), (b":\nid: 7\n\n", "7")):
        decoder.feed(chunk)
        assert decoder.last_event_id == last_id


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_token_file_saved_on_windows(tmp_path, encoding):
    path = tmp_path / "token"
    path.write_bytes("secret\r\n".encode(encoding))
    assert BearerToken(path).headers() == {"Authorization": "Bearer secret"}
