"""The HTTP route that lists singletons and leader Services for the web UI.

A browser can often reach only one agent, and only the Raft leader knows the waiting candidates of an election, so this
agent fetches the elections from the leader.
"""

from collections.abc import Iterable, Iterator
from typing import Final, TypeVar

import msgspec
from aiohttp import web

from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import Route, json_response
from raftq_k8s.api.member_client import REQUEST_ERRORS, Credentials, MemberClient, MemberTls, describe_failure
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.models.elections import ElectionList, ElectionStatus
from raftq_k8s.models.services import ServiceList, ServiceStatus
from raftq_k8s.node.raftq import Raftq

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
        self,
        raftq: Raftq,
        elections: Elections | None,
        services: LeaderServices | None,
        *,
        needs_token: bool,
        tls: MemberTls | None = None,
    ) -> None:
        """Create the handler. If `needs_token` is true, the client's API token is passed on to the leader."""
        self._raftq = raftq
        self._elections = elections
        self._services = services
        self._needs_token = needs_token
        self._tls = tls

    def routes(self) -> Iterator[Route]:
        yield Route("GET", "/ui/workloads", Access.READ, self.get_workloads)

    async def get_workloads(self, request: web.BaseRequest) -> web.StreamResponse:
        credentials = Credentials.of_client(request) if self._needs_token else None
        elections, problem = await self._read_elections(credentials)
        services = ServiceList((), {}) if self._services is None else self._services.list()
        return json_response(Workloads(_first(elections), _first(services.services), problem, services.problems))

    async def _read_elections(self, credentials: Credentials | None) -> tuple[Iterable[ElectionStatus], str | None]:
        if self._elections is None:
            return (), None
        if self._raftq.leadership().role == "leader":
            return self._elections.list(), None
        if not (leader := self._raftq.status().leader_http):
            return (), "there is no Raft leader, or this agent does not know the leader's address"
        try:
            async with MemberClient(self._tls) as members:
                found = await members.get_json(leader, "/v1/elections", ElectionList, credentials)
        except REQUEST_ERRORS as error:
            return (), f"the request to the Raft leader failed: {describe_failure(error)}"
        return found.elections, None


def _first(found: Iterable[_T]) -> tuple[_T, ...]:
    return tuple(sorted(found, key=lambda each: each.problem is None)[:MOST])
