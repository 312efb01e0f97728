"""Manages all leader Services of an agent. Each namespace has a cache, and each leader Service has a controller."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from raftq_k8s.control_loop import run_with_restarts
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.services.definition import SOURCE_LABEL, followed_lease
from raftq_k8s.controllers.services.namespace_cache import NamespaceCache
from raftq_k8s.controllers.services.orphaned_slices import OrphanedSliceCollector
from raftq_k8s.controllers.services.rate_limiter import RateLimiter
from raftq_k8s.controllers.services.reason import Reason
from raftq_k8s.controllers.services.service_controller import ServiceController
from raftq_k8s.controllers.services.status import ServiceList
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.namespace_watch import NamespaceWatch, WatchedKind
from raftq_k8s.kube.objects import EndpointSlice, Lease, Service
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import watch_serving_role

_SERVICES: Final = (
    WatchedKind("", "v1", "services", lambda found: go_json.convert(found, Service)),
    WatchedKind("discovery.k8s.io", "v1", "endpointslices", lambda found: go_json.convert(found, EndpointSlice)),
)
_LEASES: Final = (WatchedKind("coordination.k8s.io", "v1", "leases", lambda found: go_json.convert(found, Lease)),)
"""The resource kinds for the watch of Kubernetes Leases.

This watch starts only when a leader Service follows a Lease, because in some namespaces hundreds of Leases change every
few seconds.
"""


def setup(context: Context) -> None:
    """Add the controllers of leader Services to the manager, if the agents manage them in any namespace."""
    settings = context.settings
    if settings.service_namespaces:
        services = LeaderServices(context.client, context.node, settings.service_namespaces, settings.pods.statefulset)
        context.manager.add("leader-services", services)


class LeaderServices:
    def __init__(self, client: KubeClient, node: Raftq, namespaces: Iterable[str], release: str) -> None:
        """Manage the leader Services in `namespaces`. `release` is the name of the agents' StatefulSet."""
        self._node = node
        release = f"{client.config.namespace}/{release}"
        limiter = RateLimiter(lambda: len(self.controllers))
        self._namespaces = {
            each: _NamespaceControllers(client.in_namespace(each), each, node, release, limiter) for each in namespaces
        }

    async def run(self) -> None:
        """Run the controllers of all leader Services until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for name, namespace in self._namespaces.items():
                tasks.create_task(run_with_restarts(f"leader Service (namespace {name})", namespace.run))
            tasks.create_task(watch_serving_role(self._node, None, self._role_changed))

    def _role_changed(self) -> None:
        for namespace in self._namespaces.values():
            namespace.orphaned_slices.enqueue()
        if self._node.leadership().established:  # only a new Raft leader has additional work to do
            for controller in self.controllers:
                controller.enqueue()

    def election_changed(self, namespace: str) -> None:
        """Wake the controllers of all leader Services in `namespace`. Call this when a singleton starts there."""
        if namespace in self._namespaces:
            for controller in self._namespaces[namespace].controllers.values():
                controller.enqueue()

    @property
    def controllers(self) -> list[ServiceController]:
        return [each for namespace in self._namespaces.values() for each in namespace.controllers.values()]

    def changes(self) -> dict[tuple[str, str], int]:
        """Return how many times this agent has changed the active pod of each leader Service.

        The keys are `(NAMESPACE/NAME, reason)`.

        Counts of 0 are included, because Prometheus misses the first increase of a counter that first appears with the
        value 1.
        """
        return {
            (f"{name}/{controller.name}", reason.name.lower().replace("_", "-")): controller.changes[reason]
            for name, namespace in self._namespaces.items()
            for controller in namespace.controllers.values()
            for reason in Reason
        }

    def list(self) -> ServiceList:
        """Return the status of all leader Services, sorted by namespace and name."""
        found = sorted((each.status() for each in self.controllers), key=lambda each: (each.namespace, each.name))
        problems = {
            name: each.cache.problem for name, each in self._namespaces.items() if each.cache.problem is not None
        }
        return ServiceList(tuple(found), problems)


class _NamespaceControllers:
    def __init__(self, client: KubeClient, name: str, node: Raftq, release: str, limiter: RateLimiter) -> None:
        self.cache = NamespaceCache(client, name, self._changed)
        self.controllers: dict[str, ServiceController] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._client = client
        self._events = EventRecorder("a change of a leader Service")
        self.orphaned_slices = OrphanedSliceCollector(client, node, release, limiter)
        self._node = node
        self._release = release
        self._limiter = limiter
        config = msgspec.structs.replace(client.config, namespace=name)
        self._watch = NamespaceWatch(config, _SERVICES, self._observed)
        self._lease_watch = NamespaceWatch(config, _LEASES, self._observed)
        self._follows_lease = asyncio.Event()

    async def run(self) -> None:
        """Watch the namespace and run the controllers of its leader Services until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.cache.run())
                tasks.create_task(self._events.run())
                tasks.create_task(self.orphaned_slices.run())
                tasks.create_task(self._watch.run())
                await self._follows_lease.wait()
                await self._lease_watch.run()
        finally:
            for task in self._tasks.values():
                task.cancel()
            self._tasks.clear()
            self.controllers.clear()

    def _observed(self, found: Any, deleted: bool) -> None:
        self.cache.update(found, deleted=deleted)

    def _changed(self, name: str) -> None:
        """Start, wake or stop the controller of a leader Service that has been created, changed or deleted."""
        service = self.cache.service(name)
        if service is None or SOURCE_LABEL not in service.metadata.labels:
            if name in self.controllers:
                self._tasks.pop(name).cancel()
                del self.controllers[name]
                self.orphaned_slices.enqueue()
            return
        if followed_lease(service) is not None:
            self._follows_lease.set()
        if name not in self.controllers:
            controller = ServiceController(
                name, self.cache, self._client, self._events, self._node, self._release, self._limiter
            )
            self.controllers[name] = controller
            self._tasks[name] = asyncio.create_task(run_with_restarts(f"leader Service {name}", controller.run))
        self.controllers[name].enqueue()
