"""Three agents in the test's process, with a fake Kubernetes API."""

import asyncio
import contextlib

from aiohttp import ClientSession

from raftq_k8s.agent import operator_setup
from raftq_k8s.agent.agent import Agent
from raftq_k8s.agent.process import MemberLogFilter
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.controllers.handover.transfer_target import PodHealth
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.waiting import until

PODS = ("raftq-0", "raftq-1", "raftq-2")


class ThreeAgents:
    def __init__(self, api, http, ports, agents):
        self.api, self.agents = api, agents
        self._http, self._ports = http, ports

    async def request(self, pod, path, method="GET", **options):
        async with self._http.request(method, f"http://127.0.0.1:{self._ports[pod]}{path}", **options) as response:
            return await response.json()

    async def wait_routed(self, unready=()):
        """Wait until every agent has seen these pods unready and one endpoint. Return that endpoint.

        Each agent has its own watch, and its status shows the readiness of its own pod only.
        """

        async def routed():
            seen = [(await self.request(pod, "/v1/status"))["health"] for pod in PODS]
            is_current = all(
                health["pod_ready"] is (pod not in unready) for pod, health in zip(PODS, seen, strict=True)
            )
            is_current &= all(
                agent._operator.readiness.health(pod) == PodHealth(pod not in unready)
                for agent in self.agents.values()
                for pod in PODS
            )
            endpoints = {tuple(health["leader_endpoints"] or ()) for health in seen}
            return is_current and endpoints == {tuple(self.api.labelled())} and next(iter(self.api.labelled()), None)

        return await until(routed, "a Ready pod with the label", every_s=0.05)

    async def wait_blocked(self, leader, reason):
        async def blocked():
            return (await self.request(leader, "/v1/status"))["health"]["handover_blocked"] == reason

        await until(blocked, f"the leader to stay because of {reason}", every_s=0.05)

    async def transfer(self, pod, **body):
        """Ask this agent for a transfer, and return the new leader."""
        response = await self.request(pod, "/v1/transfer", "POST", json=body)
        assert "leader" in response, response
        return response["leader"]

    async def make_leader(self, pod):
        assert await self.transfer(pod, to=pod) == pod
        await until(lambda: self.api.labelled() == {pod}, f"the label on {pod}")

    async def causes(self, pod):
        return [failover["cause"] for failover in (await self.request(pod, "/v1/cluster"))["failovers"]]


@contextlib.asynccontextmanager
async def three_agents(monkeypatch, tmp_path, settings, prepare=lambda api: None):
    """Run agents with these further settings for each pod. `prepare` can change the API before they start."""
    ports = free_ports(6)
    raft_ports, http_ports = dict(zip(PODS, ports[:3], strict=True)), dict(zip(PODS, ports[3:], strict=True))
    async with FakeKubeApi() as api, ClientSession() as http, contextlib.AsyncExitStack() as stack:
        api.create_config_map("raftq-bootstrap")

        def create_client(resolved):
            (token := tmp_path / f"{resolved.name}.token").write_text(resolved.name)
            return KubeClient(KubeClientConfig(api.url, "test", token))

        monkeypatch.setattr(operator_setup, "create_client", create_client)
        agents = {}
        for pod in PODS:
            uid = api.create(pod)["uid"]
            api.set_ready(pod, True)
            (tmp_path / pod).mkdir()
            config = AgentConfig(
                name=pod,
                peers=",".join(f"{name}=127.0.0.1:{port}" for name, port in raft_ports.items()),
                data=str(tmp_path / pod),
                raft_host="127.0.0.1",
                raft_port=raft_ports[pod],
                http_host="127.0.0.1",
                http_port=http_ports[pod],
                kubernetes="on",
                pod_selector="app=raftq",
                pod_uid=uid,
                profile="steady",
                endpoint_settle_ms=0,
                **settings.get(pod, {}),
            )
            agents[pod] = Agent(resolve(config))
            stack.push_async_callback(agents[pod].close)
            stack.push_async_callback(agents[pod].close_http)
        prepare(api)
        await asyncio.gather(*(agent.start(MemberLogFilter(pod)) for pod, agent in agents.items()))
        yield ThreeAgents(api, http, http_ports, agents)
        assert api.most_labelled_at_once() == 1
