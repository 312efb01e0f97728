"""Finds the Services that select the leader label of the agents' pods, and the endpoints that Kubernetes gave them."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pod_model import LEADER
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.kube.objects import EndpointSlice, Service
from raftq_k8s.kube.resources import ENDPOINT_SLICES, SERVICES, of_services
from raftq_k8s.kube.slice_writes import is_managed_by_agents
from raftq_k8s.util.control_loop import loop_time

RECENT_S: Final = 2.0
"""Seconds for which the steps of a change of leader share one list of the Services."""


def selecting_services(services: Iterable[Service], pod_labels: Mapping[str, str], label_key: str) -> list[Service]:
    """Return the Services that select a pod with `pod_labels` only while it has the leader label, oldest first."""
    leading = {**pod_labels, label_key: LEADER}
    selecting = (
        each
        for each in services
        if label_key in (selector := each.spec.selector or {})
        and selector.items() <= leading.items()
        and each.spec.type != "ExternalName"  # Kubernetes ignores the selector of such a Service
    )
    return sorted(selecting, key=lambda each: (each.metadata.creation_timestamp or "", each.metadata.name))


class LabelServices:
    def __init__(self, context: Context) -> None:
        self._client = context.client
        self._readiness = context.manager.get(PodReadiness)
        self._label_key = context.settings.pods.label_key
        self._member = context.settings.member
        self._listed: Sequence[Service] = ()
        self._listed_at = -math.inf

    async def list(self, max_age_s: float = 0.0) -> Sequence[Service]:
        """Return the Services that select this pod while it leads, oldest first. Raises `KubeError`.

        The result of an earlier call is reused if it is less than `max_age_s` seconds old.
        """
        if loop_time() - self._listed_at >= max_age_s:
            services, pod = await self._client.list(SERVICES), self._readiness.pod(self._member)
            if pod is None:
                return ()
            self._listed = selecting_services(services, pod.labels, self._label_key)
            self._listed_at = loop_time()
        return self._listed

    async def list_slices(self, services: Collection[str]) -> Sequence[EndpointSlice]:
        """Return the EndpointSlices of these Services, except those that agents write. Raises `KubeError`."""
        slices = await self._client.list(ENDPOINT_SLICES, labels=of_services(*services)) if services else ()
        return [each for each in slices if not is_managed_by_agents(each)]
