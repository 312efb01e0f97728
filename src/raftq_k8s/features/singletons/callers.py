"""Authenticates the callers of the routes for singletons, and limits the rate of each client's requests.

A pod authenticates with a projected service account token when it joins an election, and when it reports that an
earlier instance of its container has exited. The election belongs to the pod's namespace. All other requests of a
candidate authenticate with its random key, because tokens expire while the Kubernetes API is unavailable. A
client without a projected token needs the admin token if there is one, and otherwise write access (see `auth.py`).

The agent that receives a request applies the limit per client, even if it then forwards the request. The leader
therefore never counts a follower as a client. `election_controller.py` applies the limits per namespace.
"""

from collections import Counter
from typing import Final

from aiohttp import web

from raftq_k8s.api.auth import Access, Authorizer, bearer_token
from raftq_k8s.api.client_connections import client_address
from raftq_k8s.api.problems import Problem
from raftq_k8s.api.rate_limit import RateLimit
from raftq_k8s.features.singletons.coordinator import LimitReached
from raftq_k8s.features.singletons.tokens.pod_tokens import InvalidPodToken, PodIdentity, PodTokens
from raftq_k8s.util.boottime import boottime

SERVICE_ACCOUNT_HEADER: Final = "Raftq-Service-Account-Token"
"""A second header for the service account token with which a client lists elections.

The proxy of the Kubernetes API removes the `Authorization` header.
"""
_ABOUT_POD_TOKEN: Final = {"token_kind": "pod"}
"""The JSON field by which candidates tell an error about a pod's token from one about the API token."""
_RETRY_AFTER_S: Final = {"namespace_election_limit": 10, "namespace_candidate_limit": 10}
"""Seconds after which a refused client should try again, if not 1.

A full namespace rarely has room a second later, and each of its refused pods would open a connection every second.
"""
_MAX_SERIES: Final = 256
"""Maximum number of series in the metric of refusals. Further namespaces are counted without their name."""


class Callers:
    def __init__(self, auth: Authorizer, tokens: PodTokens | None) -> None:
        """`tokens` verifies service account tokens, and is `None` outside of Kubernetes."""
        self._auth = auth
        self._tokens = tokens

    async def identify(
        self, request: web.BaseRequest, namespace: str, name: str, container: str
    ) -> tuple[PodIdentity, str]:
        """Identify the calling pod by its service account token, and return the pod and its container.

        The arguments are what the request claims. If the request has no such token, trust those names, provided that
        the client is authorized. Raise `Problem` if the token is invalid or the client is not authorized.

        A later restart of the container is taken as proof that the program has exited. In Kubernetes,
        the returned container is therefore empty unless the request has a service account token. Without the token,
        the container's identity would be ambiguous, because static pods have the same UID on every node.
        """
        token = _service_account_token(request)
        if self._tokens is None or token is None or self._auth.is_own_token(token):
            self._check_client(request)
            return PodIdentity(namespace, name, ""), container if self._tokens is None else ""
        try:
            pod = await self._tokens.verify(token)
        except InvalidPodToken as error:
            raise _invalid(f"this pod's service account token was rejected: {error}") from None
        if container and container.partition("/")[0] != pod.uid:
            raise _invalid(
                f"the service account token belongs to the pod {pod.name}, but the container in the request belongs "
                "to another pod"
            )
        return pod, container

    async def find_visible_namespace(self, request: web.BaseRequest) -> str | None:
        """Return the only namespace that the client may read, or `None` if it may read all of them.

        Raise `Problem` if the client may read nothing.
        """
        try:
            self._auth.check(request, Access.READ)
        except Problem:
            token = request.headers.get(SERVICE_ACCOUNT_HEADER, "").strip() or _service_account_token(request)
            if self._tokens is None or token is None:
                raise
            try:
                return await self._tokens.verify_namespace(token)
            except InvalidPodToken as error:
                raise _invalid(f"the service account token was rejected: {error}") from None
        return None

    def _check_client(self, request: web.BaseRequest) -> None:
        """Authorize a client that sent no service account token. Raise `Problem` unless it may run singletons."""
        self._auth.refuse_read_token(request)  # the advice below would hide this cause
        try:
            self._auth.check(request, self._auth.singleton_access)
        except Problem as problem:
            if self._tokens is None:
                raise
            name = "admin token" if self._auth.singleton_access is Access.ADMINISTER else "API token"
            detail = (
                f"the request has no service account token and no valid {name}. In a pod, mount a projected token "
                f"with the audience raftq at /var/run/secrets/raftq/token. Elsewhere, send the {name}; nothing was done"
            )
            raise Problem(problem.status, "token-missing", "Token missing", detail, members=_ABOUT_POD_TOKEN) from None


def _service_account_token(request: web.BaseRequest) -> str | None:
    """Return the request's bearer token if it has the form of a JSON Web Token."""
    token = bearer_token(request)
    return token.strip() if token is not None and token.count(".") == 2 else None


def _invalid(reason: str) -> Problem:
    return Problem(403, "invalid-token", "Invalid token", f"{reason}; nothing was done", members=_ABOUT_POD_TOKEN)


class RequestLimits:
    def __init__(self, client_requests_per_s: int, refusals: Counter[tuple[str, str]]) -> None:
        self._clients = RateLimit(client_requests_per_s)
        self._refusals = refusals
        if client_requests_per_s:
            refusals["client_request_limit", ""] += 0  # otherwise Prometheus would miss the first increase

    def check_client(self, request: web.BaseRequest) -> None:
        """Count the request, and raise `Problem` if its client has exceeded its limit."""
        if not self._clients.per_s:
            return
        client = client_address(request.get_extra_info("peername"), request.get_extra_info("sockname"))
        if client is not None and not self._clients.admits(client, boottime()):
            reason = (
                f"the address {client} sends more than {self._clients.per_s} requests about singletons per second: "
                "send fewer requests, or ask an administrator to raise the limit"
            )
            raise self.refuse(LimitReached("client_request_limit", reason), "")

    def refuse(self, error: LimitReached, namespace: str) -> Problem:
        """Count a refusal, and return the error for the client.

        The connection stays open, because a new connection would cost the agent more than the refusal does.
        """
        key = error.setting, namespace
        self._refusals[key if key in self._refusals or len(self._refusals) < _MAX_SERIES else (error.setting, "")] += 1
        return Problem(
            429,
            "limit-reached",
            "Limit reached",
            f"{error} (the agents' setting {error.setting}); nothing was done",
            headers={"Retry-After": str(_RETRY_AFTER_S.get(error.setting, 1))},
            members={"limit": error.setting},
        )
