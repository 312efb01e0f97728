"""Commands on macOS and Windows, as far as Linux can tell: without the functions that those lack.

`pretended_system/sitecustomize.py` takes them away. What the systems themselves do otherwise, only the workflow
`laptops` shows.
"""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE, STDOUT
from contextlib import closing
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.agents.agent_process import run_command, running_command
from tests.support.cli import laptop_commands
from tests.support.paths import SUPPORT

pytestmark = pytest.mark.slow


def pretending(platform):
    """Variables for a process."""
    folder = SUPPORT / "agents" / "pretended_system"
    return {"PYTHONPATH": str(folder), "PRETENDED_PLATFORM": platform}


@pytest.mark.long
async def test_demo_runs_on_macos():
    ended = await run_command("demo", "--kills", "1", "--json", **pretending("darwin"))
    assert ended.code == 0, ended.errors
    assert json.loads(ended.output)["lost"] == 0


async def test_program_on_macos_is_refused_in_one_line():
    code, _, errors = await run_command("run", "--election", "jobs", "--", "true", **pretending("darwin"))
    assert (code, errors.count("\n")) == (1, 1)
    assert "Linux" in errors


async def test_commands_for_a_running_cluster_work_on_windows():
    script = Path(laptop_commands.__file__)
    command = [sys.executable, script]
    variables = {**pretending("win32"), "PYTHONIOENCODING": "cp1252"}
    process = await processes.create_subprocess_exec(*command, env=variables, stdout=PIPE, stderr=STDOUT)
    output, _ = await process.communicate()
    assert process.returncode == 0, output.decode("cp1252")


@pytest.mark.long
@pytest.mark.parametrize("platform", ["darwin", "win32"])
async def test_proxy_forwards_without_the_socket_options_of_linux(platform):
    async def announce_itself(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b'HTTP/1.1 200 OK\r\n\r\nevent: leader\ndata: {"address": "127.0.0.1:1", "term": 1}\n\n')
        writer.close()

    with closing(await asyncio.start_server(announce_itself, "127.0.0.1", 0)) as agent:
        port = agent.sockets[0].getsockname()[1]
        options = "--json", "--listen=127.0.0.1:0", f"--port={port}", f"--server=http://127.0.0.1:{port}", "--wait=60"
        async with running_command("proxy", *options, **pretending(platform)) as proxy:
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", json.loads(await proxy.output.readline())["port"]
            )
            with closing(writer):
                writer.write(b"GET / HTTP/1.1\r\n\r\n")
                assert (await reader.read()).startswith(b"HTTP/1.1 200")


@pytest.mark.long
async def test_agents_and_their_volumes_are_refused_on_windows_in_one_line(tmp_path):
    for command in ("agent", "run", "demo", "storage check .", "snapshot restore backup --name a-0 --data new"):
        code, _, errors = await run_command(*command.split(), folder=tmp_path, **pretending("win32"))
        assert (code > 0, errors.count("\n"), "Linux" in errors) == (True, 1, True), errors
