"""Adds Lease release to an agent, with its metrics and the route `GET /v1/leases`.

Only the Raft leader releases Leases, so its list is the most accurate.
"""

from functools import partial

from aiohttp import web

from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import json_response, route
from raftq_k8s.api.metric_definitions import MetricInfo, Readings
from raftq_k8s.api.server import HttpApi
from raftq_k8s.controllers.operator import ControllerInfo
from raftq_k8s.features.context import Feature, FeatureContext
from raftq_k8s.features.leases.lease_controller import ReleasedLeases
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.status.leases import LeaseList


def setup(context: FeatureContext) -> None:
    if context.kubernetes is not None and (wanted := context.resolved.released_leases):
        leases = context.manager.add("lease-events", ReleasedLeases(context.kubernetes, wanted))
        context.kubernetes.on_role_change(leases.enqueue_if_leading)
        serve(context.http, leases)


def serve(http: HttpApi, leases: ReleasedLeases) -> None:
    http.add(LeaseApi(leases))
    http.metrics.add(_METRICS, partial(_read_metrics, leases))


class LeaseApi:
    def __init__(self, leases: ReleasedLeases) -> None:
        self._leases = leases

    @route("GET /v1/leases", Access.READ, spec.response(LeaseList))
    async def get_leases(self, request: web.BaseRequest) -> web.StreamResponse:
        """List the Kubernetes Leases that the agents release when their holder crashes."""
        return json_response(self._leases.list())


def _read_metrics(leases: ReleasedLeases, status: NodeStatus) -> Readings:
    yield "raftq_leases_released_total", leases.released()
    yield "raftq_leases_ran_out_total", leases.ran_out()


_METRICS = (
    MetricInfo(
        "raftq_leases_released_total",
        "counter",
        "Releases of a Kubernetes Lease (NAMESPACE/NAME) by this agent after its holder had exited",
        ("lease",),
    ),
    MetricInfo(
        "raftq_leases_ran_out_total",
        "counter",
        "Expirations of a Kubernetes Lease in release_leases, by the reason why the agents did not release it",
        ("lease", "reason"),
    ),
)
_CONTROLLERS = (
    ControllerInfo(
        ReleasedLeases,
        watches="Each Lease in `releaseLeases` and its holder's pod with plain watches, the Raft role, and a "
        "30-second timer",
        writes="The holder of a Lease, which it clears when the holder has exited, and Events",
        permissions="get, list, watch, patch leases; get, list, watch pods; create events",
    ),
)
LEASES = Feature(setup, _METRICS, _CONTROLLERS)
