"""One uvicorn worker of examples/fastapi_service, with a scripted agent. tests/e2e has the tests with real agents."""

import os
import sys
import threading
import time
from contextlib import closing

import pytest

from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import exchange
from tests.support.cluster.fastapi_example import FOLDER
from tests.support.cluster.heartbeat_store import HeartbeatStore
from tests.support.programs.fake_agent import FakeAgent
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


class GrantingAgent(FakeAgent):
    """Grants the election to every candidate that joins, with the fencing tokens 1, 2 and so on."""

    def __init__(self):
        self.token = 0
        self.stopped = []
        """The fencing tokens whose exit has been reported."""
        self.confirms_exits = threading.Event()
        self.confirms_exits.set()
        super().__init__()

    def answer(self, action, body):
        if action == "join":
            self.token += 1
            return 200, {"members": [], "namespace": "", "token": self.token, "previous": None}
        if action == "renew":
            time.sleep(body["hold_ms"] / 1000)
            return 200, {"members": [], "lease_ms": 60_000, "stop": False}
        self.stopped.append(body["token"])
        self.confirms_exits.wait(timeouts.CONDITION_S)
        return 200, {"members": []}


class Worker:
    def __init__(self, agent, store, log):
        self.agent, self.store, self.log = agent, store, log
        [self.port] = free_ports(1)
        variables = {
            "RAFTQ_SERVER": f"http://{agent.address}",
            "STORE": store.url if store else "",
            "INTERVAL_S": "0.01",
        }
        command = [sys.executable, "-m", "uvicorn", "app:app", "--host", HOST, "--port", str(self.port)]
        with log.open("w") as output:
            self.process = processes.Popen(command, cwd=FOLDER, env=os.environ | variables, stderr=output)

    def wait_for_write(self, token):
        eventually(lambda: token in [run.term for run in self.store.history.runs.copy()], f"a write with token {token}")

    def identify(self):
        return eventually(lambda: exchange(HOST, self.port, "GET", "/", None, timeouts.CONDITION_S, {})).json()

    def close(self):
        self.agent.confirms_exits.set()
        self.process.kill()
        self.process.wait()
        print(self.log.read_text())  # pytest shows it if the test has failed


@pytest.fixture
def worker(tmp_path):
    """Return a worker that serves HTTP and runs the loop with fencing token 1."""
    with (
        closing(GrantingAgent()) as agent,
        HeartbeatStore(HOST) as store,
        closing(Worker(agent, store, tmp_path / "log")) as worker,
    ):
        worker.wait_for_write(token=1)
        assert worker.identify()["process"] == worker.process.pid
        yield worker


def test_loop_logs_its_token_if_no_store_is_set(tmp_path):
    with closing(GrantingAgent()) as agent, closing(Worker(agent, None, tmp_path / "log")) as worker:
        eventually(lambda: worker.log.read_text().count("working with fencing token 1") > 1, "the loop to repeat")


def test_worker_hands_over_before_it_exits(worker):
    worker.process.terminate()
    worker.process.wait(timeouts.CONDITION_S)
    assert set(worker.agent.stopped) == {1}


@pytest.mark.long
def test_error_of_the_loop_is_logged_and_the_worker_stays_a_candidate(worker):
    worker.store.is_failing = True
    worker.wait_for_write(token=2)
    assert "ClientResponseError" in worker.log.read_text()


@pytest.mark.long
def test_worker_exits_if_it_is_stopped_during_the_handover_after_an_error(worker):
    worker.agent.confirms_exits.clear()
    worker.store.is_failing = True
    eventually(lambda: worker.agent.stopped, "the report of the loop's exit")
    worker.process.terminate()
    eventually(lambda: "Waiting for application shutdown" in worker.log.read_text(), "the end of the lifespan")
    worker.agent.confirms_exits.set()
    worker.process.wait(timeouts.CONDITION_S)
    assert "Application shutdown complete" in worker.log.read_text()
