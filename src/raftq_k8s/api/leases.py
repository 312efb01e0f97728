"""The HTTP route that lists the Kubernetes Leases that the agents may release.

The Raft leader has the most accurate list, because it is the member that releases them.
"""

from collections.abc import Iterator

from aiohttp import web

from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import Route, json_response
from raftq_k8s.leases.controller import ReleasedLeases


class LeaseApi:
    def __init__(self, leases: ReleasedLeases) -> None:
        self._leases = leases

    def routes(self) -> Iterator[Route]:
        yield Route("GET", "/v1/leases", Access.READ, self.get_leases)

    async def get_leases(self, request: web.BaseRequest) -> web.StreamResponse:
        return json_response(self._leases.list())
