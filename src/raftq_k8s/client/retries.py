"""Sends the attempts of a call, and the probes between them, as `retry_policy.py` decides.

A Service routes only new connections. After a timeout, or if the agent has no leader, the client therefore gives up its
open connections, which may all lead to the same frozen or isolated agent.
"""

import asyncio
import math
import random
from contextvars import ContextVar
from http import HTTPStatus

from raftq_k8s.client import http
from raftq_k8s.client.attempt_outcomes import (
    AttemptOutcome,
    NotExecuted,
    PossiblyExecuted,
    Redirected,
    Succeeded,
    classify,
    unavailable_kind,
)
from raftq_k8s.client.errors import Unreachable
from raftq_k8s.client.http import HttpRequest, HttpResponse, NoResponse, RequestNotSent
from raftq_k8s.client.retry_policy import LeaveServer, Probe, RetryBudget, RetryPolicy, RetrySafety
from raftq_k8s.client.shared_transport import SharedTransport

STREAM_IDLE_TIMEOUT_S = 45.0
"""Seconds without data after which a stream counts as broken. Servers send a keep-alive on event streams every 15 s."""

_GET_LEADER = HttpRequest("GET", "/v1/leader")
_FAULTS_OF_ONE_MEMBER = ("no-leader", "not-caught-up", "cluster-replaced", "document-differs")
"""Problem types after which a new connection to a Service may reach a member that can serve the request."""

waits_for_server = ContextVar("waits_for_server", default=True)
"""Whether a call keeps trying while no server accepts a connection. `State` turns this off for its own requests."""


class RetryingTransport:
    """An HTTP transport that retries a failed request on the next server, if that is safe, until the call times out."""

    def __init__(self, transport: SharedTransport, endpoints: http.Endpoints, timeout_s: float) -> None:
        self.http = transport
        self.endpoints = endpoints
        self.timeout_s = timeout_s

    async def call(
        self, request: HttpRequest, safety: RetrySafety, *, only_leader: bool = False, limits_downloads: bool = True
    ) -> HttpResponse:
        """Send a request, and retry it if `safety` allows. Raises `ClientError` if it fails or the timeout expires.

        If `limits_downloads` is false, a response is read for as long as its bytes arrive, even after the timeout.
        """
        now = asyncio.get_running_loop().time
        budget = RetryBudget(safety, self.timeout_s, len(self.endpoints), now())
        read_until = budget.deadline if limits_downloads else math.inf
        policy = RetryPolicy(
            budget, request.path, [*self.endpoints], only_leader=only_leader, waits_for_server=waits_for_server.get()
        )
        while True:
            server = self.endpoints.next(policy.only_leader)
            began = now()
            outcome = await self._attempt(server, request, budget.attempt_timeout_s(began), read_until)
            match policy.decide(server, outcome, began=began, now=now()):
                case Succeeded(response):
                    return response
                case Redirected(leader):
                    self.endpoints.leader = leader
                case LeaveServer() as failure:
                    self.endpoints.report_failure(server)
                    found = failure.probe is not None and await self._probe_others(failure.probe)
                    delay_s = policy.retry_delay_s(failure, probe_succeeded=found, jitter=random.random(), now=now())
                    await asyncio.sleep(delay_s)

    async def _probe_others(self, probe: Probe) -> bool:
        """After a server has failed, move on to the next one that `probe` accepts. Return whether there is one."""
        for _ in range(len(self.endpoints) - 1):
            server = self.endpoints.next(only_leader=False)
            if probe.accepts(await self._attempt(server, _GET_LEADER, probe.timeout_s)):
                return True
            self.endpoints.report_failure(server)
        return False

    async def _attempt(
        self, server: str, request: HttpRequest, timeout_s: float, read_until: float | None = None
    ) -> AttemptOutcome:
        try:
            response = await self.http.send(server, request, timeout_s, read_until)
        except RequestNotSent as error:
            self.endpoints.report_unreachable(server, asyncio.get_running_loop().time())
            unreachable = error.as_unreachable()
            if server == self.endpoints.leader and server not in self.endpoints and not unreachable.tls_failed:
                unreachable = Unreachable(
                    f"{error}; this is the leader's own address. If this machine cannot reach the agents' own "
                    "addresses, or DNS still has the old address of a replaced pod, use an address that routes to the "
                    "leader, such as the chart's Service NAME-leader"
                )
            return NotExecuted(unreachable, is_untrusted=error.is_untrusted)
        except NoResponse as error:
            self.endpoints.report_unreachable(server, asyncio.get_running_loop().time())
            if error.timed_out:
                await self.http.renew_connections()
            return PossiblyExecuted(str(error), error.timed_out)
        outcome = classify(response)
        if unavailable_kind(outcome) in _FAULTS_OF_ONE_MEMBER or response.status == HTTPStatus.GATEWAY_TIMEOUT:
            await self.http.renew_connections()
        return outcome
