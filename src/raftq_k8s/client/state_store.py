"""What `State` needs from the document, and the agent in this pod as its source."""

import functools
import logging
import math
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import Protocol
from urllib.parse import urlsplit

import msgspec
from msgspec import UnsetType

from raftq_k8s.client import errors
from raftq_k8s.client.client import Client
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import KeyValues, LeaderInfo, Value, decode
from raftq_k8s.client.retries import waits_for_server
from raftq_k8s.client.running_call import running_call
from raftq_k8s.client.sessions import Condition, Delete, Put
from raftq_k8s.state.listings import Listing
from raftq_k8s.util.agent_address import PROBLEM_PREFIX
from raftq_k8s.util.host_port import is_loopback

log = logging.getLogger(__name__)

_COUNT_VOTERS_EVERY_S = 5.0
"""A cluster can be scaled, and a new one can start with one voter, without a change of the term."""


class Store(Protocol):
    """Reads may be outdated, because the transaction confirms them."""

    def connections(self) -> AbstractAsyncContextManager[object]:
        """Keep the connections of the running event loop open."""

    async def term(self) -> int:
        """Return the term in which this pod leads, as far as is known. Raises `NotLeaderInTerm` on a follower."""

    async def get(self, key: str) -> Value | None: ...

    async def keys(self, listing: Listing) -> KeyValues: ...

    async def transact(
        self, operations: Sequence[Put | Delete], conditions: Sequence[Condition], term: int | UnsetType
    ) -> None: ...


class AgentStore:
    """The agent in this pod.

    If the agent has died, requests fail at once, so that the service's clients can move to the next leader. They wait
    for an agent that has never responded, because it may still be starting, and for the only voter of a cluster.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._term: int | None = None
        self._has_successor = False
        self._is_local = True
        self._counted_at = -math.inf

    def connections(self) -> Client:
        return self._client

    async def term(self) -> int:
        with self._requesting():
            if time.monotonic() - self._counted_at > _COUNT_VOTERS_EVERY_S:
                self._has_successor = len((await self._client.status()).voters) > 1
                self._counted_at = time.monotonic()
            term = self._term = self._term or await self._ask_for_term()
        if self._has_successor and not self._is_local:
            _warn_once_of_remote_agent()
        return term

    async def _ask_for_term(self) -> int:
        # `Client.leader` would refuse the lower term of a reinstalled cluster. The agent checks the term anyway.
        response = await self._client.send(HttpRequest("GET", "/v1/leader"))
        leader = decode(response.body, LeaderInfo)
        self._is_local = is_loopback(urlsplit(response.server).hostname or "")
        if leader.is_me:
            return leader.term
        remedy = f"make this call in the pod of {leader.id}; a follower needs leader_only=False, and cannot list keys"
        if not self._is_local:
            remedy = f"{leader.id} leads, and State needs the agent in this pod, at localhost, not a Service's address"
        message = f"the agent at {response.server} is not the leader: {remedy}"
        problem = errors.ProblemDetails(f"{PROBLEM_PREFIX}not-leader-in-term", status=409, detail=message)
        raise errors.NotLeaderInTerm(message, problem)

    async def get(self, key: str) -> Value | None:
        # A follower can lag, and each run with an outdated value would cost the cluster a rejected write to disk.
        with self._requesting():
            return await self._client.get(key, consistency="local" if self._term else "linearizable")

    async def keys(self, listing: Listing) -> KeyValues:
        with self._requesting():
            return await self._client.keys(**msgspec.structs.asdict(listing), consistency="local")

    async def transact(
        self, operations: Sequence[Put | Delete], conditions: Sequence[Condition], term: int | UnsetType
    ) -> None:
        try:
            with self._requesting():
                await self._client.transact(operations, conditions, term=term)
        except errors.NotLeaderInTerm:
            self._term = None
            raise

    @contextmanager
    def _requesting(self) -> Iterator[None]:
        fails_at_once = self._has_successor
        waiting = waits_for_server.set(not fails_at_once)
        call = running_call.set(None)  # the transaction covers these reads, so the client must allow them
        try:
            yield
        except errors.Unreachable as error:
            if not fails_at_once or error.tls_failed:
                raise
            raise errors.Unavailable(f"this pod's agent is down, so the call changed nothing: {error}") from error
        finally:
            running_call.reset(call)
            waits_for_server.reset(waiting)


@functools.cache
def _warn_once_of_remote_agent() -> None:
    log.warning(
        "State needs the agent in this pod, at localhost, but its Client has another address: with a Service's "
        "address, calls fail as soon as they reach a follower (with leader_only=False, only calls that list keys)"
    )
