"""One `Client` serves many tasks, threads and processes, and raises only its public errors."""

import asyncio
import sys
import threading
from contextlib import aclosing, closing, suppress

import pytest

from raftq_k8s.client import Client, ClientError, Unreachable, shared_transport
from tests.support import processes
from tests.support.api.scripted_server import (
    CloseConnection,
    Events,
    ScriptedServer,
    Silence,
    change_event,
    json_reply,
    problem,
    take,
)
from tests.support.programs.fake_agent import FakeAgent

WRITTEN = json_reply(200, {"revision": 7, "session": 1})


@pytest.fixture
def pools(monkeypatch):
    """Whether each connection pool that has been created is still open."""
    is_open = {}

    class Recorded(shared_transport.HttpTransport):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            is_open[self] = True

        async def close(self):
            await super().close()
            is_open[self] = False

    monkeypatch.setattr(shared_transport, "HttpTransport", Recorded)
    return is_open.values()


async def test_overlapping_blocks_share_one_pool_until_the_last_ends(pools):
    async with ScriptedServer(WRITTEN) as server, Client(server.url) as client:
        async with client:
            await client.put("a", 1)
        await client.put("b", 1)
        assert list(pools) == [True]
    assert list(pools) == [False]


@pytest.mark.parametrize(
    ("failure", "is_renewed"),
    [
        (Silence(), True),
        (problem(503, "no-leader"), True),
        (problem(503, "not-caught-up"), True),
        (problem(504, "outcome-unknown", outcome="unknown"), True),
        (problem(429, "overloaded"), False),
    ],
    ids=["timeout", "no-leader", "not-caught-up", "outcome-unknown", "overloaded"],
)
async def test_no_open_connection_is_reused_after_a_timeout_or_no_leader(pools, failure, is_renewed):
    async with ScriptedServer(*[WRITTEN] * 4, failure, WRITTEN) as server, Client(server.url, timeout_s=2) as client:
        await asyncio.gather(*(client.put("a", number) for number in range(4)))
        with suppress(ClientError):
            await client.put("a", "fails")
        await client.put("a", "next")
        ports = [request.client_port for request in server.received]
        assert set(ports[:4]).isdisjoint(ports[5:]) is is_renewed
        assert sum(pools) == 1
        has_unknown_outcome = isinstance(failure, Silence) or failure.status == 504
        assert [request.body for request in server.received].count(b'"fails"') == (1 if has_unknown_outcome else 2)
    assert not any(pools)


async def test_running_request_survives_the_renewal_of_the_connections(pools):
    script = Silence(), problem(503, "no-leader"), WRITTEN
    async with ScriptedServer(*script) as server, Client(server.url, timeout_s=60) as client:
        running = asyncio.create_task(client.put("a", 1))
        await server.request_received.wait()
        await client.put("b", 2)
        assert (running.done(), list(pools)) == (False, [True, True])
        running.cancel()
        await asyncio.wait([running])
        assert list(pools) == [False, True]
    assert not any(pools)


async def test_write_survives_the_end_of_another_tasks_block(pools):
    async with ScriptedServer(WRITTEN) as server:
        async with Client(server.url) as client:
            write = asyncio.create_task(client.put("a", 1))
            await asyncio.sleep(0)
        assert (await write).revision == 7
    assert list(pools) == [False]


async def test_each_thread_has_its_own_pool(pools):
    all_inside = threading.Barrier(4)

    async def view():
        async with client:
            all_inside.wait()
            return (await client.put("a", 1)).revision

    async with ScriptedServer(WRITTEN) as server:
        client = Client(server.url)
        assert await asyncio.gather(*(asyncio.to_thread(asyncio.run, view()) for _ in range(4))) == [7] * 4
    assert list(pools) == [False] * 4


async def test_calls_outside_of_a_block_close_their_connections(pools):
    async with ScriptedServer(WRITTEN, Events(change_event(8, "a", 1))) as server:
        client = Client(server.url)
        assert (await client.put("a", 1)).revision == 7
        assert (await take(client.watch(), 1))[0].revision == 8
    assert list(pools) == [False, False]


async def test_watch_keeps_its_connection_when_another_tasks_block_ends(pools):
    async with ScriptedServer(Events(change_event(8, "a", 1))) as server:
        client = Client(server.url)
        async with aclosing(client.watch()) as changes:
            async with client:
                await anext(changes)
            assert any(pools)
    assert not any(pools)


async def test_session_is_not_closed_by_another_event_loop():
    async with ScriptedServer(WRITTEN) as server, Client(server.url).session() as session:
        await asyncio.to_thread(asyncio.run, session.__aexit__())
        assert server.requests == ["POST /v1/sessions"]


async def test_session_refuses_another_event_loop():
    async with ScriptedServer(WRITTEN) as server, Client(server.url).session() as session:
        with pytest.raises(RuntimeError, match=r"client\.session\(\)"):
            await asyncio.to_thread(asyncio.run, session.put("a", 1))
        assert server.requests == ["POST /v1/sessions"]


async def test_broken_snapshot_raises_unreachable_inside_the_block():
    broken = CloseConnection(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\npart")
    async with ScriptedServer(WRITTEN, broken) as server, Client(server.url).snapshot(consistency="local") as snapshot:
        with pytest.raises(Unreachable):
            [chunk async for chunk in snapshot.chunks]


FORKING = """
import asyncio, os, sys
from raftq_k8s.client import Client

client, loop = Client(sys.argv[1]), asyncio.new_event_loop()
loop.run_until_complete(client.__aenter__())
loop.run_until_complete(client.put("before", 1))
if not os.fork():
    descriptors = len(os.listdir("/proc/self/fd"))
    for _ in range(3):
        asyncio.run(client.put("child", 1))
    print("leaked", len(os.listdir("/proc/self/fd")) - descriptors, flush=True)
    os._exit(0)
os.wait()
loop.run_until_complete(client.put("after", 1))
loop.run_until_complete(client.__aexit__())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the test reads /proc")
@pytest.mark.parametrize("is_in_pod", [False, True])
async def test_open_client_works_in_both_processes_after_a_fork(monkeypatch, is_in_pod):
    if is_in_pod:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    async with ScriptedServer(WRITTEN) as server:
        command = [sys.executable, "-c", FORKING, server.url]
        done = await asyncio.to_thread(processes.run, command, capture_output=True, text=True)

    assert (done.returncode, done.stdout) == (0, "leaked 0\n"), done.stderr
    assert [each.rpartition("/")[2] for each in server.requests] == ["before", *["child"] * 3, "after"]


LEADING = """
import asyncio, sys
from raftq_k8s.client import Client

before = set(sys.modules)
asyncio.run(Client(sys.argv[1]).lead("jobs", lambda token: asyncio.sleep(0)))
print(sorted(set(sys.modules) - before))
"""


class GrantingAgent(FakeAgent):
    def answer(self, action, body):
        return 200, {"members": [], "namespace": "", "token": 7, "previous": None, "lease_ms": 60_000, "stop": False}


@pytest.mark.slow
def test_lead_imports_nothing_so_that_a_fork_inherits_no_import_lock():
    with closing(GrantingAgent()) as agent:
        command = [sys.executable, "-c", LEADING, f"http://localhost:{agent.port}"]
        done = processes.run(command, capture_output=True, text=True)

    assert done.stdout == "[]\n", done.stderr
