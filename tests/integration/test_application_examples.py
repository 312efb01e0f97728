"""The examples of an application beside the agent work unchanged."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.util.processes import die_with_parent
from tests.support import processes, timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.run_cluster import children
from tests.support.free_ports import first_of_free_ports
from tests.support.running_process import alive
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"
STOP_TIMEOUT_S = 5.0


class Program:
    """An example as a process; what it prints is kept."""

    def __init__(self, folder: Path, *command: str, **environment: str) -> None:
        self._output = folder / f"{time.monotonic_ns()}.out"
        with self._output.open("wb") as output:
            self.process = processes.Popen(
                command,
                stdout=output,
                stderr=output,
                env={name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")} | environment,
                preexec_fn=die_with_parent(os.getpid()),
            )

    def lines(self) -> list[str]:
        return self._output.read_text().splitlines()

    def says(self, line: str, within_s: float = timeouts.CONDITION_S) -> None:
        eventually(lambda: any(each.startswith(line) for each in self.lines()), repr(line), within_s)


@contextlib.contextmanager
def running(*programs: Program) -> Iterator[None]:
    try:
        yield
    finally:
        for program in programs:
            program.process.terminate()
        for program in programs:
            with contextlib.suppress(subprocess.TimeoutExpired):
                program.process.wait(10)
            program.process.kill()
            program.process.wait()
            print(*program.lines(), sep="\n")  # pytest shows them if the test has failed


async def test_events_and_file_name_the_leader(tmp_path):
    settings = ("--profile", "steady", "--application-stop-timeout-ms", f"{STOP_TIMEOUT_S * 1000:g}")
    cluster = PatientCluster(tmp_path, arguments=settings)
    files = {agent.name: tmp_path / f"{agent.name}.json" for agent in cluster.agents}
    for agent in cluster.agents:
        agent.arguments += ["--application-file", str(files[agent.name])]
    async with cluster:
        leader = await cluster.leader()
        other = next(agent for agent in cluster.agents if agent is not leader)
        sidecar = EXAMPLES / "sidecar"
        by_file = Program(tmp_path, sys.executable, str(sidecar / "by_file.py"), str(files[leader.name]), leader.name)
        address = f"http://127.0.0.1:{leader.http_port}"
        by_events = Program(tmp_path, sys.executable, str(sidecar / "by_events.py"), address)
        elsewhere = f"http://127.0.0.1:{other.http_port}"
        following = Program(tmp_path, sys.executable, str(sidecar / "by_events.py"), elsewhere)
        with running(by_file, by_events, following):
            by_file.says("leading in term")
            by_events.says("leading in term")
            following.says(f"following {leader.name} in term")
            os.kill(leader.process.pid, signal.SIGSTOP)
            by_file.says("not leading", within_s=2 * STOP_TIMEOUT_S)  # it may notice late on a busy machine
            os.kill(leader.process.pid, signal.SIGCONT)
            eventually(lambda: by_events.lines()[-1].startswith("following"), "the former leader to follow")


@pytest.mark.long
def test_singleton_runs_on_one_member_and_moves(tmp_path):
    first_port = first_of_free_ports((0, 1, 2, 80, 81, 82))
    environment = {"FIRST_PORT": str(first_port), "DATA": str(tmp_path / "data")}
    script = str(EXAMPLES / "singleton" / "member.sh")
    members = [Program(tmp_path, "sh", script, str(number), **environment) for number in range(3)]

    def at_work() -> list[Program]:
        return [member for member in members if any(line.startswith("working, in term") for line in member.lines())]

    with running(*members):
        eventually(lambda: len(at_work()) == 1, "a worker")
        (first,) = at_work()
        worker = children(first.process.pid)[-1]
        first.process.send_signal(signal.SIGINT)  # what Ctrl-C sends
        eventually(lambda: len(at_work()) == 2, "a worker on another member")
        assert not alive(worker)
        assert first.process.wait(15) == 0


async def test_hook_starts_a_worker_in_the_background_and_stops_it(tmp_path, monkeypatch):
    pid_file = tmp_path / "pid"
    monkeypatch.setenv("PID_FILE", str(pid_file))
    hook = f"sh {EXAMPLES / 'hook' / 'hook.sh'}"
    async with PatientCluster(tmp_path, members=1, arguments=("--application-exec", hook)) as cluster:
        agent = await cluster.leader()

        async def serves():
            return (await agent.request("GET", "/is-leader")).status == 200

        await cluster.until(serves, "a worker that runs")
        worker = int(pid_file.read_text())
        assert alive(worker)
        await agent.stop()
    assert not alive(worker)


def test_store_rejects_a_writer_with_an_old_term(tmp_path):
    port = free_ports(1)[0]
    address = f"http://127.0.0.1:{port}"
    folder = EXAMPLES / "fenced_writer"
    store = Program(tmp_path, sys.executable, str(folder / "store.py"), str(port))
    with running(store):
        eventually(lambda: responds(address), "the store to listen")
        writer = [sys.executable, str(folder / "writer.py"), address]
        former = Program(tmp_path, *writer, RAFTQ_TERM="7")
        with running(former):
            former.says("writing in term 7")
            os.kill(former.process.pid, signal.SIGSTOP)
            later = Program(tmp_path, *writer, RAFTQ_TERM="8")
            # The silent connection stands for a writer that is frozen in the middle of a request.
            with socket.create_connection(("127.0.0.1", port)), running(later):
                later.says("writing in term 8")
                os.kill(former.process.pid, signal.SIGCONT)
                assert former.process.wait(10) == 1
                assert former.lines()[-1] == "term 7 is over: 8 is the latest"
                with urlopen(address) as answer:
                    assert answer.read().endswith(b" of term 8\n")


def responds(address: str) -> bool:
    try:
        with urlopen(address):
            return True
    except OSError:
        return False
