"""Empties the EndpointSlices that remain when a leader Service is deleted or loses its `raftq.io/leader-of` label.

Kubernetes deletes such a slice only together with the pod that it routes to. Until then, the Service, or a new Service
with the same name, would keep routing to that pod, whether or not it is ready. If the pod has finished, the Service
would also route to any pod that is later assigned the same address.
"""

import logging
import math
from typing import Final

from raftq_k8s.features.leader_services.decision import PATIENCE_S
from raftq_k8s.features.leader_services.definition import SOURCE_LABEL
from raftq_k8s.features.leader_services.namespace_cache import NamespaceContext
from raftq_k8s.features.leader_services.route import RELEASE_ANNOTATION
from raftq_k8s.kube.errors import KubeError, KubeNotFound
from raftq_k8s.kube.resources import ENDPOINT_SLICES, SERVICES, managed_by
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.kube.slice_writes import MANAGER, WriteSlice, send
from raftq_k8s.node.serving_role import Leading, serving_role
from raftq_k8s.util.control_loop import loop_time

CHECK_S: Final = 300.0
"""Seconds between checks for endpoints that remain from former leader Services.

A change triggers a check sooner.
"""
SETTLE_S: Final = 5.0
"""Seconds to wait before removing the endpoint of a leader Service that has become an ordinary Service.

This gives Kubernetes time to add the endpoints for the new selector.
"""

log = logging.getLogger(__name__)


class OrphanedSliceCollector(Reconciler):
    """Removes the endpoints that remain from former leader Services.

    Call `enqueue` when a leader Service is deleted or loses its label. Also call it when this agent's role changes,
    because a Service may have changed while there was no Raft leader.
    """

    def __init__(self, context: NamespaceContext) -> None:
        super().__init__(log, RetryDelays.between(0.1, 30.0))
        self._context = context
        self._client = context.client
        self._node = context.node
        self._unlabelled: dict[str, float] = {}
        """When the agent noticed that each former leader Service that still has an endpoint had lost its label."""

    async def throttle(self) -> None:
        await self._context.limiter.acquire()

    async def reconcile(self) -> Result:
        """Empty the orphaned EndpointSlices, if this agent is the Raft leader or there has been none for 5 seconds."""
        if self._context.replacement.replaced is not None:
            return Result()
        is_leaderless = self._node.leadership().leader is None
        delay_s = SETTLE_S if is_leaderless else CHECK_S
        if isinstance(serving_role(self._node, None), Leading) or (
            is_leaderless and self._node.status().leaderless_ms >= PATIENCE_S * 1000
        ):
            try:
                delay_s = min(delay_s, await self._empty())
            except KubeNotFound:  # the slice was deleted together with its pod
                return Result(requeue=True)
        return Result(requeue_after=delay_s)

    def describe_failure(self, error: KubeError) -> str:
        return (
            "cannot check for or remove the endpoints of former leader Services in namespace "
            f"{self._client.namespace} (will retry)"
        )

    async def _empty(self) -> float:
        """Empty the EndpointSlices of former leader Services.

        Return the seconds until another slice must be emptied, or infinity if none is waiting.

        The slices are read before the Services. If a Service is recreated in the meantime and its controller changes
        the slices, the write from here fails with a conflict.
        """
        routes = await self._client.list(ENDPOINT_SLICES, labels=managed_by(MANAGER))
        ours = [each for each in routes if each.metadata.annotations.get(RELEASE_ANNOTATION) == self._context.release]
        ours = [each for each in ours if each.endpoints]
        if not ours:
            self._unlabelled.clear()
            return math.inf
        services = {
            each.metadata.name: SOURCE_LABEL in each.metadata.labels for each in await self._client.list(SERVICES)
        }
        now = loop_time()
        left = []
        known, self._unlabelled = self._unlabelled, {}
        for each in ours:
            name = each.service or ""
            if services.get(name):
                continue
            since = -math.inf
            if name in services:
                since = self._unlabelled[name] = known.get(name, now)
            if since + SETTLE_S <= now:
                await send(self._client, WriteSlice(each, ()))
            else:
                left.append(since + SETTLE_S - now)
        return min(left, default=math.inf)
