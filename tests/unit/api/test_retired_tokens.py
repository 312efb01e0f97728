"""No request outlives its token, and clients that follow a rotation notice nothing."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest
from aiohttp import ClientPayloadError, ClientSession, web

from raftq_k8s.api import auth, events
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client, Unauthorized
from raftq_k8s.client.http import BearerToken, HttpTransport
from raftq_k8s.proxy import leader_watch
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import problem
from tests.support.waiting import until

OLD, NEW = ({"Authorization": f"Bearer {name}"} for name in ("old", "new"))
EACH_KIND = pytest.mark.parametrize("agent", ["token_file", "read_token_file"], indirect=True)


def write_tokens(file, *tokens):
    file.with_suffix(".next").write_text("\n".join(tokens))
    file.with_suffix(".next").replace(file)


@pytest.fixture
async def agent(raftq, tmp_path, monkeypatch, request):
    """An agent that needs a token for all reads. It accepts `old` and `new` until `retire` removes the former.

    They are API tokens, unless the parameter names another setting.
    """
    monkeypatch.setattr(auth, "TOKEN_CHECK_INTERVAL_S", 0.0)
    monkeypatch.setattr(events, "CHECK_S", 0.01)
    file = tmp_path / "token"
    write_tokens(file, "old", "new")
    write_tokens(tmp_path / "other", "other")
    files = {"token_file": tmp_path / "other", getattr(request, "param", "token_file"): file}
    api = HttpApi(raftq, "127.0.0.1", 0, auth=auth.Authorizer("127.0.0.1", **files, protect_reads=True))
    await api.start()
    url = f"http://127.0.0.1:{api.port}"
    async with ClientSession(url) as http:
        yield SimpleNamespace(api=api, url=url, http=http, file=file, retire=lambda: write_tokens(file, "new"))
    await api.close()


def count_streams(agent):
    """Return the number of event streams that have ended."""
    return sum(count for (route, _, _), count in agent.api.requests.counts.items() if "events" in route)


@EACH_KIND
@pytest.mark.parametrize("path", ["/v1/events", "/v1/leader/events", "/ui/events"])
async def test_only_the_stream_with_the_retired_token_ends(agent, path):
    async with agent.http.get(path, headers=OLD) as old, agent.http.get(path, headers=NEW) as new:
        agent.retire()
        async with asyncio.timeout(10):
            await old.read()
        assert not new.content.is_eof()


async def test_client_that_is_still_catching_up_gets_no_later_change(agent, raftq, monkeypatch):
    async def drain(stream, _is_too_late):
        if stream.position == 1:
            agent.retire()
            raftq.apply(PutKey("later", b"2"))

    monkeypatch.setattr(events.EventStream, "drain", drain)
    raftq.apply(PutKey("earlier", b"1"))
    reader, writer = await asyncio.open_connection("127.0.0.1", agent.api.port)
    with contextlib.closing(writer):
        writer.write(b"GET /v1/events?after=0 HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer old\r\n\r\n")
        async with asyncio.timeout(10):
            received = await reader.read()
    assert b"earlier" in received
    assert b"later" not in received


@EACH_KIND
@pytest.mark.parametrize("path", ["/v1/snapshot", "/v1/data", "/v1/data?prefix=", "/v1/data/large"])
async def test_only_the_download_with_the_retired_token_is_cut_off(agent, raftq, monkeypatch, path):
    raftq.apply(PutKey("large", b'"%b"' % (b"x" * 200_000)))
    may_continue = asyncio.Event()
    prepare = web.StreamResponse.prepare

    async def send_headers_and_wait(response, request):
        await prepare(response, request)
        await may_continue.wait()

    monkeypatch.setattr(web.StreamResponse, "prepare", send_headers_and_wait)
    async with agent.http.get(path, headers=OLD) as old, agent.http.get(path, headers=NEW) as new:
        agent.retire()
        may_continue.set()
        assert len(await new.read()) > 200_000
        with pytest.raises(ClientPayloadError):
            await old.read()


@pytest.mark.parametrize("headers", [OLD, NEW], ids=["old", "new"])
async def test_write_is_refused_if_its_token_is_retired_while_its_body_arrives(agent, raftq, headers):
    async def body():
        agent.retire()
        yield b"1"

    async with agent.http.put("/v1/data/a", data=body(), headers=headers, expect100=True) as response:
        if headers is OLD:
            assert (await problem(response, 403))["type"].endswith(":invalid-token")
    assert len(raftq.submitted) == (headers is NEW)


@EACH_KIND
async def test_watch_continues_with_a_rotated_file_and_is_refused_with_the_retired_token(agent, raftq):
    async def watch(token, keys):
        async with Client(agent.url, token=token) as client:
            async for event in client.watch(after=0):
                keys += (change.key for change in event.changes)

    rotated, retired = [], []
    watches = [asyncio.create_task(watch(*each)) for each in ((agent.file, rotated), ("old", retired))]
    raftq.apply(PutKey("before", b"1"))
    await until(lambda: rotated and retired)
    agent.retire()
    await until(lambda: count_streams(agent) >= 2, "both streams to end")
    raftq.apply(PutKey("between", b"2"))
    with pytest.raises(Unauthorized):
        await watches[1]
    raftq.apply(PutKey("after", b"3"))
    await until(lambda: "after" in rotated)
    watches[0].cancel()
    await asyncio.wait(watches)
    assert (rotated, retired) == (["before", "between", "after"], ["before"])


async def test_proxy_keeps_its_destination_during_a_rotation(agent, raftq, monkeypatch):
    monkeypatch.setattr(leader_watch, "RETRY_DELAY_S", 0.001)
    raftq.members.statuses = tuple
    monkeypatch.setattr(leader_watch.LeaderWatch, "_keep_polling", lambda *_: asyncio.Event().wait())
    published = []

    async def rotate():
        await until(lambda: published and published[-1])
        published.clear()
        agent.retire()
        await until(lambda: count_streams(agent), "the stream to end")
        raftq.set_status(leader_http="127.0.0.2:7480", term=8)
        await until(lambda: published and published[-1] and published[-1].host == "127.0.0.2")

    raftq.set_status(leader_http="127.0.0.1:7480")
    async with HttpTransport(BearerToken(agent.file)) as http:
        watch = leader_watch.LeaderWatch(http, [agent.url], print, needs_confirmation=True, by_name=True)
        await leader_watch.run_until_first_ends(watch.run(published.append), rotate())
    assert None not in published
