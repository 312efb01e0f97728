"""The server of examples/web follows real agents, and moves its clients when its pod stops leading."""

import asyncio
import json
import runpy
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
import pytest_asyncio
from aiohttp import web

from raftq_k8s.cli.demo.local_cluster import HOST, LocalAgent, LocalCluster, free_ports
from tests.support import processes, timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.paths import REPOSITORY
from tests.support.waiting import Unanswered, until

SERVER = REPOSITORY / "examples" / "web" / "server.py"

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("web-example")]


class Response(NamedTuple):
    status: int
    closes: bool
    body: bytes

    def json(self) -> dict[str, object]:
        return json.loads(self.body)


class Connection(NamedTuple):
    """One HTTP connection. Unlike a client library, it never reconnects."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def get(self, path: str = "/") -> Response:
        self.writer.write(f"GET {path} HTTP/1.1\r\nHost: web\r\n\r\n".encode())
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower().strip().splitlines()
        headers = dict(line.split(": ", 1) for line in lines)
        body = await self.reader.readexactly(int(headers["content-length"]))
        return Response(int(status.split()[1]), headers.get("connection") == "close", body)

    async def wait_closed_by_server(self) -> None:
        await until(self.reader.at_eof, "the server to close the connection")

    async def aclose(self) -> None:
        self.writer.close()


async def connect(port: int) -> Connection:
    try:
        return Connection(*await asyncio.open_connection(HOST, port))
    except ConnectionRefusedError as error:
        raise Unanswered(error) from None


async def get(port: int, path: str = "/") -> Response:
    async with aclosing(await connect(port)) as connection:
        return await connection.get(path)


async def wait_for_role(port: int, role: str) -> None:
    async def has_role() -> bool:
        return (await get(port)).json()["role"] == role

    await until(has_role, f"the role {role}", every_s=0.05)


@asynccontextmanager
async def running_server(agent: LocalAgent, folder: Path) -> AsyncIterator[tuple[int, asyncio.subprocess.Process]]:
    """Run the example as a process, and yield its port and the process."""
    [port] = free_ports(1)
    process = await processes.create_subprocess_exec(
        *(sys.executable, SERVER, "--host", HOST, "--port", str(port), "--pod", agent.name),
        *("--agent", f"http://{HOST}:{agent.http_port}", "--unready-file", folder / "unready"),
    )
    try:
        yield port, process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def transfer(leader: LocalAgent) -> int:
    """Transfer the leadership, and return the new term."""
    response = await leader.request("POST", "/v1/transfer", timeout_s=timeouts.CONDITION_S)
    assert response.status == 200, response.body
    return json.loads(response.body)["term"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def three_agents(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalCluster]:
    async with PatientCluster(tmp_path_factory.mktemp("agents"), arguments=LONG_TIMEOUTS) as agents:
        yield agents


async def test_server_reports_its_role_and_readiness_and_exits_on_sigterm(cluster, tmp_path):
    leader = await cluster.leader()
    async with running_server(leader, tmp_path) as (port, process):
        await wait_for_role(port, "leader")
        assert (await get(port)).json() == {"pod": leader.name, "role": "leader", "term": (await leader.status()).term}

        assert (await get(port, "/ready")).status == 200
        (tmp_path / "unready").touch()
        assert [(await get(port, path)).status for path in ("/ready", "/")] == [503, 200]
        (tmp_path / "unready").unlink()
        assert (await get(port, "/ready")).status == 200

        async with aclosing(await connect(port)) as kept_alive:
            await kept_alive.get()
            process.send_signal(signal.SIGTERM)
            assert await asyncio.wait_for(process.wait(), timeouts.CONDITION_S) == 0


async def test_former_leader_closes_kept_alive_connections_and_answers_new_ones(cluster, tmp_path):
    leader = await cluster.leader()
    async with running_server(leader, tmp_path) as (port, _), AsyncExitStack() as stack:
        await wait_for_role(port, "leader")
        idle, after_404, unused = [await stack.enter_async_context(aclosing(await connect(port))) for _ in range(3)]
        assert [(await idle.get()).closes for _ in range(2)] == [False, False]
        assert (await after_404.get("/missing"))[:2] == (404, False)

        term = await transfer(leader)

        await idle.wait_closed_by_server()
        await after_404.wait_closed_by_server()
        for response in (await unused.get(), await get(port)):
            assert (response.status, response.closes) == (200, True)
            assert response.json() == {"pod": leader.name, "role": "follower", "term": term}
        await unused.wait_closed_by_server()


async def test_request_in_progress_is_answered_after_a_transfer(cluster, tmp_path):
    leader = await cluster.leader()
    started, may_finish = asyncio.Event(), asyncio.Event()

    async def slow(request: web.Request) -> web.Response:
        started.set()
        await may_finish.wait()
        return web.Response(text="complete")

    server = runpy.run_path(str(SERVER))["Server"](leader.name, f"http://{HOST}:{leader.http_port}", tmp_path / "no")
    app = server.application()
    app.router.add_get("/slow", slow)
    [port] = free_ports(1)
    async with AsyncExitStack() as stack:
        runner = web.AppRunner(app, shutdown_timeout=1)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, HOST, port).start()
        await wait_for_role(port, "leader")
        idle, busy = [await stack.enter_async_context(aclosing(await connect(port))) for _ in range(2)]
        await idle.get()
        await busy.get()
        response = asyncio.create_task(busy.get("/slow"))
        await started.wait()

        await transfer(leader)

        await idle.wait_closed_by_server()
        may_finish.set()
        assert await response == Response(200, closes=True, body=b"complete")


async def test_server_closes_connections_without_its_agent_and_follows_the_restarted_agent(cluster, tmp_path):
    leader = await cluster.leader()
    async with running_server(leader, tmp_path) as (port, _):
        await wait_for_role(port, "leader")
        async with aclosing(await connect(port)) as idle:
            assert not (await idle.get()).closes
            await leader.kill()
            await idle.wait_closed_by_server()
        response = await get(port)
        assert (response.status, response.closes, response.json()["role"]) == (200, True, "unknown")

        await cluster.leader()
        leader.start()
        await wait_for_role(port, "follower")
