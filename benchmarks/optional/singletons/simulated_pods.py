"""Lightweight clients that stand in for hundreds of pods: wrappers without a program, and a flood of joins."""

import asyncio
import json
import math
import os
import secrets
import ssl
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

import uvloop

from raftq_k8s.util.agent_address import RELEASE
from raftq_k8s.wrapper.election_client import CandidateState, ElectionRequest
from raftq_k8s.wrapper.http_messages import MalformedResponse, Response, encode_request, parse_response

LEASE_MS = 10_000
"""The default of `raftq run --lease`."""
_FAILURES = (OSError, MalformedResponse)
_FLOOD_TIMEOUT_S = 15.0
_HANDSHAKES = 8
"""Number of the flood's connections that are opened at the same time."""

Address = tuple[str, int]


class Agents(NamedTuple):
    addresses: Sequence[Address]
    ca: str
    """Path of the CA certificate."""
    name: str
    """The name that the agents' certificate must have."""


class Identity(NamedTuple):
    """A pod and its service account token."""

    namespace: str
    name: str
    uid: str
    token: str

    def wrapper(self, container: str = "main") -> CandidateState:
        place = {"container": f"{self.uid}/{container}", "pod": self.name, "namespace": self.namespace}
        return CandidateState(place, secrets.token_hex(16), LEASE_MS, 1000.0, time.time())

    def encode(self, address: Address, election: str, request: ElectionRequest) -> bytes:
        headers = {"Content-Type": "application/json", **RELEASE}
        if request.action != "renew":
            headers["Authorization"] = f"Bearer {self.token}"
        path = f"/v1/elections/{election}/{request.action}"
        return encode_request("POST", address, path, headers, json.dumps(request.body))


class Link:
    """A TLS connection from one source address to one agent. It is opened again after a failure."""

    def __init__(self, source: str, address: Address, context: ssl.SSLContext, name: str) -> None:
        self.address = address
        self._options: dict[str, Any] = {"local_addr": (source, 0), "ssl": context, "server_hostname": name}
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        self._streams = self._streams or await asyncio.open_connection(*self.address, **self._options)
        return self._streams

    async def ask(self, request: bytes, timeout_s: float) -> Response | None:
        """Return the response, or `None` if the connection failed or the request timed out."""
        try:
            async with asyncio.timeout(timeout_s):
                reader, writer = await self.open()
                writer.write(request)
                received, response = b"", None
                while response is None:
                    data = await reader.read(65536)
                    received += data
                    response = parse_response(received, is_closed=not data)
        except _FAILURES:
            self.close()
            return None
        if response.closes:
            self.close()
        return response

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None


def _now() -> float:
    return 1000 * time.monotonic()


class SimulatedWrapper:
    """Drives the real wrapper's decision logic, and records when its watchdog would have stopped the program.

    After a failure, it tries the agents in turn, which is simpler than what a real wrapper does.
    """

    def __init__(self, identity: Identity, election: str) -> None:
        self.stops = self.failures = 0
        self.least_margin_ms = math.inf
        """The least time that was left until the program would have been stopped."""
        self.has_joined = False
        self._identity = identity
        self._election = election
        self._wrapper = identity.wrapper()

    @property
    def runs(self) -> bool:
        return self._wrapper.is_wanted

    async def run(self, links: Sequence[Link]) -> None:
        """Take part in the election until this task is cancelled."""
        failures = 0
        try:
            while True:
                link, asked_at = links[self.failures % len(links)], _now()
                request = self._wrapper.next_request(asked_at)
                assert request is not None
                encoded = self._identity.encode(link.address, self._election, request)
                response = await link.ask(encoded, request.timeout_ms / 1000)
                answer = json.loads(response.body) if response and response.status == 200 else None
                self.record(request, answer, asked_at, _now())
                failures = failures + 1 if answer is None else 0
                if answer is not None:
                    for other in links:
                        if other is not link:
                            other.close()
                elif failures % len(links) == 0:
                    await asyncio.sleep((self._wrapper.retry_at(asked_at, 500.0) - asked_at) / 1000)
        finally:
            for link in links:
                link.close()

    def record(self, request: ElectionRequest, answer: Mapping[str, Any] | None, asked_at: float, now: float) -> None:
        """Apply the outcome of a request. `answer` is `None` if the request failed."""
        wrapper, order = self._wrapper, self._wrapper.order()
        margin_ms = math.inf if order is None else order["terminate_at"] - now
        self.least_margin_ms = min(self.least_margin_ms, margin_ms)
        if answer is None:
            self.failures += 1
        elif margin_ms > 0:
            wrapper.answered(request, answer, asked_at, now)
            self.has_joined = True
        if order is not None and (margin_ms <= 0 or not wrapper.is_wanted):
            self.stops += 1
            wrapper.ended()


class Flood(NamedTuple):
    """Joins at a fixed rate over persistent connections. The clients ignore `Retry-After`, and never renew a lease."""

    agents: Agents
    sources: Sequence[str]
    connections: int
    """Number of connections from each source address to each agent."""
    candidates: Sequence[tuple[Identity, str]]
    """The pod and the election of each candidate, in the order in which they ask."""
    per_s: float
    seconds: float


def send_flood(flood: Flood) -> Counter[str]:
    """Send the flood, and count its requests by `outcome`. Run this in a process of its own."""
    os.nice(5)  # the flood must not take the processor from the simulated wrappers
    return uvloop.run(_send_flood(flood))


async def _send_flood(flood: Flood) -> Counter[str]:
    agents, context = flood.agents, ssl.create_default_context(cafile=flood.agents.ca)
    requests = []
    for number, (identity, election) in enumerate(flood.candidates):
        join = identity.wrapper(f"container-{number}").next_request(0.0)
        assert join is not None
        requests.append(identity.encode((agents.name, agents.addresses[0][1]), election, join))
    links = [
        Link(source, address, context, agents.name)
        for _ in range(flood.connections)
        for source in flood.sources
        for address in agents.addresses
    ]
    for first in range(0, len(links), _HANDSHAKES):
        await asyncio.gather(*(link.open() for link in links[first : first + _HANDSHAKES]))
    outcomes, slots, start = Counter[str](), count(), time.monotonic()

    async def send(link: Link) -> None:
        while True:
            slot = next(slots)
            await asyncio.sleep(start + slot / flood.per_s - time.monotonic())
            if time.monotonic() > start + flood.seconds:
                return
            outcomes[outcome(await link.ask(requests[slot % len(requests)], _FLOOD_TIMEOUT_S))] += 1

    await asyncio.gather(*map(send, links))
    for link in links:
        link.close()
    return outcomes


def outcome(response: Response | None) -> str:
    """Return `accepted`, the name of the limit that refused the request, or another failure."""
    if response is None:
        return "no response"
    if response.status == 200:
        return "accepted"
    with suppress(ValueError, KeyError):
        problem = json.loads(response.body)
        return str(problem.get("limit") or f"{response.status} {problem['type'].rpartition(':')[2]}")
    return str(response.status)
