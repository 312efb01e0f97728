"""An HTTP relay between a service and its agent, which records the requests and can interfere with a transaction."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager

import aiohttp
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

_HEADERS_OF_ONE_CONNECTION = ("host", "connection", "content-length", "transfer-encoding", "upgrade")


class AgentRelay:
    def __init__(self, agent_url: str, http: aiohttp.ClientSession) -> None:
        self._agent_url = agent_url
        self._http = http
        self.url = ""
        self.paths: list[str] = []
        self.authorizations: set[str | None] = set()
        self.transaction_statuses: list[int] = []
        self.before_next_transaction: Callable[[], Awaitable[object]] | None = None
        """What happens while the next transaction is on its way to the agent."""
        self.hides_next_outcome = False
        """Whether the agent's response to the next transaction is replaced with status 504."""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.paths.append(request.path)
        self.authorizations.add(request.headers.get("Authorization"))
        if request.path != "/v1/transactions":
            return await self._forward(request)
        if interference := self.before_next_transaction:
            self.before_next_transaction = None
            await interference()
        response = await self._forward(request)
        self.transaction_statuses.append(response.status)
        if self.hides_next_outcome:
            self.hides_next_outcome = False
            problem = {"status": 504, "title": "Timed out", "outcome": "unknown"}
            return web.json_response(problem, status=504, content_type="application/problem+json")
        return response

    async def _forward(self, request: web.BaseRequest) -> web.Response:
        url = URL(self._agent_url + request.raw_path, encoded=True)
        headers = _end_to_end(request.headers)
        async with self._http.request(request.method, url, headers=headers, data=await request.read() or None) as reply:
            return web.Response(status=reply.status, headers=_end_to_end(reply.headers), body=await reply.read())


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name.lower() not in _HEADERS_OF_ONE_CONNECTION}


@asynccontextmanager
async def relay_to(agent_url: str) -> AsyncIterator[AgentRelay]:
    async with aiohttp.ClientSession(auto_decompress=False, skip_auto_headers=["Accept-Encoding"]) as http:
        relay = AgentRelay(agent_url, http)
        async with RawTestServer(relay.handle) as server:
            relay.url = f"http://{server.host}:{server.port}"
            yield relay
