"""The HTTP client of `raftq run --election` and `Client.lead`, with failover from one agent to the next.

`wrapper/agent_choice.py` decides which address to use and which responses to accept, and this module does the I/O.
"""

import json
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from raftq_k8s.util.agent_address import (
    GATEWAY_ERRORS,
    PLACEHOLDER,
    PROBLEM_PREFIX,
    RELEASE,
    SET_TOKEN,
    TLS_PATH,
    TLS_REQUIRED,
    USE_HTTPS,
    allows_plain_token,
    describe_other_server,
    has_api_token,
    parse_address,
)
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.agent_choice import Address, AgentChoice, AgentFailure
from raftq_k8s.wrapper.agent_connection import AgentConnection, Tls
from raftq_k8s.wrapper.connect_timeout import ConnectTimeout
from raftq_k8s.wrapper.election_client import FAILED_HEADER, TRIALS_HEADER, ElectionRequest
from raftq_k8s.wrapper.http_messages import IncompleteResponse, MalformedResponse, Response
from raftq_k8s.wrapper.names import Names
from raftq_k8s.wrapper.tls_failure import TlsFailed

CLUSTER_HEADER = "Raftq-Cluster"
_TOKEN_PROBLEMS = tuple(PROBLEM_PREFIX + kind for kind in ("token-missing", "invalid-token", "read-only-token"))
_OTHER_SERVER = "set {server} to the address of the raftq agents, for example {scheme}://raftq.raftq:7480"
_WRONG_CLUSTER = 421
_NO_ROOM = (409, 429)
"""Statuses with which a `join` is refused because of a limit or the cluster's state. No other agent is then tried."""
_RETRY_AFTER_S = (1, 60)
"""Range to which the `Retry-After` header is clamped. The minimum applies if the header is missing or invalid."""


class Remedies(NamedTuple):
    """The parts of error messages that tell users how to change a setting. The defaults are for `raftq run`."""

    server: str = "--server"
    """Name of the setting with the agents' addresses."""
    set_token: str = SET_TOKEN
    use_https: str = USE_HTTPS


class AgentUnavailable(Exception):
    """The agent could not be reached or could not handle the request. The caller should try the next agent."""


class ElectionRequestRefused(Exception):
    """An agent rejected the request, or the token file could not be read."""

    def __init__(self, reason: str, status: int | None = None, retry_after_ms: float | None = None) -> None:
        """Create the error. `status` is the HTTP status, if the rejection came from an agent.

        If `retry_after_ms` is set, the caller must wait that long instead of trying the next agent.
        """
        super().__init__(reason)
        self.status = status
        self.retry_after_ms = retry_after_ms


def _decode(response: Response) -> dict[str, Any]:
    """Return the JSON object in a response, or an empty one if there is none."""
    try:
        return dict(json.loads(response.body))
    except ValueError, TypeError:
        return {}


def _describe_refusal(answer: Mapping[str, Any], status: int, remedies: Remedies) -> str:
    """Return the error message for a rejected request. If a setting of the candidate was the cause, add how to set it.

    Errors about a pod's service account token get no advice, because the agent's message already has the remedy.
    """
    detail = str(answer.get("detail", status))
    if answer.get("type") == TLS_REQUIRED:
        return f"{detail} ({remedies.use_https})"
    is_about_pod = answer.get("token_kind") == "pod"
    is_about_option = answer.get("type") in _TOKEN_PROBLEMS and not is_about_pod
    return f"{detail} ({remedies.set_token})" if is_about_option else detail


def _describe_other_response(response: Response, other_server: str | None) -> str:
    """Describe a response that did not come from an agent, and add the advice `other_server` if there is any."""
    reason = describe_other_server(response.status, response.body)
    if other_server is None:
        return reason
    return f"{reason}. Otherwise, {other_server}" if response.status in GATEWAY_ERRORS else f"{reason}; {other_server}"


def _describe_failure(error: Exception, scheme: str, port: int, other_server: str | None) -> str:
    if isinstance(error, socket.gaierror):
        return f"{error.strerror}. If the agents are in another namespace, use {scheme}://SERVICE.NAMESPACE:{port}"
    if isinstance(error, IncompleteResponse) and other_server is not None:
        return f"{error}. If the server is not a raftq agent, {other_server}"
    if isinstance(error, MalformedResponse) and other_server is not None:
        return f"{error}; {other_server}"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)


def _retry_after_ms(response: Response) -> float:
    shortest, longest = _RETRY_AFTER_S
    try:
        return 1000.0 * min(max(int(response.headers.get("retry-after", "")), shortest), longest)
    except ValueError:
        return 1000.0 * shortest


class AgentsClient:
    """HTTP client for the agents of one cluster. It uses one agent at a time, and has at most one open request."""

    def __init__(
        self,
        given: Sequence[Address],
        election: str,
        authorize: Callable[[], Mapping[str, str]],
        *,
        connect_ms: float = 1000.0,
        tls: Tls | None = None,
        remedies: Remedies = Remedies(),  # noqa: B008 (it is immutable)
    ) -> None:
        """Create the client. `given` contains the addresses from `--server`, and must not be empty.

        `authorize` returns the `Authorization` header, if there is one, or raises `ValueError`.

        `connect_ms` is the usual timeout of a connection attempt (see `wrapper/connect_timeout.py`). A TLS handshake
        may take twice as long, because it needs CPU time. With `tls`, all connections use TLS, including those to the
        members' addresses.
        """
        self._choice = AgentChoice(given)
        self._election = election
        self._authorize = authorize
        self._timeout = ConnectTimeout(connect_ms)
        self._tls = tls
        self._scheme = "http" if tls is None else "https"
        self._remedies = remedies
        self._names = Names()
        self._connection: AgentConnection | None = None
        self._ip_address = ""
        """IP address of the latest connection. It is empty if the latest attempt to connect has failed."""
        self._idle: dict[Address, tuple[AgentConnection, str]] = {}
        """Open connections to the members that have declined a request since the last successful one.

        Each has the IP address to which it leads.
        """
        self._plain_servers: set[Address] = set()
        """The addresses that have agreed to take the API token in plain text."""
        self._action = ""
        self._tls_failure: AgentUnavailable | None = None
        """The latest failure of TLS in this round, unless an agent has responded since."""

    @property
    def begins_round(self) -> bool:
        """Whether the next request begins a round (see `wrapper/agent_choice.py`)."""
        return self._choice.begins_round

    @property
    def cluster(self) -> str | None:
        return self._choice.cluster

    @property
    def _other_server(self) -> str | None:
        """Advice to correct `--server`, or `None` if the current address did not come from that option."""
        if self._choice.address not in self._choice.given:
            return None
        return _OTHER_SERVER.format(server=self._remedies.server, scheme=self._scheme)

    def send(self, request: ElectionRequest, *, urgent: bool) -> socket.socket:
        """Send a request, and return the socket on which the response will arrive.

        An `urgent` request never waits for a DNS lookup. Raise `AgentUnavailable` or `ElectionRequestRefused` on
        failure.
        """
        headers = {"Content-Type": "application/json", **RELEASE}
        if request.trial_report is not None:
            headers[TRIALS_HEADER] = json.dumps(request.trial_report, separators=(",", ":"))
        if request.failed:
            headers[FAILED_HEADER] = "true"
        self._action = request.action
        try:
            # A renewal is authorized by its key alone, because a service account token may expire.
            if request.action != "renew":
                headers |= self._authorize()
        except ValueError as error:
            self._fail(AgentFailure.DECLINED)
            raise ElectionRequestRefused(str(error)) from error
        is_long_poll = bool(request.body.get("hold_ms"))
        if is_long_poll and self._choice.return_to_server(boottime()):
            self.drop()
            self.search()
        host, _ = self._choice.address
        try:
            if self._tls is None and self._choice.address not in self._plain_servers and has_api_token(headers):
                self._ask_before_sending_token(urgent)
            self._connection = self._connection or self._connect(urgent)
            is_resolved = self._names.resolves_to(host, self._ip_address)
            if (cluster := self._choice.begin_request(is_resolved=is_resolved)) is not None:
                headers[CLUSTER_HEADER] = cluster
            path = f"/v1/elections/{self._election}/{request.action}"
            self._connection.send("POST", path, headers, json.dumps(request.body))
        except (OSError, UnicodeError, MalformedResponse) as error:
            raise self._broken(error) from error
        return self._connection.socket

    def _ask_before_sending_token(self, urgent: bool) -> None:
        """Raise an error if the agent would refuse the API token in plain text. This blocks as a TLS handshake does."""
        self._connection = self._connection or self._connect(urgent)
        self._connection.send("GET", TLS_PATH, PLACEHOLDER, "")
        response = self._connection.receive()
        if not allows_plain_token(response.status, response.body):
            if (answer := _decode(response)).get("type") == TLS_REQUIRED:
                raise self._refused(answer, response)
            raise self._unavailable(_describe_other_response(response, self._other_server))
        self._plain_servers.add(self._choice.address)
        if response.closes:
            self.drop()

    def _connect(self, urgent: bool) -> AgentConnection:
        address = self._choice.address
        if address in self._idle:
            idle, ip_address = self._idle.pop(address)
            if idle.is_reusable():
                self._ip_address = ip_address
                return idle
            idle.close()
        # A standby that knows the members must not wait for DNS either, because the DNS pod's node may be the lost one.
        may_wait = not urgent and not self._choice.members
        timeout_ms = self._timeout.milliseconds(urgent=urgent)
        began_at = boottime()
        self._ip_address = ""
        connected, self._ip_address = self._names.connect(*address, timeout_ms / 1000, may_wait=may_wait)
        name, _ = address if address in self._choice.given else self._choice.server  # certificates have no pod IPs
        connection = AgentConnection(connected, address, 2 * timeout_ms / 1000, self._tls, name)
        self._timeout.connected(timeout_ms, boottime() - began_at)
        return connection

    def has_response(self) -> bool:
        """Return whether the response is complete. Call this when the socket that `send` returned is readable.

        May raise `AgentUnavailable`.
        """
        assert self._connection is not None
        try:
            return self._connection.poll() is not None
        except (OSError, MalformedResponse) as error:
            raise self._broken(error) from error

    def receive(self) -> dict[str, Any]:
        """Return the JSON response. This blocks, unless `has_response` has returned true.

        May raise `AgentUnavailable` or `ElectionRequestRefused`.
        """
        assert self._connection is not None
        try:
            response = self._connection.receive()
        except (OSError, MalformedResponse) as error:
            raise self._broken(error) from error
        self._tls_failure = None
        if response.closes:
            self.drop()
        answer = _decode(response)
        is_problem = str(answer.get("type")).startswith(PROBLEM_PREFIX)
        if "members" not in answer and (response.status == 200 or not is_problem):
            raise self._unavailable(_describe_other_response(response, self._other_server))
        cluster = response.headers.get(CLUSTER_HEADER.lower()) or None
        if response.status == _WRONG_CLUSTER or not self._choice.accepts(cluster):
            raise self._other_cluster(cluster)
        try:
            members = [parse_address(str(each)) for each in answer.get("members", ())]
            leader = None if answer.get("leader") is None else parse_address(str(answer["leader"]))
        except (ValueError, TypeError) as error:
            raise self._broken(error) from error
        self._choice.learn(boottime(), cluster, members, is_success=response.status == 200)
        if 400 <= response.status < 500:
            raise self._refused(answer, response)
        if response.status != 200:
            reason = answer.get("detail", f"it responded with status {response.status}")
            if answer.get("type") == f"{PROBLEM_PREFIX}not-leader":
                reason = "no Raft leader confirmed the request; the cluster may currently have no leader"
            self._keep_connection()
            raise self._unavailable(str(reason), AgentFailure.DECLINED, leader)
        self._timeout.end_round(has_failed=False)
        self._close_idle()
        return answer

    def _keep_connection(self) -> None:
        """Keep the connection to a member for the next round.

        While there is no leader, every wrapper asks all agents again and again. A TLS handshake for each request could
        overload the agents so much that they cannot elect one. A connection to `--server` is not kept, because a new
        one may lead to another agent.
        """
        if self._connection is not None and self._choice.address not in self._choice.given:
            self._idle[self._choice.address] = self._connection, self._ip_address
            self._connection = None

    def timed_out(self) -> AgentUnavailable:
        """Give up the open request, and select the next agent. Return the error to report."""
        return self._unavailable("the request timed out", AgentFailure.TIMEOUT)

    def _broken(self, error: Exception) -> AgentUnavailable:
        failure = AgentFailure.TIMEOUT if isinstance(error, TimeoutError) else AgentFailure.NO_AGENT
        reason = _describe_failure(error, self._scheme, self._choice.address[1], self._other_server)
        return self._unavailable(reason, failure, is_about_tls=isinstance(error, TlsFailed))

    def _other_cluster(self, cluster: str | None) -> AgentUnavailable:
        self._choice.reject(cluster)
        named = "reported no cluster ID" if cluster is None else f"belongs to the cluster {cluster}"
        return self._unavailable(
            f"its response was ignored, because that agent {named}. The address may now belong to a raftq "
            f"installation other than the one in {self._remedies.server}"
        )

    def _refused(self, answer: Mapping[str, Any], response: Response) -> ElectionRequestRefused:
        """Handle a rejected request: close the connection, and return the exception to raise.

        Another agent may accept the request, for example because it has the keys to verify the service account token.
        However, a standby for which there is no room stays with its agent, because asking the others only adds load.
        """
        reason = _describe_refusal(answer, response.status, self._remedies)
        self._plain_servers.discard(self._choice.address)  # the agent may have begun to require TLS
        if self._action == "join" and response.status in _NO_ROOM:
            self.drop()
            self._choice.restart_round()
            self._timeout.end_round(has_failed=False)
            return ElectionRequestRefused(reason, response.status, _retry_after_ms(response))
        self._fail(AgentFailure.DECLINED)
        return ElectionRequestRefused(reason, response.status)

    def _unavailable(
        self,
        reason: str,
        failure: AgentFailure = AgentFailure.NO_AGENT,
        leader: Address | None = None,
        *,
        is_about_tls: bool = False,
    ) -> AgentUnavailable:
        """Select the next agent, and return the error to raise.

        Callers log only the error that ends a round. If TLS has failed in that round, that failure is returned, because
        the last address may belong to a pod that no longer exists.
        """
        host, port = self._choice.address
        self._fail(failure, leader)
        error = AgentUnavailable(f"request to the agent at {host}:{port} failed: {reason}")
        if is_about_tls:
            self._tls_failure = error
        if self.begins_round and self._tls_failure is not None:
            error, self._tls_failure = self._tls_failure, None
        return error

    def _fail(self, failure: AgentFailure, leader: Address | None = None) -> None:
        self.drop()
        if failure is not AgentFailure.DECLINED:
            # The cached address may be out of date even if it accepts connections, as a service mesh's proxy does.
            # Besides, `--server` can introduce another cluster only after a current lookup.
            host, _ = self._choice.address
            self._names.try_last(host, self._ip_address)
            for each in {host, *(given for given, _ in self._choice.given)}:
                self._names.search(each)
        self._choice.fail(boottime(), failure, leader)
        self._timeout.failed(failure)
        if self._choice.begins_round:
            self._timeout.end_round(has_failed=True)

    def search(self) -> None:
        """Refresh the cached IP addresses of the `--server` hosts in the background."""
        for host, _ in self._choice.given:
            self._names.search(host)

    def drop(self) -> None:
        """Abandon the open request by closing the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def close(self) -> None:
        self.drop()
        self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            _, (idle, _) = self._idle.popitem()
            idle.close()
