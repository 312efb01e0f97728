"""The route `GET /v1/leases`. It lists the Kubernetes Leases that the agents release when their holder exits.

Only the Raft leader releases Leases, so its list is the most accurate.
"""

from aiohttp import web

from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import json_response, route
from raftq_k8s.features.leases.registry import ReleasedLeases
from raftq_k8s.status.leases import LeaseList


class LeaseApi:
    def __init__(self, leases: ReleasedLeases) -> None:
        self._leases = leases

    @route("GET /v1/leases", Access.READ, spec.response(LeaseList))
    async def get_leases(self, request: web.BaseRequest) -> web.StreamResponse:
        """List the Kubernetes Leases that the agents release when their holder crashes."""
        return json_response(self._leases.list())
