"""The gunicorn configuration of docs/optional/python-election.md works with Flask and Django."""

import statistics
import threading
import time
from contextlib import ExitStack, closing
from itertools import pairwise

import aiohttp
import pytest

from raftq_k8s.cli.demo.local_cluster import HOST
from raftq_k8s.client import Client
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import GUNICORN
from tests.support.programs.fake_agent import FakeAgent
from tests.support.programs.gunicorn_server import CONFIGURATION, Gunicorn
from tests.support.waiting import until


def pauses(batches):
    """Return the seconds between the last batch of each holder and the first batch of the next."""
    return [after.began - before.ended for before, after in pairwise(batches) if before.token != after.token]


async def reload(server):
    """Reload the server, and wait until none of its former workers runs the work."""
    former = server.workers()
    server.reload()
    await until(lambda: server.batches()[-1].process not in former, "another worker to take over", every_s=0.1)


class HandingOverAgent(FakeAgent):
    """Chooses the next holder only after a handover. No lease expires, and a new cluster's wait does not apply."""

    def __init__(self):
        self.held = threading.Lock()
        self._token = 0
        super().__init__()

    def answer(self, action, body):
        token = None
        if action == "stopped":
            self.held.release()
        elif action == "join" and self.held.acquire(blocking=False):
            token = self._token = self._token + 1
        else:
            time.sleep(0.1)
        return 200, {
            "members": [],
            "namespace": "",
            "token": token,
            "previous": None,
            "lease_ms": 60_000,
            "stop": False,
        }


@GUNICORN.mark
@pytest.mark.parametrize(("framework", "option"), [("flask", "--preload"), ("django", "--threads=2")])
async def test_worker_serves_requests_and_hands_over_on_reload_and_shutdown(tmp_path, framework, option):
    with closing(HandingOverAgent()) as agent:
        # With a second worker, this agent could choose one that is exiting, and would then wait for it forever.
        with closing(Gunicorn(tmp_path / "pod", framework, agent.address, option, "--workers=1")) as server:
            await until(server.batches, "the work to start")

            await reload(server)

            async with aiohttp.request("GET", server.url) as response:
                assert await response.text() == "42"
        assert not agent.held.locked()
    assert min(pauses(server.batches())) > 0
    assert "Traceback" not in server.log()


def test_guide_prints_the_example():
    assert CONFIGURATION in (REPOSITORY / "examples/gunicorn_service/gunicorn.conf.py").read_text()


@GUNICORN.mark
@pytest.mark.long
@pytest.mark.parametrize(("pods", "options"), [(1, ""), (1, "--preload"), (2, "")])
@pytest.mark.parametrize("framework", ["flask", "django"])
async def test_work_never_overlaps_in_ten_reloads(tmp_path, framework, pods, options):
    """Uses real agents. With `pytest -s`, it also prints the pauses for docs/benchmarks.md."""
    async with PatientCluster(tmp_path, 3, ("--profile", "steady")) as cluster:
        await cluster.all_ready()
        url = f"http://{HOST}:{cluster.agents[0].http_port}"
        with ExitStack() as stack:
            servers = [
                stack.enter_context(closing(Gunicorn(tmp_path / f"pod-{pod}", framework, url, *options.split())))
                for pod in range(pods)
            ]
            batches = servers[0].batches

            async def has_all_standbys():
                return any(len(each.waiting) == 2 * pods - 1 for each in (await Client(url).elections()).elections)

            for _ in range(10):
                await until(has_all_standbys, "all workers to join", every_s=0.1)
                holder = (await until(batches, "the work to start", every_s=0.1))[-1].process
                (server,) = (each for each in servers if holder in each.workers())
                await reload(server)
            found = pauses(batches())

    assert min(found) > 0
    print(f"{framework}, {pods} pods {options}: median {statistics.median(found):.2f} s, slowest {max(found):.2f} s")
