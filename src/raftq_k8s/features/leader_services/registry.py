"""Manages all leader Services of an agent. Each namespace has a cache, and each leader Service has a controller."""

import asyncio
from typing import Any

from raftq_k8s.controllers.context import Context
from raftq_k8s.features.leader_services.definition import SOURCE_LABEL, followed_lease
from raftq_k8s.features.leader_services.namespace_cache import NamespaceCache, NamespaceContext
from raftq_k8s.features.leader_services.orphaned_slices import OrphanedSliceCollector
from raftq_k8s.features.leader_services.rate_limiter import RateLimiter
from raftq_k8s.features.leader_services.reason import Reason
from raftq_k8s.features.leader_services.service_controller import ServiceController
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.namespace_watch import NamespaceWatch, forward_events
from raftq_k8s.kube.resources import ENDPOINT_SLICES, LEASES, SERVICES, Resource
from raftq_k8s.status.services import ServiceList


class LeaderServices:
    def __init__(self, context: Context, namespaces: tuple[str, ...]) -> None:
        """Add the cache, the watch and the other parts of each namespace to the manager."""
        self._node = context.node
        limiter = RateLimiter(lambda: sum(len(each.controllers) for each in self._namespaces.values()))
        self._namespaces: dict[str, _NamespaceControllers] = {
            each: _NamespaceControllers(context, each, limiter) for each in namespaces
        }

    async def run(self) -> None:
        """Wait until the manager stops. Then forget the controllers, so that the HTTP API shows no outdated status."""
        try:
            await asyncio.Event().wait()
        finally:
            for namespace in self._namespaces.values():
                namespace.close()

    def role_changed(self) -> None:
        """Wake the controllers whose work depends on the Raft leader or on this agent's role."""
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
        return [*namespace.controllers.values() for namespace in self._namespaces.values()]

    def changes(self) -> dict[tuple[str, str], int]:
        """Return how many times this agent has changed the active pod of each leader Service.

        The keys are `(NAMESPACE/NAME, reason)`.

        Counts of 0 are included, because Prometheus misses the first increase of a counter that first appears with the
        value 1.
        """
        return {
            (f"{each.namespace}/{each.name}", reason.name.lower().replace("_", "-")): each.changes[reason]
            for each in self.controllers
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
    """Adds the parts of one namespace to the manager, and keeps one controller there for each leader Service."""

    def __init__(self, context: Context, namespace: str, limiter: RateLimiter) -> None:
        self._manager = manager = context.manager
        self._client = client = context.client.in_namespace(namespace)
        release = f"{context.client.namespace}/{context.settings.pods.statefulset}"
        self._context = NamespaceContext(client, context.node, context.replacement, release, limiter)
        self._watches_leases = False
        self._is_closed = False
        self.controllers: dict[str, ServiceController] = {}
        self.cache = manager.add("service-cache", NamespaceCache(client, self._service_changed), instance=namespace)
        self.orphaned_slices = manager.add("orphaned-slices", OrphanedSliceCollector(self._context), instance=namespace)
        self._events = manager.add("service-events", EventRecorder("a leader Service"))
        self._watch(SERVICES, ENDPOINT_SLICES)

    def close(self) -> None:
        """Remove the controllers of all leader Services, and add no more. The cache may still report late changes."""
        self._is_closed = True
        for name in list(self.controllers):
            self._manager.remove(self.controllers.pop(name))

    def _watch(self, *resources: Resource[Any]) -> None:
        handlers = forward_events(resources, lambda observed, deleted: self.cache.update(observed, deleted=deleted))
        self._manager.add(
            "service-watch", NamespaceWatch(self._client, resources, handlers), instance=self._client.namespace
        )

    def _service_changed(self, name: str) -> None:
        """Start, wake or stop the controller of a leader Service that has been created, changed or deleted."""
        if self._is_closed:
            return
        service = self.cache.service(name)
        if service is None or SOURCE_LABEL not in service.metadata.labels:
            if name in self.controllers:
                self._manager.remove(self.controllers.pop(name))
                self.orphaned_slices.enqueue()
            return
        # Leases are watched only on demand, because in some namespaces hundreds of them change every few seconds.
        if followed_lease(service) is not None and not self._watches_leases:
            self._watches_leases = True
            self._watch(LEASES)
        if name not in self.controllers:
            controller = ServiceController(name, self.cache, self._events, self._context)
            self.controllers[name] = self._manager.add(
                "leader-service", controller, instance=f"{self._client.namespace}/{name}"
            )
        self.controllers[name].enqueue()
