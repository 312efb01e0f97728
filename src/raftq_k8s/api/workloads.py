"""The HTTP route that lists singletons and leader Services for the web UI.

A browser can often reach only one agent, and only the Raft leader knows the waiting candidates of an election, so this
agent fetches the elections from the leader.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, TypeVar

import aiohttp
import msgspec
from aiohttp import hdrs, web

from raftq_k8s.api.auth import Access
from raftq_k8s.api.cluster_view import describe_failure, get_json, open_session
from raftq_k8s.api.http import Route, json_response
from raftq_k8s.leader_services.controller import LeaderServices
from raftq_k8s.leader_services.status import ServiceList, ServiceStatus
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.programs.election_controller import Elections
from raftq_k8s.programs.election_status import ElectionList, ElectionStatus

MOST: Final = 200
"""Maximum number of singletons in the response of `/ui/workloads`. The same limit applies separately to leader
Services. Entries with a problem are listed first.
"""

_T = TypeVar("_T", ElectionStatus, ServiceStatus)


class Workloads(msgspec.Struct, frozen=True):
    elections: tuple[ElectionStatus, ...]
    services: tuple[ServiceStatus, ...]
    problem: str | None
    """Why the singletons could not be listed, or `None` if they were listed."""
    namespaces: dict[str, str]
    """Error messages by namespace, for the namespaces whose leader Services cannot be read."""


class WorkloadApi:
    def __init__(
        self, raftq: Raftq, elections: Elections | None, services: LeaderServices | None, *, needs_token: bool
    ) -> None:
        """Create the handler. If `needs_token` is true, the client's API token is passed on to the leader."""
        self._raftq = raftq
        self._elections = elections
        self._services = services
        self._needs_token = needs_token

    def routes(self) -> Iterator[Route]:
        yield Route("GET", "/ui/workloads", Access.READ, self.get_workloads)

    async def get_workloads(self, request: web.BaseRequest) -> web.StreamResponse:
        headers = {"Authorization": request.headers[hdrs.AUTHORIZATION]} if self._needs_token else {}
        elections, problem = await self._read_elections(headers)
        services = ServiceList((), {}) if self._services is None else self._services.list()
        return json_response(Workloads(_first(elections), _first(services.services), problem, services.problems))

    async def _read_elections(self, headers: Mapping[str, str]) -> tuple[Iterable[ElectionStatus], str | None]:
        if self._elections is None:
            return (), None
        if self._raftq.leadership().role == "leader":
            return self._elections.list(), None
        if not (leader := self._raftq.status().leader_http):
            return (), "there is no Raft leader, or this agent does not know the leader's address"
        try:
            async with open_session() as session:
                found = await get_json(session, f"http://{leader}/v1/elections", headers, ElectionList)
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            return (), f"the request to the Raft leader failed: {describe_failure(error)}"
        return found.elections, None


def _first(found: Iterable[_T]) -> tuple[_T, ...]:
    return tuple(sorted(found, key=lambda each: each.problem is None)[:MOST])
