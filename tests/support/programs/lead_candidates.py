"""Candidates that call `Client.lead` with real agents, as tasks of the test's process or as processes of their own."""

import asyncio
import json
import os
import sys
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from unittest.mock import patch

from raftq_k8s.cli.demo import local_cluster
from raftq_k8s.client import Client, FencingToken
from raftq_k8s.wrapper import pod_identity
from tests.support import timeouts
from tests.support.agents.run_cluster import Journal
from tests.support.kube.signed_tokens import signed
from tests.support.waiting import until

NAMESPACE = "test"
"""The only namespace whose pods the fake Kubernetes API serves."""
LONGEST_LEASE_S = 60.0
"""A lease that outlasts `timeouts.BEFORE_EXPIRY_S`, so that a takeover within that time shows a handover."""

_WORKER = Path(__file__).with_name("leading_worker.py")
_election_numbers = count()


@dataclass
class WorkRecord:
    """One run of the work. It returns or raises the outcome of `finish`."""

    pod: str | None
    call: asyncio.Task
    token: FencingToken
    finish: asyncio.Future
    is_stopping: bool = False
    has_ended: bool = False


class LeadCandidates:
    """Any number of candidates in an election of their own. Call `close` at the end of the test."""

    def __init__(self, cluster, folder):
        self.name = f"lead-{next(_election_numbers)}"
        self.runs = []
        """The runs of the candidates that are tasks. Those of the processes are in `journal`."""
        self.journal = Journal(folder / "journal")
        self.may_end = asyncio.Event()
        """Clear this event to keep the work in its clean-up."""
        self.may_end.set()
        self._cluster, self._folder = cluster, folder
        self._server = url_of(cluster.agents[0])
        self._calls, self._processes, self._overlaps = [], [], []

    async def start(self, pod=None, *, uid=None, client=None, lease_s=LONGEST_LEASE_S):
        """Start a candidate as a task, and return the task. With `pod`, it finds that pod's projected token."""

        async def work(token):
            self._overlaps += [(each.token, token) for each in self.runs if not each.has_ended]
            self.runs.append(run := WorkRecord(pod, call, token, asyncio.Future()))
            try:
                return await run.finish
            finally:
                run.is_stopping = True
                await self.may_end.wait()
                run.has_ended = True

        token_file = self._project_token(pod, uid) if pod else self._folder / "no-token"
        with patch.object(pod_identity, "PROJECTED_TOKEN", token_file):
            call = asyncio.create_task((client or Client(self._server)).lead(self.name, work, lease_s=lease_s))
            await asyncio.sleep(0)  # the call looks for the token in its first step
        self._calls.append(call)
        return call

    def start_process(self, pod=None, *, lease_s=LONGEST_LEASE_S, loop="asyncio"):
        """Start a candidate as a process of `leading_worker.py`, and return the process."""
        arguments = [self._server, self.name, self.journal.path, lease_s, loop]
        arguments += [self._project_token(pod)] if pod else []
        command = [sys.executable, str(_WORKER), *map(str, arguments)]
        with (self._folder / f"worker-{len(self._processes)}.log").open("w") as log:
            self._processes.append(local_cluster.start_process(command, stdout=log, stderr=log, env=dict(os.environ)))
        return self._processes[-1]

    def log(self, process):
        return (self._folder / f"worker-{self._processes.index(process)}.log").read_text()

    def _project_token(self, pod, uid=None):
        file = self._folder / f"token-{pod}"
        if not file.exists():
            claims = {"namespace": NAMESPACE, "pod": {"name": pod, "uid": uid or f"uid-{pod}"}}
            file.write_text(signed(**{"kubernetes.io": claims | {"serviceaccount": {"name": "default"}}}))
        return file

    async def run(self, number, within_s=timeouts.BEFORE_EXPIRY_S):
        """Wait for the run with this number, counted from 0, among the candidates that are tasks."""
        await until(lambda: len(self.runs) > number, f"run {number} of the work", within_s)
        return self.runs[number]

    async def execution(self, number):
        """Wait for the entry of the journal with this number, counted from 0."""
        what = f"entry {number} of the journal"
        await until(lambda: len(self.journal.executions()) > number, what, timeouts.BEFORE_EXPIRY_S, every_s=0.02)
        return self.journal.executions()[number]

    async def status(self):
        """Return the JSON with which the Raft leader describes this election, or `None` if it lists none."""
        response = await (await self._cluster.leader()).get("/v1/elections")
        listed = json.loads(response.body)["elections"] if response.status == 200 else ()
        return next((each for each in listed if each["name"] == self.name), None)

    async def standbys(self, number):
        """Wait until the Raft leader lists exactly `number` standbys, and return the election's status."""

        async def listed():
            status = await self.status()
            return status if status and len(status["waiting"]) == number else None

        return await until(listed, f"{number} standbys", timeouts.BEFORE_EXPIRY_S, every_s=0.02)

    async def close(self):
        """End all candidates, and check that no two of them have worked at the same time."""
        self.may_end.set()
        for process in self._processes:
            process.kill()
            process.wait()
            print(self.log(process))
        for call in self._calls:
            call.cancel()
        await asyncio.gather(*self._calls, return_exceptions=True)
        assert self._overlaps == []
        self.journal.assert_one_at_a_time()


def url_of(agent):
    return f"http://{local_cluster.HOST}:{agent.http_port}"
