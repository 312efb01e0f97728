"""Real servers beside three agents: reloads and load cause no handover, and a crash does."""

import asyncio
import contextlib
import os
import signal
import sys

import pytest

from tests.support import processes
from tests.support.agents.listening_pods import ADDRESSES, ListeningPods
from tests.support.agents.three_agents import PODS
from tests.support.prerequisites import SERVERS
from tests.support.waiting import until

pytestmark = [pytest.mark.long, SERVERS.mark]

RELOADS = 20
LOAD_S = 10.0
NGINX = """\
daemon off; pid {folder}/pid; error_log stderr notice;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    server {{ listen {address}:{port}; return 200; }}
}}
"""
WSGI = 'def app(environment, start):\n    start("200 OK", [])\n    return []\n'
PROGRAMS = {
    # the configuration, the command, and what the program logs for each reload
    "nginx": (NGINX, "nginx -e stderr -c {folder}/conf.py", "reconfiguring"),
    "mosquitto": ("listener {port} {address}\n", "mosquitto -c {folder}/conf.py", "Reloading config"),
    "prometheus": (
        "global: {{}}\n",
        "prometheus --config.file=conf.py --storage.tsdb.path=data --web.listen-address={address}:{port}",
        "Completed loading of configuration file",
    ),
    "gunicorn": (WSGI, "gunicorn --bind {address}:{port} conf:app", "Hang up"),
}
CLIENT = """\
import socket, sys, time
address, end, answers = (sys.argv[1], int(sys.argv[2])), time.monotonic() + float(sys.argv[3]), 0
while time.monotonic() < end:
    with socket.create_connection(address) as connection:
        connection.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
        answers += bool(connection.recv(1000))
print(answers)
"""


class Server:
    def __init__(self, process, log, reload_message):
        self.process, self._log, self._reload_message = process, log, reload_message

    def reloads(self):
        return self._log.read_text().count(self._reload_message)

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)


@contextlib.asynccontextmanager
async def running(program, folder, address, port):
    config, command, reload_message = PROGRAMS[program]
    values = {"folder": folder, "address": address, "port": port}
    folder.mkdir()
    (folder / "conf.py").write_text(config.format(**values))
    with (folder / "log").open("w") as log:
        words = command.format(**values).split()
        process = await processes.create_subprocess_exec(*words, cwd=folder, stderr=log)
    server = Server(process, folder / "log", reload_message)
    try:
        yield server
    finally:
        server.kill()
        await process.wait()


@pytest.fixture
async def scene(monkeypatch, tmp_path, program):
    """The pods, their leader, and the leader's server."""
    pods = ListeningPods(monkeypatch, tmp_path)
    async with contextlib.AsyncExitStack() as stack:
        servers = {
            pod: await stack.enter_async_context(running(program, tmp_path / address, address, pods.port))
            for pod, address in ADDRESSES.items()
        }
        await stack.enter_async_context(pods.agents())
        leader = await pods.wait_listening(*PODS)
        yield pods, leader, servers[leader]


async def check_that_only_a_crash_moves_the_leader(pods, leader, server):
    assert await pods.transfers() == []
    assert pods.cluster.api.labelled() == {leader}
    server.kill()
    await until(lambda: pods.cluster.api.labelled() - {leader}, "a successor")
    assert [port for *_, port in await pods.transfers()] == [pods.port]


@pytest.mark.parametrize("program", PROGRAMS)
async def test_reloads_cause_no_handover(scene):
    *_, server = scene
    for _ in range(RELOADS):
        await asyncio.sleep(0.3)
        before = server.reloads()
        server.process.send_signal(signal.SIGHUP)
        await until(lambda before=before: server.reloads() > before, "the reload")
    await asyncio.sleep(0.3)
    await check_that_only_a_crash_moves_the_leader(*scene)


@pytest.mark.parametrize("program", ["gunicorn"])
async def test_full_load_causes_no_handover(scene):
    """There are more clients than processors, and they all wait for one worker."""
    pods, leader, _ = scene
    command = (sys.executable, "-c", CLIENT, ADDRESSES[leader], str(pods.port), str(LOAD_S))
    clients = [
        await processes.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        for _ in range(4 * os.cpu_count())
    ]
    answers = [int((await client.communicate())[0]) for client in clients]
    print(f"{sum(answers)} requests in {LOAD_S:g} s")
    assert all(answers)
    await check_that_only_a_crash_moves_the_leader(*scene)
