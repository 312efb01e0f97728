"""A client with the default options and the addresses of three agents, of which one has a fault."""

import asyncio
import json
import signal
from contextlib import aclosing, asynccontextmanager, suppress

import pytest

from raftq_k8s.cli.demo.local_cluster import HOST
from raftq_k8s.client import Client, RequestOutcomeUnknown, Unreachable
from tests.support import timeouts
from tests.support.agents.agent_process import run_python
from tests.support.agents.one_way_network import Direction, OneWayNetwork
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.api.scripted_server import take

STEADY = ("--profile", "steady")


@asynccontextmanager
async def dead(agent, cluster, network):
    await agent.kill()
    yield


@asynccontextmanager
async def frozen(agent, cluster, network):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


@asynccontextmanager
async def cut_off(agent, cluster, network):
    for other in cluster.agents:
        network.cut(Direction(agent.name, other.name))
        network.cut(Direction(other.name, agent.name))

    async def has_noticed():
        return (await agent.get("/v1/leader")).status == 503

    await cluster.until(has_noticed, "the agent to lose its leader")
    yield


@pytest.mark.parametrize("fault", [dead, frozen, cut_off])
async def test_reads_writes_and_watches_pass_over_the_first_address(tmp_path, fault):
    cluster = PatientCluster(tmp_path, arguments=STEADY)
    network = OneWayNetwork()
    network.connect(cluster.agents)
    async with network, cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        faulty, follower = (agent for agent in cluster.agents if agent is not leader)
        control = Client(leader.url)
        before = (await Client(faulty.url).put("colour", "blue")).revision

        async def read(client):
            for _ in range(2):
                assert (await client.get("colour")).value == "red"

        async def write(client):
            with suppress(RequestOutcomeUnknown if fault is frozen else ()):
                assert not (await client.put("first", 1)).existed
            assert not (await client.put("second", 2)).existed

        async def write_in_session(client):
            async with client.session() as session:
                assert [(await session.put("once", 1)).existed for _ in range(2)] == [False, True]

        async def watch(client):
            for _ in range(2):
                (changes,) = await take(client.watch(before), 1)
                assert changes.changes[0].value == "red"

        async with fault(faulty, cluster, network), asyncio.timeout(timeouts.CONDITION_S):
            await control.put("colour", "red")
            async with asyncio.TaskGroup() as tasks:
                for calls in (read, write, write_in_session, watch):  # each has to find the fault itself
                    tasks.create_task(calls(Client([faulty.url, follower.url, leader.url])))
            assert (await control.get("first") is None) == (fault is frozen), "an unknown outcome is not repeated"


async def test_write_does_not_move_from_a_follower_to_the_frozen_leader(tmp_path):
    async with PatientCluster(tmp_path, arguments=STEADY) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        first, last = (agent for agent in cluster.agents if agent is not leader)
        client = Client([first.url, leader.url, last.url])
        async with frozen(leader, cluster, None):
            with suppress(RequestOutcomeUnknown):  # the follower has forwarded it
                await client.put("first", 1)
            assert not (await client.put("second", 2)).existed


async def test_slow_response_is_read_until_the_timeout_and_by_the_command_to_its_end(tmp_path):
    network = OneWayNetwork()
    network.delays_s[Direction("agent", "client")] = 0.25  # for each 64 KiB, so that a value takes a second
    document = {f"{'few' if number < 4 else 'more'}/{number}": "x" * (256 << 10) for number in range(11)}
    cluster = PatientCluster(tmp_path, 1, STEADY)
    (agent,) = cluster.agents
    slow = [f"http://{HOST}:{network.way('client', 'agent', agent.http_port)}" for _ in range(3)]
    async with network, cluster:
        await cluster.all_ready()
        await Client(agent.url).replace(document)
        with_one, with_three, too_large, command = await asyncio.gather(
            Client(slow[0]).keys("few/"),
            Client(slow).keys("few/"),
            Client(slow).document(),
            run_python("-m", "raftq_k8s.cli.main", "data", "get", *(f"--server={url}" for url in slow)),
            return_exceptions=True,
        )
    assert len(with_one.keys) == 4
    assert with_three == with_one
    assert isinstance(too_large, Unreachable)
    assert too_large.response_timed_out
    assert command.code == 0, command.errors
    assert json.loads(command.output) == document


async def test_watch_leader_forgets_the_leader_until_its_agent_returns(tmp_path):
    async with PatientCluster(tmp_path, arguments=STEADY) as cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        follower = next(agent for agent in cluster.agents if agent is not leader)
        async with aclosing(Client(follower.url).watch_leader()) as leaders, asyncio.timeout(timeouts.CONDITION_S):
            before = await anext(leaders)
            await follower.kill()
            assert await anext(leaders) is None
            follower.start()
            after = await anext(leaders)
    assert (after.id, after.term) == (before.id, before.term)
