"""The route `GET /v1/leases`. It lists the Kubernetes Leases that the agents release when their holder exits.

Only the Raft leader releases Leases, so its list is the most accurate.
"""

from collections.abc import Iterator

from aiohttp import web

from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import Route, json_response
from raftq_k8s.features.leases.registry import ReleasedLeases


class LeaseApi:
    def __init__(self, leases: ReleasedLeases) -> None:
        self._leases = leases

    def routes(self) -> Iterator[Route]:
        yield Route("GET", "/v1/leases", Access.READ, self.get_leases)

    async def get_leases(self, request: web.BaseRequest) -> web.StreamResponse:
        return json_response(self._leases.list())
