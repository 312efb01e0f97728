"""The Python examples of docs/optional/python-election.md work as they stand there."""

import re
import signal
import sys
import time
from contextlib import closing

import pytest
import pytest_asyncio

from raftq_k8s.cli.demo.local_cluster import HOST
from raftq_k8s.client import Client
from tests.support import processes
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.documented_commands import blocks
from tests.support.paths import REPOSITORY
from tests.support.programs.fake_agent import FakeAgent
from tests.support.waiting import until

FIRST_EXAMPLE, BLOCKING_WORK, MAIN_WITH_SIGTERM, LIFESPAN, _GUNICORN_HOOKS = (
    block.text for block in blocks() if block.page == "docs/optional/python-election.md" and block.language == "python"
)

BLOCKING_PROGRAM = f"""
import pathlib, sys, time
from raftq_k8s.client import Client

def send_batch(token):
    print("working with fencing token", token)
    while not pathlib.Path(sys.argv[0]).with_name("finish").exists():
        time.sleep(0.01)
    print("lease is valid:", token.is_valid)
    time.sleep(0.1)

{BLOCKING_WORK}
{MAIN_WITH_SIGTERM}
"""
"""The two fragments of the guide as one program. Its thread blocks until the file `finish` exists."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="the tests send signals"),
    pytest.mark.xdist_group("python-election-guide"),
]


class Program:
    """A Python process that runs `source` against the agent at `port`."""

    def __init__(self, path, source, port):
        path.write_text(re.sub(r"https?://[\w.]+:7480", f"http://{HOST}:{port}", source))
        self._output = path.with_suffix(".log")
        with self._output.open("w") as output:
            self.process = processes.Popen([sys.executable, "-u", path], stdout=output, stderr=output)

    def output(self):
        return self._output.read_text()

    def tokens(self):
        return [int(token) for token in re.findall(r"^working with fencing token (\d+)\n", self.output(), re.MULTILINE)]

    async def exited(self):
        await until(lambda: self.process.poll() is not None, "the program to exit")


@pytest.fixture
def start(tmp_path):
    """Start programs, and kill them after the test."""
    started = []

    def start_program(source, port):
        started.append(Program(tmp_path / f"jobs_{len(started)}.py", source, port))
        return started[-1]

    yield start_program
    for program in started:
        program.process.kill()
        program.process.wait()
        print(program.output())


class GrantingAgent(FakeAgent):
    """Makes every candidate the holder, without the 10 seconds that a new cluster waits."""

    def answer(self, action, body):
        time.sleep(min(0.1, body.get("hold_ms", 0) / 1000))
        return 200, {"members": [], "namespace": "", "token": 7, "previous": None, "lease_ms": 60_000, "stop": False}

    def actions(self):
        return [action for action, _, _ in self.requests]


@pytest.fixture
def agent():
    with closing(GrantingAgent()) as agent:
        yield agent


@pytest_asyncio.fixture
async def cluster(tmp_path):
    async with PatientCluster(tmp_path, 3, ("--profile", "steady")) as cluster:
        await cluster.all_ready()
        yield cluster


def test_first_example_has_at_most_ten_lines():
    assert len(FIRST_EXAMPLE.splitlines()) <= 10


def test_lifespan_is_that_of_the_tested_example():
    assert LIFESPAN in (REPOSITORY / "examples/fastapi_service/app.py").read_text()


async def test_first_example_prints_its_token_and_hands_over_after_ctrl_c(agent, start):
    program = start(FIRST_EXAMPLE, agent.port)
    assert (await until(program.tokens, "the work to start"))[0] == 7

    program.process.send_signal(signal.SIGINT)

    await program.exited()
    assert "stopped" in agent.actions()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
async def test_handover_after_a_signal_waits_for_the_blocking_call(agent, start, tmp_path, number):
    program = start(BLOCKING_PROGRAM, agent.port)
    await until(program.tokens, "the work to start")

    program.process.send_signal(number)
    requests = len(agent.requests)
    await until(lambda: len(agent.requests) > requests + 3 or "stopped" in agent.actions(), "more requests")
    assert "stopped" not in agent.actions()
    (tmp_path / "finish").touch()

    await program.exited()
    assert "lease is valid: True" in program.output()
    assert "stopped" in agent.actions()


@pytest.mark.long
async def test_first_example_runs_in_one_process_and_moves_after_ctrl_c(cluster, start):
    port = cluster.agents[0].http_port
    programs = [start(FIRST_EXAMPLE, port) for _ in range(2)]
    (holder,) = await until(lambda: [each for each in programs if each.tokens()], "the work to start")
    (standby,) = (each for each in programs if each is not holder)
    async with Client(f"http://{HOST}:{port}") as client:

        async def has_standby():
            return any(each.waiting for each in (await client.elections()).elections)

        await until(has_standby, "the standby to join", every_s=0.1)
    await until(lambda: len(holder.tokens()) > 1, "the loop to repeat")
    assert standby.tokens() == []

    holder.process.send_signal(signal.SIGINT)

    await holder.exited()
    assert (await until(standby.tokens, "the standby to take over"))[0] > holder.tokens()[-1]
