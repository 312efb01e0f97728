"""A workload with a leader Service in a fake Kubernetes API. Its programs listen in the process of the test."""

import asyncio
from collections.abc import Sequence
from copy import replace

import msgspec

from raftq_k8s.kube.objects import EndpointPort
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.workload import pod, service, slice_of


class LocalWorkload:
    """Two pods, and the Service `orders-leader`. A pod is ready while its program runs."""

    def __init__(self, kube: FakeKubeApi, pods: Sequence[str] = ("orders-a", "orders-b")) -> None:
        self._kube = kube
        self._pods = pods
        self._ports: dict[str, int] = {}
        self._programs: dict[str, asyncio.Server] = {}
        for each in (service("orders"), service("orders-leader", leader_of="orders")):
            kube.services[each.metadata.name] = msgspec.to_builtins(each)

    async def start(self) -> None:
        """Start the programs that do not run."""
        for number, name in enumerate(self._pods, 2):
            if name not in self._programs:
                address = f"127.0.0.{number}"
                program = await asyncio.start_server(
                    lambda _, writer: writer.close(), address, self._ports.get(name, 0)
                )
                self._programs[name] = program
                self._ports[name] = program.sockets[0].getsockname()[1]
                self._publish(name, address)

    def crash(self, *names: str) -> None:
        for name in names:
            address = self._programs[name].sockets[0].getsockname()[0]
            self._programs.pop(name).close()
            self._publish(name, address)

    def _publish(self, name: str, address: str) -> None:
        """The pods have different ports, so each has a slice."""
        ports = (EndpointPort("http", self._ports[name]),)
        listed = pod(name, ports=ports, serving=name in self._programs)
        found = slice_of("orders", replace(listed, addresses={"IPv4": address}), name=name, ports=ports)
        self._kube.slices[name] = msgspec.to_builtins(found)

    async def crash_in_turn(self) -> None:
        """Until cancelled."""
        while True:
            for name in self._pods:
                self.crash(name)
                await asyncio.sleep(1.0)
                await self.start()
                await asyncio.sleep(1.5)  # until the agents have listed it
