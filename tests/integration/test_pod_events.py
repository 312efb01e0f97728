"""`ackNode` starts and stops the dialling of a pod. The agents are real, and the Kubernetes API and DNS are fakes."""

import contextlib
import math
from functools import partial

import pytest
from aiohttp import AsyncResolver

from raftq_k8s.agent import agent as agent_module
from raftq_k8s.agent import operator_setup
from raftq_k8s.agent.agent import Agent
from raftq_k8s.agent.process import MemberLogFilter
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.discovery import poller
from raftq_k8s.discovery.source import DnsSource
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.transport import dialer
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.name_server import SRV, ZONE, name_server
from tests.support.waiting import until

LEADER, NEW = "raftq-0", "raftq-1"


class Pods:
    """Does what Kubernetes does for the pods of a StatefulSet, and records the events of the leader's Raft node."""

    def __init__(self, api, dns, folder):
        self.api, self._dns, self._folder = api, dns, folder
        self.agents = {}
        self.events = []

    async def add(self, name):
        raft_port, http_port = free_ports(2)
        self._dns.records.setdefault((SRV, "SRV"), []).append(f"0 33 {raft_port} {name}.{ZONE}")
        self._dns.records[f"{name}.{ZONE}", "A"] = ["127.0.0.1"]
        self.api.scale(len(self.agents) + 1)
        self.api.create(name)
        (data := self._folder / name).mkdir()
        config = AgentConfig(
            name=name,
            data=str(data),
            service="raftq-headless",
            namespace="team",
            cluster_domain="cluster.local",
            initial_cluster_size=1,
            max_voters=1,  # the leader keeps its quorum without the second pod
            raft_host="127.0.0.1",
            raft_port=raft_port,
            http_host="127.0.0.1",
            http_port=http_port,
            advertise_http=f"127.0.0.1:{http_port}",
            kubernetes="on",
            pod_selector="app=raftq",
        )
        agent = self.agents[name] = Agent(resolve(config))
        if name == LEADER:
            agent._raftq.subscribe("ackNode", self.events.append)
        await agent.start(MemberLogFilter(name))

    async def kill(self, name):
        """Stop the agent without a graceful shutdown, in which it would ask for its own removal, and delete the pod."""
        await self.stop(name)
        await until(lambda: not self.members()[name], "the leader to lose the connection")
        records = self._dns.records
        records[SRV, "SRV"] = [each for each in records[SRV, "SRV"] if name not in each]
        del records[f"{name}.{ZONE}", "A"]
        self.api.delete(name)

    async def stop(self, name):
        if agent := self.agents.pop(name, None):
            await agent.close_http()
            await agent.close()

    def members(self):
        """Return for each member whether the leader is connected to it."""
        return {each.name: each.connected for each in self.agents[LEADER]._raftq.members.statuses()}


@pytest.fixture
async def pods(monkeypatch, tmp_path):
    """Start a cluster with one pod, and add a second. Only the pod watch makes the leader look for the second."""
    async with FakeKubeApi() as api, name_server() as dns, contextlib.AsyncExitStack() as stack:
        monkeypatch.setattr(operator_setup, "create_client", lambda _: KubeClient(KubeClientConfig(api.url, "test")))
        monkeypatch.setattr(agent_module, "DnsSource", partial(DnsSource, nameservers=[dns.address]))
        monkeypatch.setattr(dialer, "AsyncResolver", partial(AsyncResolver, nameservers=[dns.address]))
        monkeypatch.setattr(poller, "CONNECTED_POLL_INTERVAL_S", math.inf)
        api.create_config_map("raftq-bootstrap")
        pods = Pods(api, dns, tmp_path)
        for name in (LEADER, NEW):
            stack.push_async_callback(pods.stop, name)
        await pods.add(LEADER)
        await until(lambda: api.role(LEADER) == "leader" and api.watches, "a leader that watches the pods")
        await pods.add(NEW)
        await until(lambda: pods.members().get(NEW), "the new pod to become a member")
        await until(lambda: pods.events, "ackNode for the new pod")
        yield pods


async def test_added_and_deleted_pod_is_reported_and_remains_a_member(pods):
    assert pods.events[0]["id"] == NEW
    assert pods.events[0]["time"] > 0
    await pods.kill(NEW)
    await until(lambda: {"id": NEW, "time": 0} in pods.events, "ackNode for the deleted pod")
    assert NEW in pods.members()


async def test_transport_dials_an_added_pod_until_it_is_deleted(pods):
    peer = pods.agents[LEADER]._transport._peers[NEW]
    assert peer.address is not None
    await pods.kill(NEW)
    await until(lambda: peer.address is None and peer.dialer is None, "the leader to stop dialling")


async def test_pod_that_a_scale_down_deletes_is_reported_with_leave_and_removed(pods):
    pods.api.scale(1)
    await pods.kill(NEW)
    await until(lambda: {"id": NEW, "time": 0, "leave": True} in pods.events, "ackNode with leave")
    await until(lambda: NEW not in pods.members(), "the removal of the member")
