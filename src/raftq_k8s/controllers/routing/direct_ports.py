"""Follows the ports of the Service `NAME-leader-direct`, so that the leader can write them without a request.

Every member watches the Service. While that watch is down, or if the Role does not allow it, the leader lists the
Service after each check of its slices instead. No write waits for these requests: a new leader whose copy may be out of
date keeps the names that the slice has, and corrects them afterwards. `port_rules.py` has the rules.
"""

import asyncio
import logging
from collections.abc import Callable

from raftq_k8s.controllers.object_names import BRIDGE_PORTS_ANNOTATION
from raftq_k8s.controllers.routing.port_rules import ClientPort, PodPorts, keep_names, match_service
from raftq_k8s.controllers.routing.slices import REPAIR_S
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.object_watch import ObjectWatch
from raftq_k8s.kube.objects import ContainerPort, EndpointPort, Service, ServicePort
from raftq_k8s.kube.resources import SERVICES
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays

log = logging.getLogger(__name__)


class DirectPorts(Reconciler):
    """Knows which ports the slices of the direct route need. `enqueue` lists the Service unless it is being watched."""

    def __init__(self, client: KubeClient, service: str, pod: PodPorts) -> None:
        super().__init__(log, RetryDelays.between(1.0, REPAIR_S))
        self._client = client
        self._name = service
        self._pod = pod
        self._watch = ObjectWatch(client, SERVICES, service, self._on_event, is_optional=True)
        self._events = 0
        self._wanted: tuple[ServicePort, ...] | None = None
        """The ports of the Service when it was last seen, or `None` if this agent has never seen it."""
        self._matched: dict[ClientPort, EndpointPort] = {}
        self._ip_families: tuple[str, ...] | None = None
        self._is_fresh = False
        """Whether the Service has been listed or watched since the last call of `expire`."""
        self._is_forbidden = False
        self._listeners: list[Callable[[], object]] = []
        self._exists = False
        """Whether the latest list or watch event has shown the Service."""
        self.requests_bridged_ports = False
        """Whether the Service had the annotation for `bridged_ports.py` when it was last seen."""

    @property
    def is_service_deleted(self) -> bool:
        """Whether the Service is known not to exist, even if it was deleted before this agent started."""
        return self._is_current and not self._exists

    @property
    def _is_current(self) -> bool:
        """Whether an open watch or a fresh list shows the Service as it is now."""
        return self._watch.is_open or self._is_fresh

    def subscribe(self, listener: Callable[[], object]) -> None:
        """Call `listener` whenever `for_slice`, `has_family` or `requests_bridged_ports` may have changed."""
        self._listeners.append(listener)

    def for_slice(self, published: tuple[EndpointPort, ...]) -> tuple[EndpointPort, ...]:
        """Return the ports to write to a slice that now has the ports `published`."""
        if self._wanted is None:
            # Without the permission to list Services, only the setting can ever bring a new name into the slice.
            return self._pod.configured if self._is_forbidden else keep_names(published, self._pod, None)
        matched = tuple(self._matched.values())
        return matched if self._is_current else keep_names(published, self._pod, matched)

    def has_family(self, address_type: str) -> bool:
        """Return whether the Service has the IP family `IPv4` or `IPv6`. Until it has been seen, assume both."""
        return not self._ip_families or address_type in self._ip_families

    def missing_from(self, published: tuple[EndpointPort, ...]) -> tuple[int, ...]:
        """Return the Service's ports that a slice with the ports `published` lacks, as far as that is certain."""
        names = {each.name for each in published}
        return tuple(each.port for each in self._wanted or () if self._is_current and each.name not in names)

    def expire(self) -> None:
        """Treat the last list as out of date. Call this when the leader changes, because only a leader repeats it."""
        self._is_fresh = False

    def set_declared(self, declared: tuple[ContainerPort, ...]) -> None:
        if declared != self._pod.declared:
            self._pod = self._pod._replace(declared=declared)
            self._match()
            self._notify()  # the first sight of the pod also shows its proxy's ports

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch.run())
            tasks.create_task(super().run())

    async def reconcile(self) -> Result:
        try:
            if not self._watch.is_open:
                await self._list()
        except KubeForbidden:
            is_news = not self._is_forbidden
            self._is_forbidden = True
        else:
            is_news = self._is_forbidden or not self._is_fresh
            self._is_forbidden = False
            self._is_fresh = True
        if is_news:
            self._notify()
        return Result()

    async def _list(self) -> None:
        events = self._events
        services = await self._client.list(SERVICES, fields=f"metadata.name={self._name}")
        if events != self._events:  # an event that arrived meanwhile may be newer than the list
            return
        self._exists = bool(services)
        if services:
            self._record(services[0])

    def describe_failure(self, error: KubeError) -> str:
        return f"cannot read the Service {self._name} (will retry), so the direct route keeps its port names"

    def _on_event(self, service: Service, is_deleted: bool) -> None:
        self._events += 1
        self._exists = not is_deleted
        if not is_deleted:  # the ports stay, so that a recreated Service works immediately
            self._record(service)

    def _record(self, service: Service) -> None:
        self._wanted = service.spec.ports or ()
        self._match()
        is_requested = service.metadata.annotations.get(BRIDGE_PORTS_ANNOTATION, "").strip().lower() == "true"
        if is_requested != self.requests_bridged_ports or service.spec.ip_families != self._ip_families:
            self._ip_families = service.spec.ip_families
            self.requests_bridged_ports = is_requested
            self._notify()

    def _match(self) -> None:
        matched = match_service(self._wanted or (), self._pod, self._matched)
        if lacking := [each.port for each in self._wanted or () if (each.port, each.protocol) not in matched]:
            self._loop.report(
                f"this pod has no port for these ports of the Service {self._name}, so they refuse connections while "
                f"it leads: {', '.join(map(str, lacking))}. This is normal until a rollout has replaced the pod",
                source="ports",
            )
        else:
            self._loop.resolved(source="ports")
        if matched != self._matched:
            self._matched = matched
            self._notify()

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()
