"""Decides which plain HTTP requests an agent that serves TLS refuses, and remembers their clients.

By default, the agent refuses a plain request with a token if the request comes from another pod, or would be redirected
to one. A service account token is exempt, because it gives no access to the document. The setting `http_tls_only`
changes the rule: `on` also refuses every other plain request except the health probes and `GET /v1/tls`, and `off`
refuses none.

A refusal comes after the token has crossed the network. raftq's own clients therefore first send a placeholder (see
`util/agent_address.py`), to which the same rule applies.
"""

from typing import Final

from aiohttp import web
from yarl import URL

from raftq_k8s.api.auth import Authorizer, bearer_token
from raftq_k8s.api.client_connections import client_address
from raftq_k8s.api.problems import Problem
from raftq_k8s.api.tls import HttpTls
from raftq_k8s.status.plain_clients import REPORTED_FOR_S, PlainClient
from raftq_k8s.util.agent_address import TLS_PATH, is_service_account_token
from raftq_k8s.util.control_loop import loop_time
from raftq_k8s.util.host_port import is_loopback

MAX_CLIENTS: Final = 16
"""Number of refused clients that an agent remembers. It keeps the most recent ones."""
_REMEDY: Final = "connect with https:// and the agents' CA certificate (see docs/tls.md)"


def is_health_probe(path: str) -> bool:
    """Return whether `path` is that of a Kubernetes probe or of a health check for load balancers."""
    return path in ("/livez", "/startupz", "/readyz") or path.startswith("/is-")


class PlainRequests:
    def __init__(self, tls: HttpTls | None, auth: Authorizer) -> None:
        self._refuses_all = tls is not None and bool(tls.only)
        self._refuses_tokens = tls is not None and not tls.accepts_plain_tokens
        self._auth = auth
        self._refused: dict[str | None, tuple[float, bool]] = {}
        """For each client's address, the time of its last refusal and whether it has sent a valid token."""

    def check(self, request: web.BaseRequest) -> None:
        """Raise `Problem` if the request needs TLS."""
        if request.secure or not self._refuses_tokens:
            return
        if _remote_address(request) is not None and self._has_api_token(request):
            raise self._refuse(request, "this agent serves TLS, so it refuses a token in plain text from another pod")
        path = request.rel_url.raw_path
        if self._refuses_all and not (is_health_probe(path) or path == TLS_PATH):
            raise self._refuse(request, "this agent accepts only TLS, because its setting http_tls_only is on")

    def refuse_redirect(self, request: web.BaseRequest, location: str) -> Problem | None:
        """Return a refusal if a client that follows the redirect would send its token to another pod in plain text."""
        if request.secure or not self._refuses_tokens or not self._has_api_token(request):
            return None
        if is_loopback(host := URL(location).host or "localhost"):
            return None
        reason = f"this request must go to the leader at {host}, which refuses a token in plain text from another pod"
        return self._refuse(request, reason)

    def refused_clients(self) -> tuple[PlainClient, ...]:
        """Return the clients that were refused in the last `REPORTED_FOR_S` seconds."""
        now = loop_time()
        clients = (PlainClient(address, now - at, has_sent) for address, (at, has_sent) in self._refused.items())
        return tuple(each for each in clients if each.refused_s_ago < REPORTED_FOR_S)

    def _has_api_token(self, request: web.BaseRequest) -> bool:
        token = bearer_token(request) or ""
        return bool(token) and (not is_service_account_token(token) or self._auth.is_own_token(token))

    def _refuse(self, request: web.BaseRequest, reason: str) -> Problem:
        now = loop_time()
        address = _remote_address(request)
        is_exposed = address is not None and self._auth.is_own_token(bearer_token(request) or "")
        last_at, was_exposed = self._refused.pop(address, (now, False))
        self._refused[address] = now, is_exposed or (was_exposed and now - last_at < REPORTED_FOR_S)
        if len(self._refused) > MAX_CLIENTS:
            del self._refused[next(iter(self._refused))]
        remedy = f"{_REMEDY}, and rotate the token, which has crossed the network" if is_exposed else _REMEDY
        return Problem(403, "tls-required", "TLS required", f"{reason}: {remedy}; nothing was done", close=True)


def _remote_address(request: web.BaseRequest) -> str | None:
    """Return the client's IP address, or `None` if the connection began in this agent's pod."""
    address = client_address(request.get_extra_info("peername"), request.get_extra_info("sockname"))
    return None if address is None or is_loopback(address) else address
