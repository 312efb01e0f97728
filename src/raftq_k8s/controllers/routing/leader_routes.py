"""Checks to which pods the Services `NAME-leader` and `NAME-leader-direct` route."""

from collections.abc import Collection

from raftq_k8s.controllers import object_names
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.kube.objects import EndpointSlice
from raftq_k8s.kube.resources import ENDPOINT_SLICES, of_services
from raftq_k8s.kube.slice_writes import is_managed_by_agents
from raftq_k8s.raft.types import MemberId

ROUTE_CHANGE_S = 5.0
"""Seconds for which a Service is assumed to keep sending new connections to the previous leader."""


class LeaderRoutes:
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
