"""`raftq demo` as a process."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support import processes

DEMO = [sys.executable, "-m", "raftq_k8s.cli.main", "demo"]


async def start(folder, *arguments):
    """Shells let background jobs ignore SIGINT, and the demo would inherit that from the tests."""
    return await processes.create_subprocess_exec(
        *(*DEMO, *arguments),
        env={**os.environ, "TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),
    )


async def test_demo_loses_nothing_and_leaves_no_files(tmp_path):
    demo = await start(tmp_path, "--kills", "2", "--json")
    output, errors = await demo.communicate()
    assert demo.returncode == 0, errors.decode()
    report = json.loads(output)
    assert (report["nodes"], report["kills"], report["lost"], report["duplicates"]) == (3, 2, 0, 0)
    assert len(report["failover_seconds"]) == 2
    assert report["acknowledged"] > 0
    assert list(tmp_path.iterdir()) == []


async def test_interrupted_demo_stops_its_agents(tmp_path):
    demo = await start(tmp_path, "--kills", "100")
    while b"leads" not in await demo.stdout.readline():
        assert demo.returncode is None
    async with asyncio.timeout(60):
        while len(agents := children(demo.pid)) < 3:  # noqa: ASYNC110  # it may have killed one already
            await asyncio.sleep(0.01)
        demo.send_signal(signal.SIGINT)
        _, errors = await demo.communicate()
    assert demo.returncode == 130
    assert errors.decode() == "raftq: demo interrupted; all agents are stopped\n"
    assert not any(map(exists, agents))
    assert list(tmp_path.iterdir()) == []


async def test_demo_with_page_goes_on_until_interrupted(tmp_path):
    demo = await start(tmp_path, "--ui")
    async with asyncio.timeout(120):
        first = await demo.stdout.readline()
        assert first.startswith(b"live page: http://127.0.0.1:"), await demo.stderr.read()
        _, _, command = (await demo.stdout.readline()).decode().partition(": ")
        status = await processes.create_subprocess_exec(
            *(*DEMO[:-1], *command.split()[1:], "--json"), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        output, _ = await status.communicate()
        assert status.returncode == 0, output.decode()
        while b"killed" not in await demo.stdout.readline():
            assert demo.returncode is None
        demo.send_signal(signal.SIGINT)
        output, errors = await demo.communicate()
    assert (demo.returncode, errors) == (0, b"")
    assert output.decode().splitlines()[-1] == "all agents are stopped"
    assert list(tmp_path.iterdir()) == []


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def exists(pid):
    return Path(f"/proc/{pid}").exists()
