"""The live page: its files, and the stream of its events."""

import asyncio
import re
from copy import replace
from pathlib import Path

import msgspec
import pytest
from aiohttp import ClientSession

import raftq_k8s
from raftq_k8s.api import ui
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.cluster_view import Collector
from raftq_k8s.api.member_client import Credentials
from raftq_k8s.api.server import HttpApi, HttpLimits
from raftq_k8s.node.status import RaftRole
from raftq_k8s.raft.types import Term
from raftq_k8s.status.verdict.facts import ClusterView
from tests.support.api.fake_raftq import ME, OTHER, FakeRaftq, problem

FILES = Path(raftq_k8s.__file__).parent / "ui"


# --------------------------------------------------------------------------------------------------------------- files


async def test_page_may_run_nothing_but_its_own_files(http: ClientSession) -> None:
    response = await http.get("/ui")
    policy = response.headers["Content-Security-Policy"]
    assert response.status == 200
    assert "default-src 'none'; script-src 'self'" in policy
    assert "unsafe" not in policy


async def test_all_files_that_the_page_names_are_served(http: ClientSession) -> None:
    named = set(re.findall(r'"ui/files/([^"]+)"', await (await http.get("/ui")).text()))
    for script in FILES.glob("*.js"):
        named |= set(re.findall(r'from "\./([^"]+)"', script.read_text()))
    assert "preact.js" in named
    for name in named:
        assert (await http.get(f"/ui/files/{name}")).status == 200, name


@pytest.mark.parametrize("name", ["no.js", "..%2F..%2Fapi%2Fui.py", "README.md"])
async def test_other_files_are_not_served(http: ClientSession, name: str) -> None:
    await problem(await http.get(f"/ui/files/{name}"), 404)


@pytest.mark.parametrize("path", ["/ui", "/ui/files/app.js"])
async def test_no_browser_keeps_files_of_another_release(http: ClientSession, path: str) -> None:
    """Builders of images may give all files one time, so equal time and size do not mean equal content."""
    assert (await http.get(path)).headers["Cache-Control"] == "no-store"


@pytest.mark.parametrize("path", ["/", "/ui/"])
async def test_similar_addresses_lead_to_the_page(http: ClientSession, path: str) -> None:
    assert (await http.get(path)).url.path == "/ui"


async def test_page_can_be_turned_off(raftq: FakeRaftq) -> None:
    api = HttpApi(raftq, "127.0.0.1", 0, ui=False)
    await api.start()
    async with ClientSession(f"http://127.0.0.1:{api.port}") as http:
        for path in ("/", "/ui"):
            await problem(await http.get(path), 404)
    await api.close()


def test_page_has_at_most_150_kilobytes() -> None:
    served = [file for file in FILES.rglob("*.*") if file.suffix in (".html", ".css", ".js", ".svg")]
    assert sum(file.stat().st_size for file in served) <= 150_000


# -------------------------------------------------------------------------------------------------------------- events


async def next_view(response) -> ClusterView:  # type: ignore[no-untyped-def]
    async with asyncio.timeout(20):
        while not (line := await response.content.readline()).startswith(b"data: "):
            assert line, "the stream ended"
    view = msgspec.json.decode(line.removeprefix(b"data: "), type=ClusterView)
    assert isinstance(view, ClusterView)
    return view


async def test_change_of_leader_is_sent_at_once(
    raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ui, "REFRESH_S", 3600.0)
    async with http.get("/ui/events") as response:
        assert (await next_view(response)).leader == ME
        raftq.set_status(leader=OTHER, role=RaftRole.FOLLOWER, term=Term(8))
        assert (await next_view(response)).leader == OTHER


async def test_stream_for_polling_ends_after_an_event(http: ClientSession) -> None:
    async with asyncio.timeout(20), http.get("/ui/events?once=1") as response:
        assert (await response.text()).count("event: cluster") == 1


async def test_polls_share_a_view_and_keep_their_connection(
    http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def poll() -> bytes:
        async with asyncio.timeout(20), http.get("/ui/events?once=1") as response:
            assert response.headers.get("Connection") != "close"
            return await response.read()

    monkeypatch.setattr(ui, "MIN_REFRESH_S", 3600.0)
    monkeypatch.setattr(ui, "OUTDATED_S", 3600.0)
    assert await poll() == await poll()


async def test_poll_does_not_get_an_outdated_view(http: ClientSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ui, "OUTDATED_S", 0.0)
    monkeypatch.setattr(ui, "REFRESH_S", 0.2)
    async with asyncio.timeout(20):
        first, second = [await next_view(await http.get("/ui/events?once=1")) for _ in range(2)]
    assert first.at < second.at


async def test_event_has_the_verdict_and_the_earlier_outages(http: ClientSession) -> None:
    async with asyncio.timeout(20), http.get("/ui/events?once=1") as response:
        event = msgspec.json.decode((await response.text()).partition("data: ")[2])
    assert event["traffic"]["state"] == "ok"
    assert event["outages"] == [{"from": event["at"] - 30, "until": event["at"] - 20}]
    assert event["outages_known_from"] == event["at"] - 60


async def test_no_member_is_asked_after_the_last_page_was_closed(
    api: HttpApi, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = asyncio.Event()
    close = Collector.__aexit__

    async def noticed(self: Collector, *error: object) -> None:
        await close(self, *error)
        closed.set()

    monkeypatch.setattr(Collector, "__aexit__", noticed)
    monkeypatch.setattr(ui, "LINGER_S", 0.2)
    async with http.get("/ui/events") as response:
        await next_view(response)
        assert not closed.is_set()
    async with asyncio.timeout(20):
        await closed.wait()


async def test_too_many_streams_are_refused(raftq: FakeRaftq) -> None:
    api = HttpApi(raftq, "127.0.0.1", 0, limits=HttpLimits(connections=16))  # for two streams
    await api.start()
    url = f"http://127.0.0.1:{api.port}/ui/events"
    async with ClientSession() as http, http.get(url), http.get(url), http.get(url) as third:
        await problem(third, 503)
    await api.close()


async def test_members_are_asked_with_the_token_of_each_page_while_it_is_valid(
    raftq: FakeRaftq, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    collect = Collector.collect

    async def name_the_token(self: Collector, wait_s: float, credentials: Credentials) -> ClusterView:
        return replace(await collect(self, wait_s, credentials), paused=credentials.authorization)

    monkeypatch.setattr(Collector, "collect", name_the_token)
    (tmp_path / "token").write_text("new\nold")
    api = HttpApi(raftq, "127.0.0.1", 0, auth=Authorizer("127.0.0.1", tmp_path / "token", protect_reads=True))
    await api.start()
    async with ClientSession(f"http://127.0.0.1:{api.port}") as http, asyncio.timeout(30):
        new = await http.get("/ui/events", headers={"Authorization": "Bearer new"})
        old = await http.get("/ui/events", headers={"Authorization": "Bearer old"})
        for _ in range(2):
            assert (await next_view(new)).paused == "Bearer new"
            assert (await next_view(old)).paused == "Bearer old"
        (tmp_path / "token").write_text("new")
        await old.read()  # returns when the agent ends the stream
        assert (await next_view(new)).paused == "Bearer new"
        assert not new.content.is_eof()
    await api.close()
