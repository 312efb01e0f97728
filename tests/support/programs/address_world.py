"""A model of two clusters and two wrappers, in which one cluster can inherit the address of the other's agent.

`AgentChoice`, `CandidateState` and `ElectionCoordinator` are the real code. The model replaces the I/O of
`wrapper/agents.py` and the HTTP API. Any agent serves a request, and proposals are committed at once. `--server` always
leads to the first cluster, and fails while that cluster is stopped. Time passes in ticks of half a lease.
"""

from copy import copy, replace
from functools import cache
from itertools import count
from typing import NamedTuple

from raftq_k8s.features.lease import RaftView
from raftq_k8s.features.singletons.coordinator import (
    Election,
    ElectionCoordinator,
    ElectionProposal,
    Grant,
    Leadership,
    Renewed,
    SingletonCandidate,
)
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable
from raftq_k8s.wrapper.agent_choice import AgentChoice, AgentFailure
from raftq_k8s.wrapper.election_client import CandidateState

NAME = "shop/orders"
LEASE = 10_000
TICK = LEASE / 2
REFUSAL = 1000.0
FIRST, OTHER = "first", "other"
SERVER = ("raftq", 7480)
REUSED = ("10.0.0.1", 7480)
"""The address that passes from one cluster to the other."""
KEPT = ("10.0.0.2", 7480)
FOREIGN = ("10.1.0.1", 7480)


class Bounds(NamedTuple):
    """The maximum number of times that each kind of event may happen in one history. Requests are not limited."""

    ticks: int = 0
    moves: int = 0
    """Number of times that the address passes to the other cluster or back."""
    stops: int = 0
    breaks: int = 0
    """Number of connections that break. In addition, requests time out when time passes."""


class Cluster(NamedTuple):
    """A cluster that has run programs before, so that it does not wait for those of an earlier cluster."""

    log: ElectionsSnapshot = ElectionsSnapshot(1, 1)
    leadership: Leadership = Leadership(Term(1))
    election: Election = Election()


class Response(NamedTuple):
    cluster: str
    """The cluster ID in the header."""
    members: tuple = ()
    body: tuple | None = None
    """The items of the JSON object, or `None` for the status 421."""


class Pod:
    """A wrapper with its watchdog. `World` keeps one object for each distinct value, and changes only copies."""

    def __init__(self, name):
        self.name = name
        self.wrapper = CandidateState(
            {"container": "", "pod": name, "namespace": "shop"}, name, LEASE, LEASE, began_at=0.0
        )
        self.choice = AgentChoice([SERVER])
        self.request = self.asked_at = self.named = None
        """The open request, the time at which it was sent, and the cluster ID in its header."""

    @property
    def runs(self):
        return self.wrapper.order() is not None

    def copy(self):
        pod = copy(self)
        pod.wrapper, pod.choice = copy(self.wrapper), copy(self.choice)
        for part in (pod.wrapper, pod.choice):
            vars(part).update({name: copy(value) for name, value in vars(part).items() if name != "_keys"})
        used = int(self.wrapper._key.rpartition("-")[2])
        pod.wrapper._keys = (f"{self.name}-{number}" for number in count(used + 1))  # generators cannot be copied
        return pod

    def value(self):
        parts = {**vars(self), "wrapper": {**vars(self.wrapper), "_keys": None}, "choice": vars(self.choice)}
        return _hashable(parts)

    def send(self, now):
        self.request, self.asked_at = self.wrapper.next_request(now), now
        if self.request.body.get("hold_ms"):
            self.choice.return_to_server(now)
        self.named = self.choice.begin_request()

    def receive(self, now, response):
        if response.body is None or not self.choice.accepts(response.cluster):
            self.choice.reject(response.cluster)
            self.fail(now, AgentFailure.NO_AGENT)
            return
        self.choice.learn(now, response.cluster, response.members, is_success=True)
        self.wrapper.answered(self.request, dict(response.body), self.asked_at, now)
        self._close()

    def fail(self, now, failure):
        self.choice.fail(now, failure)
        self._close()

    def wait_until(self, now):
        """Let the open request time out, and kill the program at its deadline. The program never exits earlier."""
        if self.request is not None and now >= self.asked_at + self.request.timeout_ms:
            self.fail(now, AgentFailure.TIMEOUT)
        if self.runs and now >= self.wrapper.order()["kill_at"]:
            self.wrapper.ended()
            self._close()

    def _close(self):
        self.request = self.asked_at = self.named = None
        # The next request sets this again. Clearing it merges states that behave alike.
        self.choice._asks_server = False


def _hashable(value):
    if isinstance(value, dict):
        return frozenset((name, _hashable(each)) for name, each in value.items())
    if isinstance(value, list | tuple):
        return tuple(map(_hashable, value))
    return frozenset(value) if isinstance(value, set) else value


class State(NamedTuple):
    pods: tuple[Pod, Pod]
    responses: tuple[Response | None, Response | None] = (None, None)
    """The response that is on its way to each wrapper."""
    first: Cluster = Cluster()
    other: Cluster = Cluster()
    is_up: bool = True
    """Whether the first cluster is running."""
    owner: str = FIRST
    """The cluster whose agent has the address `REUSED`."""
    is_listed: bool = True
    """Whether the first cluster lists `REUSED`. It lists a member's last address until the member has a new one."""
    done: Bounds = Bounds()

    @property
    def now(self):
        return self.done.ticks * TICK

    def counting(self, event):
        return self._replace(done=self.done._replace(**{event: getattr(self.done, event) + 1}))

    def with_pod(self, position, pod, response=None):
        if position == 0:
            return State((pod, self.pods[1]), (response, self.responses[1]), *self[2:])
        return State((self.pods[0], pod), (self.responses[0], response), *self[2:])


class World:
    """The transitions between the states of the model."""

    def __init__(self, bounds):
        self.bounds = bounds
        self._pods = {}
        self._changed, self._served = cache(self._change), cache(self._serve)

    def begin(self):
        """Return the initial state, in which `a` runs the program and `b` is a standby."""
        state = State((Pod("a"), Pod("b")))
        for position in (0, 0, 1):
            state = self._receive(self._send(state, position)[1], position)[1]
        return state

    def next(self, state):
        """Generate each possible step, as its description and the resulting state."""
        for position, pod in enumerate(state.pods):
            if pod.request is not None:
                yield self._receive(state, position)
                if state.done.breaks < self.bounds.breaks:
                    broken = state.with_pod(position, self._changed(pod, Pod.fail, state.now, AgentFailure.NO_AGENT))
                    yield f"the connection of {pod.name} breaks", broken.counting("breaks")
            elif pod.wrapper.next_request(state.now) is not None:
                yield self._send(state, position)
        yield from self._moves(state)
        if not state.is_up:
            elected = Leadership(Term(state.first.leadership.term + 1), elected_at=state.now)
            yield "the first cluster returns", state._replace(is_up=True, first=Cluster(state.first.log, elected))
        elif state.done.stops < self.bounds.stops:
            first = Cluster(state.first.log, Leadership(state.first.leadership.term))
            yield "the first cluster stops", state._replace(is_up=False, first=first).counting("stops")
        if state.done.ticks < self.bounds.ticks:
            yield "time passes", self._later(state)

    def _moves(self, state):
        if state.done.moves < self.bounds.moves:
            if state.owner == OTHER:
                yield "the address passes back", state._replace(owner=FIRST, is_listed=True).counting("moves")
            else:
                yield "the address passes to the other cluster", state._replace(owner=OTHER).counting("moves")
        if state.is_listed and state.owner == OTHER:
            yield "the first cluster stops listing the address", state._replace(is_listed=False)

    def _later(self, state):
        state = state.counting("ticks")
        for position, response in enumerate(state.responses):
            pod = self._changed(state.pods[position], Pod.wait_until, state.now)
            state = state.with_pod(position, pod, response if pod.request else None)
        return state

    # --------------------------------------------------------------------------------------------------------- wrappers

    def _change(self, pod, change, *arguments):
        pod = pod.copy()
        change(pod, *arguments)
        return self._pods.setdefault(pod.value(), pod)

    def _send(self, state, position):
        pod = self._changed(state.pods[position], Pod.send, state.now)
        address = pod.choice.address
        owner = {REUSED: state.owner, FOREIGN: OTHER}.get(address, FIRST)
        step = f"{pod.name} sends {pod.request.action} to {address[0]}"
        if owner == FIRST and not (state.is_up and (address != REUSED or state.is_listed)):
            failed = self._changed(pod, Pod.fail, state.now, AgentFailure.NO_AGENT)
            return f"{step}, which is down", state.with_pod(position, failed)
        if pod.named not in (None, owner):
            return step, state.with_pod(position, pod, Response(owner))
        cluster, body = self._served(getattr(state, owner), pod, state.now)
        members = (REUSED, FOREIGN) if owner == OTHER else (REUSED, KEPT)
        if not (state.is_listed if owner == FIRST else state.owner == OTHER):
            members = members[1:]
        response = Response(owner, members, body)
        return step, state._replace(**{owner: cluster}).with_pod(position, pod, response)

    def _receive(self, state, position):
        response = state.responses[position]
        pod = self._changed(state.pods[position], Pod.receive, state.now, response)
        return f"{pod.name} receives the response of the {response.cluster} cluster", state.with_pod(position, pod)

    # ----------------------------------------------------------------------------------------------------------- agents

    def _serve(self, cluster, pod, now):
        """Let a cluster handle the pod's request, and return the resulting cluster and the body of the response."""
        coordinator, table, body = ElectionCoordinator(REFUSAL), ElectionTable(cluster.log), pod.request.body
        coordinator.leadership, coordinator.elections = cluster.leadership, {NAME: cluster.election}
        raft = RaftView(now, cluster.leadership.term, True, now + REFUSAL, latest_start=Term(table.latest_term))
        key, answer = body["key"].encode(), {}
        if pod.request.action == "renew":
            renewal = coordinator.renew(raft, table, NAME, body["token"], key)
            answer = {"lease_ms": renewal.lease_ms if isinstance(renewal, Renewed) else None, "stop": False}
        elif pod.request.action == "join":
            known = coordinator.join(raft, table, NAME, SingletonCandidate(key, "", pod.name, LEASE), 0.0)
            if known is None and isinstance(start := coordinator.next_start(raft, table, NAME, 0), ElectionProposal):
                table.apply(Index(1), start.command)
                coordinator.settled(NAME, start)
                known = coordinator.answers(raft, table, NAME)[key]
            coordinator.leave(NAME, key)  # the long poll ends
            token = known.token if isinstance(known, Grant) else None
            answer = {"namespace": "shop", "token": token, "previous": None}
        elif NAME in table.holders and table.holders[NAME].key_digest == key:  # a wrapper drops a refused report too
            end = coordinator.end(raft, table, NAME, body["token"], key_digest=key, container="")
            if end is not None:
                table.apply(Index(1), end.command)
        # With one candidate waiting at a time, it does not matter where the program last ran.
        election = replace(coordinator.elections[NAME], last_pod=None)
        return Cluster(table.snapshot(), coordinator.leadership, election), tuple(answer.items())
