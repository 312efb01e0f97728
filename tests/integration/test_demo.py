"""`raftq demo` as a process. `test_installation.py` runs it to its end."""

import asyncio
import re
import signal

import pytest

from tests.support import timeouts
from tests.support.agents.agent_process import run_command, running_command
from tests.support.agents.run_cluster import children
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def agents_of(demo):
    """Return the process ids of the three agents. The demo may have killed one that it has not restarted yet."""
    return await until(lambda: len(found := children(demo.process.pid)) == 3 and found, "three agents")


async def interrupt(demo):
    demo.process.send_signal(signal.SIGINT)
    async with asyncio.timeout(timeouts.CONDITION_S):
        return await demo.ended()


async def test_interrupted_demo_stops_its_agents(tmp_path, snapshot):
    async with running_command("demo", "--kills", "100", TMPDIR=str(tmp_path)) as demo:
        assert (await demo.output.readline()).startswith(b"raftq demo"), await demo.errors.read()
        await demo.output.readuntil(b"is the leader")  # the agents are ready
        agents = await agents_of(demo)
        ended = await interrupt(demo)
        assert not any(map(alive, agents))
    assert ended.code == 130
    snapshot(ended.errors)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
async def test_demo_with_page_goes_on_until_interrupted(tmp_path, snapshot):
    async with running_command("demo", "--ui", TMPDIR=str(tmp_path)) as demo:
        page = (await demo.output.readline()).decode()
        assert re.search(r"http://127.0.0.1:\d+/ui", page), await demo.errors.read()
        (command,) = re.findall(r"status --server \S+", (await demo.output.readline()).decode())
        status = await run_command(*command.split(), "--json")
        assert status.code == 0, status.errors
        agents = await agents_of(demo)
        await until(lambda: not all(map(alive, agents)), "the demo to kill a leader", every_s=0.1)
        ended = await interrupt(demo)
    assert (ended.code, ended.errors) == (0, "")
    snapshot(ended.output.splitlines()[-1])
    assert list(tmp_path.iterdir()) == []
