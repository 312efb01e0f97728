"""Finds the TCP ports of this pod to which the leader's traffic goes, so that the handover can check their listeners.

They are the targets of the direct route, of the proxy, and of the Services that select the label. Only those Services
need a request. They are usually created together with the pods, so the lists become rarer as the agent gets older. A
pod without another container has no application, and its agent lists nothing.
"""

import asyncio
import contextlib
import logging
import re
from collections.abc import Iterable, Sequence
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pods.readiness import PodReadiness, WatchedPod
from raftq_k8s.controllers.routing.direct_ports import DirectPorts
from raftq_k8s.controllers.routing.services import LabelServices
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.objects import EndpointPort, Service
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.util.control_loop import backoff

FIRST_INTERVAL_S: Final = 5.0
LONGEST_INTERVAL_S: Final = 300.0
_REFRESH_TIMEOUT_S: Final = 0.5
_PROXY_TARGET: Final = re.compile(r"(?:^| )--port[= ]([0-9]{1,5})(?= |$)")

log = logging.getLogger(__name__)


def find_routed_ports(pod: WatchedPod, direct: Iterable[EndpointPort], services: Iterable[Service]) -> set[int]:
    """Return the TCP ports of `pod` that are targets of its proxy, of the direct route, or of `services`."""
    named = pod.named_ports
    targets = (port.target_port for each in services for port in each.spec.ports or () if port.protocol == "TCP")
    found = {
        *(named.get(target) if isinstance(target, str) else target for target in targets),
        *(each.port for each in direct if each.protocol == "TCP"),
        *map(int, _PROXY_TARGET.findall(" ".join(pod.proxy_arguments))),
    }
    return {port for port in found if port is not None and 0 < port <= 65535}


def setup(context: Context) -> None:
    if context.settings.checks_listeners:
        context.manager.add("routed-ports", RoutedPorts(context))


class RoutedPorts(Reconciler):
    def __init__(self, context: Context) -> None:
        super().__init__(log, RetryDelays.between(FIRST_INTERVAL_S, LONGEST_INTERVAL_S))
        settings = context.settings
        self._member = settings.member
        self._agent_ports = {settings.http_port, settings.raft_port}
        self._readiness = context.manager.get(PodReadiness)
        self._direct = context.manager.find(DirectPorts)
        self._label_services = LabelServices(context)
        self._services: Sequence[Service] = ()
        self._lists = 0
        self._has_application = False
        self.ports: frozenset[int] = frozenset()
        """The routed ports, except the agent's own."""
        self._readiness.subscribe(self._update)
        if self._direct is not None:
            self._direct.subscribe(self._update)

    async def reconcile(self) -> Result:
        if not self._has_application:
            return Result()
        self._services = await self._label_services.list()
        self._lists += 1
        self._update()
        return Result(requeue_after=backoff(self._lists, FIRST_INTERVAL_S, LONGEST_INTERVAL_S))

    async def refresh(self) -> None:
        """List the Services now, before a handover. If the list fails or is slow, keep the ports of the last one."""
        with contextlib.suppress(KubeError, TimeoutError):
            async with asyncio.timeout(_REFRESH_TIMEOUT_S):
                self._services = await self._label_services.list()
            self._update()

    def describe_failure(self, error: KubeError) -> str | None:
        if not isinstance(error, KubeForbidden):
            return None  # the ports of the previous list still apply
        return (
            "cannot list the Services, so the agent checks the application's listeners only on the ports of the direct "
            "route and the proxy. Allow this pod's ServiceAccount to list Services (docs/rbac.md)"
        )

    def _update(self) -> None:
        if (pod := self._readiness.pod(self._member)) is None:
            return
        direct = () if self._direct is None else self._direct.for_slice(())
        self.ports = frozenset(find_routed_ports(pod, direct, self._services) - self._agent_ports)
        if pod.containers > 1 and not self._has_application:
            self._has_application = True
            self.enqueue()
