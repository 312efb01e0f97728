"""Shutdown of agents while clients write: leadership moves first, and no request fails."""

import asyncio
import json
import time
from functools import partial

import pytest

from raftq_k8s.agent import shutdown
from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.support.agents.agent_process import JSON_LOG, logged, status_of
from tests.support.agents.patient_cluster import PatientCluster

pytestmark = pytest.mark.slow

STEADY = ("--profile", "steady", "--quorum-wait-ms", "30000", *JSON_LOG)
SETTLE = (*STEADY, "--endpoint-settle-ms", "400")
DEFAULT_SETTLE = (*STEADY, "--endpoint-settle-ms", str(round(shutdown.ENDPOINT_SETTLE_S * 1000)))
"""The default on Kubernetes. A client that stalls for longer sends its next request on a closed connection."""
PAUSE_S = 0.01
"""After each put of a client. Without it, the clients would use all CPU that there is."""


class Clients:
    """Clients that each send one put after the other, through the same agent until it closes or refuses connections.

    A refused connection is no failure, because a Service would send the client to another pod. All else is.
    """

    def __init__(self, agents, count):
        self.done = []
        self.failures = []
        self._agents = agents
        self._tasks = [asyncio.create_task(self._write(number)) for number in range(count)]

    async def _write(self, number):
        turn, sequence = number, 0
        while True:
            agent = self._agents[turn % len(self._agents)]
            try:
                while True:
                    sequence += 1
                    answer = await agent.request("PUT", f"/v1/data/{number}-{sequence}", b"1", timeout_s=8.0)
                    if answer.status == 201:
                        self.done.append(time.monotonic())
                    else:
                        self.failures.append(f"{agent.name}: {answer.status} {answer.body!r}")
                    if answer.headers.get("connection", "").lower() == "close":
                        break
                    await asyncio.sleep(PAUSE_S)
            except RequestNotSent:
                pass
            except NoResponse as error:
                self.failures.append(f"{agent.name}: {error}")
            turn += 1

    async def work(self, cluster, puts):
        before = len(self.done)

        async def enough():
            return len(self.done) >= before + puts

        await cluster.until(enough, f"{puts} more puts")

    async def end(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def longest_gap_s(self):
        return max(later - earlier for earlier, later in zip(self.done, self.done[1:], strict=False))


async def ended(cluster, agent, within_s=60.0):
    async def has_ended():
        return not agent.running

    await cluster.until(has_ended, f"{agent.name} to end", within_s)
    return agent.process.returncode


async def was_transferred(cluster, former, term):
    """Return whether the leader of this term has transferred its leadership, according to its successor."""
    failovers = json.loads((await (await cluster.leader()).get("/v1/cluster")).body)["failovers"]
    return any(
        each["term"] > term and (each["from"], each["reason"]) == (former.name, "transfer") for each in failovers
    )


async def test_no_request_fails_when_the_leader_is_stopped(tmp_path):
    async with PatientCluster(tmp_path, arguments=DEFAULT_SETTLE) as cluster:
        await cluster.all_ready()
        clients = Clients(cluster.agents, 6)
        for _ in range(3):  # each member in turn, or one twice
            await clients.work(cluster, 100)
            leader = await cluster.leader()
            term = (await status_of(leader)).term
            leader.may_end = True
            leader.process.terminate()
            assert await ended(cluster, leader) == 0
            await cluster.until(partial(was_transferred, cluster, leader, term), "the transfer to be recorded")
            leader.start()
            await cluster.all_ready()
        await clients.end()
    print(f"{len(clients.done)} puts, longest gap {clients.longest_gap_s() * 1000:.0f} ms")
    assert clients.failures == []
    assert clients.longest_gap_s() < 5.0  # benchmarks measure it exactly


async def test_drained_leader_is_not_ready_and_still_answers(tmp_path, snapshot):
    async with PatientCluster(tmp_path, arguments=SETTLE) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        assert (await leader.request("POST", "/v1/drain")).status == 202

        async def another_leads():
            return json.loads((await leader.get("/leader")).body).get("id") not in (None, leader.name)

        await cluster.until(another_leads, "another leader")
        unready = await leader.get("/readyz")
        assert unready.status == 503
        snapshot(json.loads(unready.body)["detail"])
        answer = await leader.request("PUT", "/v1/data/colour", b'"green"')
        assert (answer.status, answer.headers["connection"].lower()) == (201, "close")
        assert leader.running
        assert await leader.stop() == 0


async def test_shutdown_waits_if_the_others_have_no_quorum(tmp_path):
    async with PatientCluster(tmp_path, arguments=SETTLE) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        follower, other = (agent for agent in cluster.agents if agent is not leader)
        await other.kill()

        async def disconnected():
            return other.name not in (await status_of(follower)).connected

        await cluster.until(disconnected, "the lost connection to be noticed")
        follower.may_end = True
        follower.process.terminate()

        async def waits():
            return bool(logged(follower, "WARNING", shutdown.log))

        await cluster.until(waits, "the agent to wait for a quorum")
        assert follower.running
        other.start()
        assert await ended(cluster, follower) == 0
        assert (await cluster.leader()) is leader


async def test_all_members_can_be_stopped_at_once(tmp_path):
    async with PatientCluster(tmp_path) as cluster:
        await cluster.all_ready()
        codes = await asyncio.gather(*(agent.stop() for agent in cluster.agents))
        assert codes == [0, 0, 0]


async def test_second_signal_skips_the_remaining_steps(tmp_path):
    slow = ("--profile", "steady", "--endpoint-settle-ms", "60000", *JSON_LOG)
    async with PatientCluster(tmp_path, arguments=slow) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        term = (await status_of(leader)).term
        leader.may_end = True
        leader.process.terminate()
        await cluster.until(partial(was_transferred, cluster, leader, term), "the transfer")
        assert leader.running
        leader.process.terminate()
        assert await ended(cluster, leader) == 0


async def test_transfer_to_a_member_with_nofailover_or_a_drained_one_is_refused(tmp_path):
    cluster = PatientCluster(tmp_path, arguments=STEADY)
    cluster.agents[2].arguments += ["--nofailover", "on"]
    async with cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        drained, excluded = (agent for agent in cluster.agents if agent is not leader)
        await drained.request("POST", "/v1/drain")
        for target in (excluded, drained):
            answer = await leader.request("POST", "/v1/transfer", json.dumps({"to": target.name}).encode())
            assert json.loads(answer.body)["type"].endswith(":transfer-refused")


async def test_member_with_nofailover_never_leads(tmp_path):
    cluster = PatientCluster(tmp_path)
    eligible, *others = reversed(cluster.agents)
    for agent in others:
        agent.arguments += ["--nofailover", "on"]
    async with cluster:
        await cluster.all_ready()
        assert await cluster.leader() is eligible
        eligible.may_end = True
        await eligible.stop()  # no other member can lead
        eligible.start()
        await cluster.all_ready()
        assert await cluster.leader() is eligible
