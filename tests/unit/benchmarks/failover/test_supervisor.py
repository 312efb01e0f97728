"""Tests the program with which `make bench-failover` kills the leader's server."""

import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import processes, timeouts

ROOT = Path(__file__).parents[4]
SUPERVISE = """
import socket, sys
from pathlib import Path
from benchmarks.failover.comparison.in_pods.supervisor import supervise
listener = socket.create_server(("127.0.0.1", 0))
supervise(["sh", "-c", f"echo {listener.getsockname()[1]}; exec sleep 3600"], listener, Path(sys.argv[1]))
"""


class Container(NamedTuple):
    supervisor: processes.Popen
    port: int
    crash_marker: Path

    def crash(self, victim: str) -> None:
        with socket.create_connection(("127.0.0.1", self.port), timeouts.CONDITION_S) as connection:
            connection.sendall(f"{victim}\n".encode())
            assert connection.recv(1) == b"\n"


@pytest.fixture
def container(tmp_path: Path) -> Iterator[Container]:
    marker = tmp_path / "crashed"
    command = [sys.executable, "-c", SUPERVISE, str(marker)]
    with processes.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, timeout=timeouts.CONDITION_S) as supervisor:
        assert supervisor.stdout is not None
        yield Container(supervisor, int(supervisor.stdout.readline()), marker)
        supervisor.terminate()


def test_crash_of_the_container_ends_the_supervisor_and_delays_the_next_start(container: Container) -> None:
    container.crash("container")
    assert container.supervisor.wait() == 128 + signal.SIGKILL
    assert container.crash_marker.exists()


def test_supervisor_outlives_a_crash_of_the_process_until_its_pod_terminates(container: Container) -> None:
    container.crash("process")
    container.crash("process")  # only a running supervisor answers
    container.supervisor.terminate()
    assert container.supervisor.wait() == 0
    assert not container.crash_marker.exists()
