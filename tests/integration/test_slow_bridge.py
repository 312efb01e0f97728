"""Three agents whose writes to the bridge are slow: the label waits only while the former leader serves."""

import asyncio
import contextlib
import socket

import pytest

from raftq_k8s.controllers.routing.label import LabelTimings
from tests.support.agents.listening_pods import ADDRESSES, ListeningPods
from tests.support.agents.three_agents import PODS
from tests.support.kube.routing_members import published
from tests.support.waiting import until

SLOW_WRITE_S = 1.5
"""Longer than the new and the former leader wait if the former leader's pod does not serve."""


@pytest.fixture
def pods(monkeypatch, tmp_path):
    return ListeningPods(monkeypatch, tmp_path)


@pytest.fixture
def sockets(pods):
    with contextlib.ExitStack() as stack:
        yield {pod: stack.enter_context(socket.create_server((ADDRESSES[pod], pods.port))) for pod in PODS}


@pytest.fixture
async def cluster(pods, sockets):
    async with pods.agents(bridge="on", namespace="test") as cluster:
        leader = await pods.wait_listening(*PODS)
        bridge = cluster.agents[leader]._operator.bridge
        await until(lambda: bridge._period.is_assigned, "the first leader's writes")
        cluster.api.publish("web", leader)
        yield cluster


def delay_bridge(api, seconds):
    """Delay the writes to existing EndpointSlices. These agents have no direct route."""
    api.delay_s = lambda request: seconds if request.match_info.get("name") in api.slices else 0


@pytest.mark.slow
async def test_former_leader_keeps_its_label_in_a_transfer_until_a_slow_bridge_has_its_address(cluster):
    former = await cluster.wait_routed()
    for agent in cluster.agents.values():  # on a busy machine, one process with three agents can answer late
        agent._operator.label._timings = LabelTimings(bridge=1.0)
    delay_bridge(cluster.api, SLOW_WRITE_S)
    successor = await cluster.transfer(former)
    await until(lambda: former not in cluster.api.labelled(), "the removal of the label")
    assert published(cluster.api, "web") == {f"10.0.0.{former[-1]}"}
    await until(lambda: cluster.api.labelled() == {successor}, "the label on the successor")


@pytest.mark.slow
async def test_label_does_not_wait_for_the_bridge_after_a_crash_in_a_pod_that_is_still_ready(
    cluster, sockets, monkeypatch
):
    former = await cluster.wait_routed()
    monkeypatch.setattr("raftq_k8s.controllers.routing.hold.SUCCESSION_S", 600.0)
    for agent in cluster.agents.values():
        agent._operator.label._timings = LabelTimings(bridge_while_served=600, fence=600)
        monkeypatch.setattr(agent._operator.bridge, "_list_slices", asyncio.Event().wait)
    sockets[former].close()
    await until(lambda: cluster.api.labelled() - {former}, "the label on another pod")
