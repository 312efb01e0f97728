"""HTTP routes for leader Services. Any agent can list them, but only the Raft leader can move them."""

import asyncio

import msgspec
from aiohttp import web

from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import JsonReader, find_namespace, json_response, path_parameter, redirect_to_leader, route
from raftq_k8s.api.problems import Problem
from raftq_k8s.features.leader_services.definition import InvalidService
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.leader_services.service_controller import ServiceController
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.status.services import ServiceList


class MoveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    namespace: str | None = None
    """Namespace of the leader Service. It may be `None` if only one namespace has a leader Service with this name."""
    to: str | None = None
    """Name of the pod to route to. If `None`, the most suitable pod is chosen."""


_SERVICE = spec.parameter("path", "name", {"type": "string", "minLength": 1}, "name of the leader Service")


class ServiceApi:
    def __init__(self, raftq: Raftq, services: LeaderServices, timeout_s: float) -> None:
        """Create the handlers. `timeout_s` limits how long a request waits for a move."""
        self._raftq = raftq
        self._services = services
        self._timeout_s = timeout_s
        self._moves = JsonReader(MoveRequest)

    @route("GET /v1/services", Access.READ, spec.response(ServiceList))
    async def get_services(self, request: web.BaseRequest) -> web.StreamResponse:
        """List the leader Services."""
        return json_response(self._services.list())

    @route(
        "POST /v1/services/{name}/move",
        Access.ADMINISTER,
        spec.response(spec.fields(leader=(spec.TEXT, "The name of the new active pod."))) | spec.REDIRECTED,
        {404: "the leader Service does not exist", **spec.REFUSED},
        (_SERVICE,),
        spec.body(MoveRequest, required=False),
    )
    async def move(self, request: web.BaseRequest) -> web.StreamResponse:
        """Route a leader Service to another pod.

        The response follows once the move is complete.
        """
        redirect_to_leader(self._raftq, request)
        wanted = await self._moves.read(request)
        controller = self._find(path_parameter(request), wanted.namespace)
        try:
            async with asyncio.timeout(self._timeout_s):
                pod = await controller.move(wanted.to)
        except InvalidService as error:
            raise Problem(409, "move-refused", "Move refused", f"{error}; nothing was done") from None
        except TimeoutError:
            detail = (
                f"the leader Service {controller.name} did not switch to the new pod within {self._timeout_s:g} s, but "
                "may still do so: to see its active pod, run raftq --namespace AGENTS_NAMESPACE services"
            )
            raise Problem(504, "outcome-unknown", "Outcome unknown", detail, members={"outcome": "unknown"}) from None
        return json_response({"leader": pod})

    def _find(self, name: str, namespace: str | None) -> ServiceController:
        named = {each.namespace: each for each in self._services.controllers if each.name == name}
        return named[find_namespace(name, namespace, named, "leader Service", "service")]
