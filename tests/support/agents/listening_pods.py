"""Three agents whose pods have an application, with one loopback address for each pod."""

import contextlib
from datetime import UTC, datetime

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.controllers.handover import listeners
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.waiting import until

ADDRESSES = {pod: f"127.0.0.{number}" for number, pod in enumerate(PODS, 11)}


class ListeningPods:
    """A Service selects the label, and names the application's port `port`. The test opens that port.

    A new leader gets no wider tolerance, so that a test need not wait before it closes the port.
    """

    def __init__(self, monkeypatch, tmp_path):
        (self.port,) = free_ports(1)
        monkeypatch.setattr(listeners, "NEW_LEADER_S", 0.0)
        self._fixtures = monkeypatch, tmp_path

    @contextlib.asynccontextmanager
    async def agents(self, **settings):
        all_settings = {pod: {"pod_ips": address, "bridge": "off", **settings} for pod, address in ADDRESSES.items()}
        async with three_agents(*self._fixtures, all_settings, self._prepare) as self.cluster:
            yield self.cluster

    def _prepare(self, api):
        api.create_service("web", ports=[{"name": "web", "port": 80, "targetPort": "web"}])
        for pod in PODS:
            application = {"name": "app", "ports": [{"name": "web", "containerPort": self.port}]}
            api.pods[pod]["spec"] = {"containers": [{"name": "agent"}, application]}
            api.pods[pod]["metadata"]["creationTimestamp"] = datetime.now(UTC).isoformat()
            api.touch(pod)

    async def wait_listening(self, *pods):
        """Wait until the agents of these pods have found the listener, and return the leader."""

        def have_found():
            return all(self.port in self.cluster.agents[pod]._handover.peer_health().listeners.open for pod in pods)

        await until(have_found, "the agents to find the listeners", every_s=0.02)
        return await self.cluster.wait_routed()

    async def complete_view(self, pod):
        """Return a pod's view of the cluster, or `None` if a member's report is missing, as on a busy machine."""
        view = await self.cluster.request(pod, "/v1/cluster")
        return None if any(member["problem"] for member in view["members"]) else view

    async def transfers(self):
        """Return the former leader, the new leader, the cause and the closed port of each transfer."""
        # Only the former leader knows the cause.
        view = await until(lambda: self.complete_view(PODS[0]), "a view with all reports", every_s=0.05)
        failovers = view["failovers"]
        print(*failovers, sep="\n")
        transfers = (each for each in failovers if each["reason"] == "transfer")
        return [(each["from"], each["to"], each["cause"], each["closed_port"]) for each in transfers]
