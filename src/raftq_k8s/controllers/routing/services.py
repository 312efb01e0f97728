"""Finds the Services that select the leader label of the agents' pods, and the pods to which Services route."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pod_model import LEADER
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.kube.objects import EndpointSlice, Service
from raftq_k8s.kube.resources import ENDPOINT_SLICES, SERVICES, of_services
from raftq_k8s.kube.slice_writes import is_managed_by_agents
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util.control_loop import loop_time

RECENT_S: Final = 2.0
"""Seconds for which the steps of a change of leader share one list of the Services."""
ROUTE_CHANGE_S = 5.0
"""Seconds for which a Service is assumed to keep sending new connections to the previous leader."""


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


class LeaderRoutes:
    """Checks to which pods the Services `NAME-leader` and `NAME-leader-direct` route."""

    def __init__(self, client: KubeClient, statefulset: str) -> None:
        self._client = client
        self._leader_service = object_names.leader_service(statefulset)
        self._direct_service = object_names.direct_leader_service(statefulset)

    async def route_only_to(self, successor: MemberId) -> bool:
        """Return whether the Services `NAME-leader` and `NAME-leader-direct` route to `successor` and to no other pod.

        `NAME-leader-direct` may also have no ready endpoint, and a Service without EndpointSlices is ignored.

        Return `False` if the Kubernetes API is unreachable, so that the caller tries again. Raise `KubeError` for other
        errors.
        """
        try:
            slices = await self._list_slices()
        except KubeUnreachable:
            return False
        return is_routed_to(successor, self._leader_service, slices)

    async def include(self, pod: MemberId) -> bool:
        """Return whether either Service routes to `pod`. Raise `KubeError` if their EndpointSlices cannot be read."""
        return any(name == pod for _, name in routes(await self._list_slices()))

    async def _list_slices(self) -> tuple[EndpointSlice, ...]:
        return await self._client.list(ENDPOINT_SLICES, labels=of_services(self._leader_service, self._direct_service))


def is_routed_to(pod: MemberId, service: str, slices: Collection[EndpointSlice]) -> bool:
    """Return whether Kubernetes has published `pod` for `service`, and no other pod has a ready endpoint in `slices`.

    If Kubernetes has no EndpointSlices for `service`, it is assumed not to exist, and only the second condition is
    checked. A slice of the bridge can outlive its Service, and may have only some of its ports.
    """
    published = [each for each in slices if each.service == service and not is_managed_by_agents(each)]
    return all(name == pod for _, name in routes(slices)) and (not published or (service, pod) in routes(published))


def routes(slices: Collection[EndpointSlice]) -> set[tuple[str | None, str]]:
    """Return a `(Service name, pod name)` pair for each ready endpoint in these EndpointSlices."""
    return {
        (each.service, endpoint.target_ref.name)
        for each in slices
        for endpoint in each.endpoints or ()
        if endpoint.target_ref is not None and endpoint.conditions.ready is not False
    }
