"""The real candidate process and HTTP client of `raftq run --election`, on a simulated network with simulated time."""

import json
import math
from types import SimpleNamespace
from typing import NamedTuple

from raftq_k8s.wrapper import agents, candidate
from raftq_k8s.wrapper.election_client import CandidateState
from raftq_k8s.wrapper.http_messages import Response

SERVICE = "10.96.0.1"
PODS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
"""Addresses of the agents. The first one leads until its node is lost, and then the last one."""
LEASE = 5000
_ROUND_TRIP = 5.0
_HEARTBEAT = 100.0
_WAITS_FOR_LEADER = 500.0


class Outage(NamedTuple):
    """The loss of the Raft leader's node, which drops all packets from then on."""

    lost_at: float = math.inf
    noticed_at: float = math.inf
    """Time until which the followers take the lost agent for the leader."""
    elected_at: float = math.inf


class Finished(Exception):
    """The simulated time is over."""


class SimulatedAgents:
    """Three agents behind a Service. This object also replaces the wrapper's clock, `select`, DNS and watchdog."""

    def __init__(self, route, outage=Outage(), *, is_holder=True, mesh=None):  # noqa: B008 (a tuple)
        """Create the network. `route(now)` returns the pod to which the Service sends a new connection.

        `mesh` is what a proxy does with connections to pod addresses: `503`, `reset`, `drop` (the connection attempt
        times out) or `ignore` (the request times out).
        """
        self.now = 0.0
        self.requests = []
        """Time, dialled address and pod of each request."""
        self.breaks_at = math.inf
        """Time at which the proxy breaks one request through the Service."""
        self.connect_ms = 3 * _ROUND_TRIP
        """Time that it takes to connect, including a TLS handshake."""
        self.was_stopped = False
        self._route, self._outage, self._is_holder, self._mesh = route, outage, is_holder, mesh
        self._terminate_at = self._until = math.inf

    def run(self, monkeypatch, until):
        """Run a wrapper until the given time. `was_stopped` then says whether its program was ever sent SIGTERM."""
        self._until = until
        for module in (agents, candidate):
            monkeypatch.setattr(module, "boottime", lambda: self.now)
        monkeypatch.setattr(agents, "Names", lambda: self)
        monkeypatch.setattr(agents, "AgentConnection", lambda pod, address, *_: _Connection(self, address[0], pod))
        monkeypatch.setattr(candidate, "select", self)
        monkeypatch.setattr(
            candidate, "signal", SimpleNamespace(SIGTERM=15, signal=lambda *_: None, set_wakeup_fd=lambda _: None)
        )
        wrapper = CandidateState({"container": "", "pod": "a", "namespace": ""}, "key", LEASE, 30_000.0, 0.0)
        client = agents.AgentsClient([(SERVICE, 7480)], "jobs", dict, connect_ms=wrapper.connect_timeout_ms)
        process = candidate.RunCandidate(wrapper, client, self)
        try:
            process.run()
        except Finished:
            assert wrapper.is_wanted == self._is_holder
        finally:
            process._signals.close()
            process._signal_writer.close()
        return self

    def _pass(self, until):
        self.now = max(self.now, until)
        self.was_stopped = self.was_stopped or self.now >= self._terminate_at
        if self.now >= self._until:
            raise Finished

    def select(self, sockets, _, __, timeout_s):
        waiting = [each for each in sockets if isinstance(each, _Connection)]
        self._pass(min([self.now + timeout_s * 1000, *(each.due_at for each in waiting)]))
        return [each for each in waiting if each.due_at <= self.now], [], []

    def send(self, order):
        self._terminate_at = json.loads(order)["terminate_at"]

    def resolves_to(self, host, ip_address):
        return True

    def search(self, host):
        """All addresses are IP addresses."""

    def try_last(self, host, ip_address):
        """Each host has one address."""

    def connect(self, host, port, timeout_s, *, may_wait):
        pod = self._route(self.now) if host == SERVICE else host
        is_lost = pod == PODS[0] and self.now >= self._outage.lost_at
        if is_lost or (host != SERVICE and self._mesh == "drop") or self.connect_ms > timeout_s * 1000:
            self._pass(self.now + timeout_s * 1000)
            raise TimeoutError("timed out")
        self._pass(self.now + self.connect_ms)
        if host != SERVICE and self._mesh == "reset":
            raise ConnectionResetError
        return pod, host

    def respond(self, host, pod, action, hold_ms):
        """Return the time and the content of the response to a request."""
        self.requests.append((self.now, host, pod))
        now, (lost_at, noticed_at, elected_at) = self.now, self._outage
        if host != SERVICE and self._mesh == "ignore":
            return math.inf, None
        if host != SERVICE and self._mesh == "503":
            return now, Response(503, {}, b"no healthy upstream")
        if now + hold_ms >= self.breaks_at:
            broken_at, self.breaks_at = max(now, self.breaks_at), math.inf
            return broken_at, Response(503, {}, b"upstream reset")
        if action == "join" and self._is_holder:
            hold_ms = 0.0
        if now + hold_ms < lost_at:
            return now + hold_ms, self._success(PODS[0])
        if pod == PODS[0]:
            return math.inf, None
        if (gives_up_at := max(now, noticed_at) + _WAITS_FOR_LEADER) < elected_at:
            return gives_up_at, self._response(503, None, {"type": "urn:raftq:problem:not-leader", "leader": None})
        return max(now, elected_at) + hold_ms, self._success(PODS[-1])

    def _success(self, leader):
        answer = {"token": 7 if self._is_holder else None, "previous": None, "namespace": ""}
        return self._response(200, leader, answer | {"lease_ms": 0.9 * LEASE - _HEARTBEAT, "stop": False})

    def _response(self, status, leader, answer):
        members = sorted(PODS, key=lambda each: each != leader)
        return Response(status, {"raftq-cluster": "a"}, json.dumps(answer | {"members": members}).encode())


class _Connection:
    def __init__(self, network, host, pod):
        self.socket, self._network, self._host, self._pod = self, network, host, pod

    def send(self, method, path, headers, body):
        action, hold_ms = path.rpartition("/")[2], json.loads(body).get("hold_ms", 0.0)
        at, self._response = self._network.respond(self._host, self._pod, action, hold_ms)
        self.due_at = at + _ROUND_TRIP

    def poll(self):
        return self._response

    receive = poll

    def is_reusable(self):
        """A lost node closes no connection, so the wrapper cannot tell that one is dead."""
        return True

    def close(self):
        """Nothing is open."""
