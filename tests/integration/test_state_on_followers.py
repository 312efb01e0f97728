"""`State(leader_only=False)` with three real agents, and the worker of docs/keep-state.md, which relies on it."""

import asyncio
import signal
import time
from types import SimpleNamespace

import pytest
import pytest_asyncio

from raftq_k8s.client import Client, NotLeaderInTerm, State, Unavailable
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS, repaired
from tests.support.guide_queue import count_repeats, queue_source
from tests.support.rival import as_rival
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("state-on-followers"), pytest.mark.slow]

DRAIN_S = 3
"""The chart's default for `drainSeconds`. The agent serves that long, and the worker gets SIGTERM after that time."""
JOB_S = 0.5
JOBS = 1000


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents(tmp_path_factory):
    settings = (*LONG_TIMEOUTS, "--endpoint-settle-ms", str(DRAIN_S * 1000))
    async with PatientCluster(tmp_path_factory.mktemp("agents"), 3, settings) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(agents, request):
    async with repaired(agents, request):
        await client_of(await agents.leader()).replace({})
        yield agents


def client_of(agent):
    return Client(agent.url, timeout_s=timeouts.CONDITION_S)


def any_pod_of(agent):
    return State(client_of(agent), timeout_s=timeouts.CONDITION_S, leader_only=False)


async def leader_and_follower(cluster):
    leader = await cluster.leader()
    return leader, next(agent for agent in cluster.agents if agent is not leader)


async def transfer(cluster):
    leader, successor = await leader_and_follower(cluster)
    await client_of(leader).transfer_leadership(successor.name)
    assert await cluster.leader() is successor


async def count(data):
    data.put("n", await data.get("n", 0) + 1)
    return await data.get("n")


async def list_keys(data):
    return await data.keys()


async def test_former_leader_commits_a_call_that_began_before_its_handover(cluster, monkeypatch):
    # Both calls must share a transaction, even if the listing is slow.
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    leader = await cluster.leader()
    state = any_pod_of(leader)

    async def count_and_hand_over(data):
        counted = await count(data)
        if await as_rival(cluster.leader()) is leader:
            await as_rival(transfer(cluster))
        return counted

    listed, counted = await asyncio.gather(*map(state.run, [list_keys, count_and_hand_over]), return_exceptions=True)
    assert counted == 1
    with pytest.raises(NotLeaderInTerm):
        await state.run(list_keys)
    with pytest.raises(NotLeaderInTerm) as by_default:
        await State(client_of(leader)).run(count)
    assert (type(listed), listed.problem) == (NotLeaderInTerm, by_default.value.problem)
    assert (await client_of(leader).document()).value == {"n": 1}


async def test_call_on_a_lagging_follower_runs_only_once(cluster):
    leader, follower = await leader_and_follower(cluster)
    state = any_pod_of(follower)
    runs = []

    async def read_after_a_write(data):
        runs.append(None)
        if len(runs) == 1:
            follower.process.send_signal(signal.SIGSTOP)
            try:
                for _ in range(20):
                    await as_rival(client_of(leader).put("large", "x" * 900_000))
                await as_rival(client_of(leader).put("n", 7))
            finally:
                follower.process.send_signal(signal.SIGCONT)
        return await count(data)

    assert (await state.run(read_after_a_write), len(runs)) == (8, 1)


async def test_call_waits_while_no_leader_is_known(cluster):
    leader, follower = await leader_and_follower(cluster)
    state = any_pod_of(follower)
    assert await state.run(count) == 1
    others = [agent for agent in cluster.agents if agent is not follower]
    await asyncio.gather(*(agent.kill() for agent in others))

    async def knows_no_leader():
        return (await follower.get("/v1/leader")).status == 503

    await until(knows_no_leader, "the follower to miss its leader", every_s=0.1)
    with pytest.raises(Unavailable):
        await State(client_of(follower), timeout_s=0.2, leader_only=False).run(count)
    waiting = asyncio.create_task(state.run(count))
    leader.start()
    assert await waiting == 2


class Workers:
    """The guide's worker in each pod. `performed` has the payload of every job that any of them has begun."""

    def __init__(self, *, finishes_in_any_pod):
        self.performed = []
        self.clock_offset_s = 0
        self._finishes_in_any_pod = finishes_in_any_pod
        self._source = queue_source()
        self._running = {}

    def guide(self, agent):
        raftq = Client(agent.url)
        names = {"State": State, "raftq": raftq, "state": State(raftq)}
        exec(self._source, names)
        names["time"] = SimpleNamespace(time=lambda: time.time() + self.clock_offset_s)
        if not self._finishes_in_any_pod:
            names["any_pod"] = names["state"]
        return SimpleNamespace(**names)

    def start(self, agent):
        stopping = asyncio.Event()
        self._running[agent] = stopping, asyncio.create_task(self.guide(agent).work(self._perform, stopping))

    async def stop(self, agent, after_s=0):
        await asyncio.sleep(after_s)
        stopping, task = self._running.pop(agent)
        stopping.set()
        await task

    async def stop_all(self):
        await asyncio.gather(*map(self.stop, list(self._running)))

    async def next_job_begins(self):
        before = len(self.performed)
        await until(lambda: len(self.performed) > before, "a job to begin")

    async def _perform(self, payload):
        self.performed.append(payload)
        await asyncio.sleep(JOB_S)


async def roll_out(cluster, workers):
    for agent in reversed(cluster.agents):
        await workers.next_job_begins()
        await asyncio.gather(agent.stop(), workers.stop(agent, after_s=DRAIN_S))
        agent.start()
        workers.start(agent)
        await cluster.all_ready()


@pytest.mark.parametrize("transfers", [2, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.parametrize("finishes_in_any_pod", [True, False], ids=["guide", "control"])
async def test_only_the_worker_of_the_guide_repeats_no_job_in_transfers_and_a_rollout(
    cluster, transfers, finishes_in_any_pod
):
    workers = Workers(finishes_in_any_pod=finishes_in_any_pod)
    guide = workers.guide(await cluster.leader())
    await asyncio.gather(*(guide.state.run(guide.submit, job, job) for job in range(JOBS)))
    client = Client([agent.url for agent in cluster.agents], timeout_s=timeouts.CONDITION_S)

    async def is_drained():
        return (await client.document()).value == {}

    try:
        for agent in cluster.agents:
            workers.start(agent)
        for _ in range(transfers):
            await workers.next_job_begins()
            await transfer(cluster)
        await roll_out(cluster, workers)
        await workers.stop_all()

        pending = (await client.keys("pending/")).keys
        unneeded = {key: found.value["payload"] for key, found in pending.items()}
        unneeded = {key: job for key, job in unneeded.items() if job > max(workers.performed)}
        await client.patch(dict.fromkeys(unneeded))
        workers.clock_offset_s = 60  # the unfinished claims expire
        workers.start(await cluster.leader())
        await until(is_drained, "the queue to drain", every_s=0.1)
    finally:
        await workers.stop_all()

    repeats = count_repeats(workers.performed)
    print(f"{len(set(workers.performed))} jobs, {repeats} repeats in {transfers} transfers and a rollout")
    assert {*workers.performed, *unneeded.values()} == set(range(JOBS))
    assert (repeats == 0) == finishes_in_any_pod
