"""The agents that `raftq run --election` asks, one after the other, and the connection to one of them.

Each answer lists the agents by their IP addresses, Raft's leader first. If one has no answer, the next one is asked,
and the given addresses last. So neither DNS nor the Kubernetes API is needed once the first answer has come.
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
"""So begin the types of all errors of agents."""
_TOKEN_PROBLEMS = (f"{_PROBLEM}token-missing", f"{_PROBLEM}invalid-token")
_RELEASED_POD_TOKEN_DETAILS = ("the token of this pod ", "the token belongs to the pod ", "this pod does not say ")
"""Agents before version 0.3.0 send no `token_kind`. Their problems with a pod's token begin with these words."""
_OTHER_SERVER = "let --server name the agents of raftq, for example http://raftq.raftq:7480"

Address = tuple[str, int]


class AgentUnavailable(Exception):
    """This agent has no answer. Another one may have."""


class RequestRefused(Exception):
    """The message says what to change."""

    def __init__(self, reason: str, status: int | None = None) -> None:
        """`status`: of the HTTP response, if an agent has refused."""
        super().__init__(reason)
        self.status = status


class Names:
    """IP addresses of host names. `getaddrinfo` may take half a minute while DNS is away, so urgent requests go to
    addresses that are known."""

    def __init__(self) -> None:
        self._known: dict[str, str] = {}
        """IP address to which the name led last."""
        self._searches: dict[str, Thread] = {}
        """The last one for each name."""
        self.is_urgent = False
        """Whether a connection may not wait until a name is looked up."""

    def connect(self, host: str, port: int) -> socket.socket:
        """Raises `OSError`."""
        known = host if _is_ip_address(host) else self._known.get(host)
        if known is not None:
            try:
                return socket.create_connection((known, port), _CONNECT_S)
            except OSError:
                if self.is_urgent or known == host:
                    raise
        elif self.is_urgent:
            raise OSError("its name is not looked up while the program runs")
        connected = socket.create_connection((host, port), _CONNECT_S)
        self._known[host] = connected.getpeername()[0]
        return connected

    def search(self, host: str) -> None:
        """Look a name up without waiting. A later connection uses what is found."""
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
    """With what to do, unless the agent says that itself, as it does about the tokens of pods."""
    detail = str(answer.get("detail", status))
    is_about_pod = answer.get("token_kind") == "pod" or detail.startswith(_RELEASED_POD_TOKEN_DETAILS)
    is_about_option = answer.get("type") in _TOKEN_PROBLEMS and not is_about_pod
    return f"{detail} ({SET_TOKEN})" if is_about_option else detail


class _Connection(http.client.HTTPConnection):
    """Connects again by itself after an answer with `Connection: close`."""

    def __init__(self, names: Names, address: Address) -> None:
        super().__init__(*address, timeout=_CONNECT_S)
        self._names = names

    def connect(self) -> None:
        self.sock = self._names.connect(self.host, self.port)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


class Agents:
    """The agents of a cluster, and the connection to the one that is asked.

    They are asked in rounds. A round ends with an answer, or when each of them was asked. Once a round, the leader that
    an agent names is asked next. Only once, as a proxy can make a follower name an address where no leader is.
    """

    def __init__(self, given: Sequence[Address], election: str, token_file: Path | None) -> None:
        """`given`: at least one address of a Service or an agent, all of one cluster."""
        self._given = given
        self._election = election
        self._token_file = token_file
        self._names = Names()
        self._members: list[Address] = []
        self._address = given[0]
        """Of the agent that is asked."""
        self._asked: set[Address] = set()
        """Without an answer, in this round."""
        self._has_followed_hint = False
        """In this round."""
        self._connection: _Connection | None = None

    @property
    def begins_round(self) -> bool:
        """Whether no agent was asked in vain since the last answer, or all were."""
        return not self._asked

    def send(self, request: Request, *, urgent: bool) -> socket.socket:
        """Returns the socket on which the answer arrives. `urgent`: whether no name may be looked up for it. Raises
        `AgentUnavailable` or `RequestRefused`."""
        headers = {"Content-Type": "application/json", **RELEASE}
        self._names.is_urgent = urgent
        try:
            if request.action != "renew":  # the key of the start is enough, as tokens may expire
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
        """The answer, which has begun to arrive. Raises `AgentUnavailable` or `RequestRefused`."""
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
            reason = answer.get("detail", "this is no agent of raftq, or an earlier release")
            raise self.unavailable(reason) from None
        except (OSError, http.client.HTTPException, ValueError, TypeError) as error:
            raise self.unavailable(error) from error
        if response.status != 200:
            raise self.unavailable("it knows no leader", leader)
        self._begin_round()
        return answer

    def unavailable(self, reason: object, leader: Address | None = None) -> AgentUnavailable:
        """Give up the request, and turn to the next agent, or to the leader."""
        host, port = self._address
        if isinstance(reason, socket.gaierror):
            reason = f"{reason.strerror}. In another namespace its Service is http://SERVICE.NAMESPACE:{port}"
        elif isinstance(reason, http.client.RemoteDisconnected):
            reason = f"the connection is closed without one. If it is another server, {_OTHER_SERVER}"
        elif isinstance(reason, http.client.BadStatusLine):
            reason = f"another server answers there, and not by HTTP; {_OTHER_SERVER}"
        elif isinstance(reason, OSError):
            reason = reason.strerror or reason
        self.drop()
        self._turn(leader)
        return AgentUnavailable(f"no answer from the agent at {host}:{port}: {reason}")

    def _refused(self, reason: str, status: int | None = None) -> RequestRefused:
        """Give up the request, and turn to the next agent: it may know more, for example the keys of tokens."""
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
        """Look up the given names without waiting: all agents may have other addresses by now."""
        for host, _ in self._given:
            self._names.search(host)

    def drop(self) -> None:
        """Give up the request."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
