"""Applies the limit on each client's requests about singletons, and reports the refusals of all such limits.

The agent that receives a request applies the limit per client, even if it then forwards the request. The leader
therefore never counts a follower as a client. `features/singletons/election_controller.py` applies the limits per
namespace.
"""

from collections import Counter
from typing import Final

from aiohttp import web

from raftq_k8s.api.client_connections import client_address
from raftq_k8s.api.problems import Problem
from raftq_k8s.api.rate_limit import RateLimit
from raftq_k8s.features.singletons.limits import LimitReached
from raftq_k8s.util.boottime import boottime

_RETRY_AFTER_S: Final = {"namespace_election_limit": 10, "namespace_candidate_limit": 10}
"""Seconds after which a refused client should try again, if not 1.

A full namespace rarely has room a second later, and each of its refused pods would open a connection every second.
"""
_MAX_SERIES: Final = 256
"""Maximum number of series in the metric of refusals. Further namespaces are counted without their name."""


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
