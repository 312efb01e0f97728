"""The connection of `raftq run --election` to the agents, with failover from one agent to the next.

Each response lists the IP addresses of the agents, with the Raft leader first. If an agent fails to respond, the
wrapper tries the next one, and tries the addresses from `--server` last. After the first response, it therefore needs
neither DNS nor the Kubernetes API.
"""

import contextlib
import http.client
import json
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from threading import Thread
from typing import Any

from raftq_k8s.run.agent_address import RELEASE, SET_TOKEN, authorization, describe_other_server, parse_address
from raftq_k8s.run.wrapper import Request

_CONNECT_S = 1.0
_PROBLEM = "urn:raftq:problem:"
"""Prefix of the `type` field in the JSON error responses of an agent."""
_TOKEN_PROBLEMS = (f"{_PROBLEM}token-missing", f"{_PROBLEM}invalid-token")
_RELEASED_POD_TOKEN_DETAILS = ("the token of this pod ", "the token belongs to the pod ", "this pod does not say ")
"""Prefixes of the error messages for a rejected service account token, as sent by agents older than 0.3.0.

Newer agents mark these errors with the field `token_kind` instead.
"""
_OTHER_SERVER = "set --server to the address of the raftq agents, for example http://raftq.raftq:7480"

Address = tuple[str, int]


class AgentUnavailable(Exception):
    """The agent could not be reached or could not handle the request. The caller should try the next agent."""


class RequestRefused(Exception):
    """An agent rejected the request, or the token file could not be read.

    The message gives the cause.
    """

    def __init__(self, reason: str, status: int | None = None) -> None:
        """Create the error. `status` is the HTTP status, if the rejection came from an agent."""
        super().__init__(reason)
        self.status = status


class Names:
    """A cache of DNS lookups.

    `getaddrinfo` can block for 30 seconds while DNS is unavailable, so urgent requests use only cached addresses.
    """

    def __init__(self) -> None:
        self._known: dict[str, str] = {}
        """Latest IP address of each host name."""
        self._searches: dict[str, Thread] = {}
        """Latest background lookup of each host name."""
        self.is_urgent = False
        """Whether `connect` must fail rather than wait for a DNS lookup."""

    def connect(self, host: str, port: int) -> socket.socket:
        """Connect to a host, using its cached IP address if possible. May raise `OSError`.

        If no address is cached or the cached one fails, look the host up in DNS, unless `is_urgent` is set.
        """
        known = host if _is_ip_address(host) else self._known.get(host)
        if known is not None:
            try:
                return socket.create_connection((known, port), _CONNECT_S)
            except OSError:
                if self.is_urgent or known == host:
                    raise
        elif self.is_urgent:
            raise OSError(
                "the agent's IP address is not known yet, and raftq run does not wait for DNS lookups while the "
                "program is running or during shutdown"
            )
        connected = socket.create_connection((host, port), _CONNECT_S)
        self._known[host] = connected.getpeername()[0]
        return connected

    def search(self, host: str) -> None:
        """Resolve a host name in the background, and cache the result for later connections."""
        if not _is_ip_address(host) and (host not in self._searches or not self._searches[host].is_alive()):
            self._searches[host] = Thread(target=self._find, args=(host,), daemon=True)
            self._searches[host].start()

    def _find(self, host: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            self._known[host] = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])


def _is_ip_address(host: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):
            return bool(socket.inet_pton(family, host))
    return False


def _describe_refusal(answer: Mapping[str, Any], status: int) -> str:
    """Return the error message for a rejected request. If the API token was the cause, add how to set it.

    Errors about a pod's service account token get no advice, because the agent's message already has the remedy.
    """
    detail = str(answer.get("detail", status))
    is_about_pod = answer.get("token_kind") == "pod" or detail.startswith(_RELEASED_POD_TOKEN_DETAILS)
    is_about_option = answer.get("type") in _TOKEN_PROBLEMS and not is_about_pod
    return f"{detail} ({SET_TOKEN})" if is_about_option else detail


class _Connection(http.client.HTTPConnection):
    """An HTTP connection that resolves host names through the DNS cache. Automatic reconnections use the cache too."""

    def __init__(self, names: Names, address: Address) -> None:
        super().__init__(*address, timeout=_CONNECT_S)
        self._names = names

    def connect(self) -> None:
        self.sock = self._names.connect(self.host, self.port)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


class Agents:
    """HTTP client for the agents of one cluster. It uses one agent at a time, and fails over to the next.

    A *round* is one pass through the agents, and finishes when one responds successfully or all have failed. If an
    agent reports the leader's address, that address is tried next. This happens only once per round, because behind a
    proxy the address may not reach the leader.
    """

    def __init__(self, given: Sequence[Address], election: str, token_file: Path | None) -> None:
        """Create the client. `given` contains the addresses from `--server`, and must not be empty."""
        self._given = given
        self._election = election
        self._token_file = token_file
        self._names = Names()
        self._members: list[Address] = []
        self._address = given[0]
        """Address of the agent that is currently in use."""
        self._asked: set[Address] = set()
        """Addresses of the agents that have failed since the last successful request. Cleared once all have failed."""
        self._has_followed_hint = False
        """Whether the current pass through the agents has already followed a redirect to the Raft leader."""
        self._connection: _Connection | None = None

    @property
    def begins_round(self) -> bool:
        """Whether the next request begins a new pass through the list of agents.

        A pass finishes when one agent succeeds or all have failed.
        """
        return not self._asked

    def send(self, request: Request, *, urgent: bool) -> socket.socket:
        """Send a request, and return the socket on which the response will arrive.

        An `urgent` request never waits for a DNS lookup. Raise `AgentUnavailable` or `RequestRefused` on failure.
        """
        headers = {"Content-Type": "application/json", **RELEASE}
        self._names.is_urgent = urgent
        try:
            # A renewal is authorized by its key alone, because a service account token may expire.
            if request.action != "renew":
                headers |= authorization(self._token_file)
        except ValueError as error:
            raise self._refused(str(error)) from error
        try:
            if self._connection is None:
                self._connection = _Connection(self._names, self._address)
            path = f"/v1/elections/{self._election}/{request.action}"
            self._connection.request("POST", path, json.dumps(request.body), headers)
        except (OSError, http.client.HTTPException) as error:
            raise self.unavailable(error) from error
        return self._connection.sock

    def receive(self) -> dict[str, Any]:
        """Read and return the JSON response. Call this when the socket that `send` returned is readable.

        May raise `AgentUnavailable` or `RequestRefused`.
        """
        assert self._connection is not None
        answer: dict[str, Any] = {}
        try:
            response = self._connection.getresponse()
            body = response.read()
            with contextlib.suppress(ValueError, TypeError):
                answer = dict(json.loads(body))
            if "members" not in answer and not str(answer.get("type")).startswith(_PROBLEM):
                raise self.unavailable(f"{describe_other_server(response.status, body)}; {_OTHER_SERVER}")
            if 400 <= response.status < 500:
                raise self._refused(_describe_refusal(answer, response.status), response.status)
            self._members = [parse_address(str(each)) for each in answer["members"]]
            leader = None if answer.get("leader") is None else parse_address(str(answer["leader"]))
        except KeyError:
            reason = answer.get("detail", "the server is not a raftq agent, or its version does not support singletons")
            raise self.unavailable(reason) from None
        except (OSError, http.client.HTTPException, ValueError, TypeError) as error:
            raise self.unavailable(error) from error
        if response.status != 200:
            raise self.unavailable(
                "that agent is not the Raft leader; the cluster may currently have no leader", leader
            )
        self._begin_round()
        return answer

    def unavailable(self, reason: object, leader: Address | None = None) -> AgentUnavailable:
        """Handle a failed request: close the connection and select the next agent. Return the exception to raise.

        `leader` is the address of the Raft leader, if the failed agent reported it.
        """
        host, port = self._address
        if isinstance(reason, socket.gaierror):
            reason = f"{reason.strerror}. If the agents are in another namespace, use http://SERVICE.NAMESPACE:{port}"
        elif isinstance(reason, http.client.RemoteDisconnected):
            reason = (
                f"the connection was closed without a response. If the server is not a raftq agent, {_OTHER_SERVER}"
            )
        elif isinstance(reason, http.client.BadStatusLine):
            reason = f"the server at that address is not a raftq agent (it does not speak HTTP); {_OTHER_SERVER}"
        elif isinstance(reason, OSError):
            reason = reason.strerror or reason
        self.drop()
        self._turn(leader)
        return AgentUnavailable(f"request to the agent at {host}:{port} failed: {reason}")

    def _refused(self, reason: str, status: int | None = None) -> RequestRefused:
        """Handle a rejected request: close the connection and select the next agent. Return the exception to raise.

        Another agent may accept the request, for example because it has the keys to verify the service account token.
        """
        self.drop()
        self._turn(None)
        return RequestRefused(reason, status)

    def _turn(self, leader: Address | None) -> None:
        self._asked.add(self._address)
        addresses = [*self._members, *self._given]
        left = [each for each in addresses if each not in self._asked]
        if leader in self._members and leader != self._address and not self._has_followed_hint:
            self._address, self._has_followed_hint = leader, True
        elif left:
            self._address = left[0]
        else:
            self._address = addresses[0]
            self._begin_round()

    def _begin_round(self) -> None:
        self._asked.clear()
        self._has_followed_hint = False

    def search(self) -> None:
        """Refresh the cached IP addresses of the `--server` hosts in the background."""
        for host, _ in self._given:
            self._names.search(host)

    def drop(self) -> None:
        """Abandon the open request by closing the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
