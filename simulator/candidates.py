"""Simulates the candidates of a singleton's election, and the members' handling of their requests.

The election coordinator (`ElectionCoordinator`), the wrapper and the watchdog are the real code. The rest of this
module replaces the HTTP API and `features/singletons/election_controller.py`: requests and responses arrive late, in
any order, or not at all. A container can be killed and restarted, and its wrapper can be frozen or disconnected. The
watchdog never freezes. `election.py` connects these candidates to simulated members, and
`tests/unit/features/singletons/test_election_histories.py` connects them to a much faster model of consensus.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple, Protocol

from raftq_k8s.features.lease import RaftView
from raftq_k8s.features.singletons.coordinator import (
    ElectionCoordinator,
    ElectionProposal,
    Grant,
    Lost,
    PreviousStart,
    Refused,
    Renewed,
    SingletonCandidate,
)
from raftq_k8s.raft.types import Instant, Milliseconds
from raftq_k8s.state.elections import ElectionTable
from raftq_k8s.wrapper.election_client import CandidateState, ElectionRequest
from raftq_k8s.wrapper.watchdog_state import Order, WatchdogState

ELECTION: Final = "shop/orders"
LEASE: Final = 5000
GIVE_UP: Final[Milliseconds] = 2000.0
"""How long a member waits for a commit."""

Answer = Mapping[str, Any]


class Rng(Protocol):
    """`SimulationRng`, or that of a test."""

    def choice(self, options: Any, /) -> Any: ...

    def uniform(self, low: float, high: float, /) -> float: ...


class Member(Protocol):
    """The interface through which an election coordinator reads its member's state and proposes commands."""

    def view(self) -> RaftView: ...

    def table(self) -> ElectionTable: ...

    def time_of_day(self) -> int:
        """Seconds since the epoch."""

    def propose(self, proposal: ElectionProposal, committed: Callable[[], None]) -> None:
        """`committed` is called when it is applied, if that is soon."""


class _Open(NamedTuple):
    """A request of a candidate that waits for a grant."""

    respond: Callable[[Answer], None]
    is_open: Callable[[], bool]
    """Whether its wrapper still waits for an answer."""


class SimulatedCoordinator:
    """Carries out the decisions of one member's election coordinator, for the lifetime of the member's process."""

    def __init__(self, member: Member, rng: Rng, vote_refusal_period: Milliseconds) -> None:
        self.coordinator = ElectionCoordinator(vote_refusal_period)
        self._member = member
        self._rng = rng
        self._requests: dict[bytes, _Open] = {}
        self._start: tuple[ElectionProposal, Instant] | None = None
        """The start that is proposed and not committed yet, and since when."""

    def _observe(self) -> RaftView:
        raft = self._member.view()
        self.coordinator.observe(raft)
        return raft

    def receive(self, request: ElectionRequest, respond: Callable[[Answer], None], is_open: Callable[[], bool]) -> None:
        """Handle a wrapper's request. If the coordinator cannot answer it, as on a follower, no response is sent."""
        raft, table, body = self._observe(), self._member.table(), request.body
        if request.action == "renew":
            renewal = self.coordinator.renew(raft, table, ELECTION, body["token"], _digest(body["key"]))
            if isinstance(renewal, Renewed):
                respond({"lease_ms": renewal.lease_ms, "stop": renewal.stop})
            elif isinstance(renewal, Lost):
                respond({"lease_ms": None, "stop": False})
        elif raft.leads and request.action == "stopped":
            key, container = _digest(body["key"]) if "key" in body else None, body.get("container", "")
            try:
                end = self.coordinator.end(raft, table, ELECTION, body["token"], key_digest=key, container=container)
            except Refused:
                return
            if end is None:
                respond({})
            else:
                self._member.propose(end, partial(respond, {}))
        elif raft.leads and request.action == "recorded":
            holder, digest = table.holders.get(ELECTION), _digest(body["key"])
            if holder is not None and holder.key_digest == digest:
                end = self.coordinator.end(raft, table, ELECTION, holder.token, key_digest=digest, container="")
                assert end is not None
                self._member.propose(end, lambda: None)
        elif raft.leads:
            candidate = SingletonCandidate(_digest(body["key"]), body["container"], "pod", body["stops_within_ms"])
            known = self.coordinator.join(raft, table, ELECTION, candidate, began_at=0.0)
            if known is None:
                self._requests[candidate.key_digest] = _Open(respond, is_open)
            else:
                respond(_joined(known))

    def act(self) -> None:
        """Answer candidates, and propose what is possible now."""
        raft, table = self._observe(), self._member.table()
        for key in [key for key, each in self._requests.items() if not raft.leads or not each.is_open()]:
            del self._requests[key]
            self.coordinator.leave(ELECTION, key)
        if self._start is not None and (not raft.leads or raft.now >= self._start[1] + GIVE_UP):
            self._settle(self._start[0])
        for key, known in self.coordinator.answers(raft, table, ELECTION).items():
            self._requests.pop(key).respond(_joined(known))
        if self._rng.uniform(0.0, 1.0) < 0.05:
            self._disturb(raft, table)
        start = self.coordinator.next_start(raft, table, ELECTION, self._member.time_of_day())
        if isinstance(start, ElectionProposal):
            self._start = start, raft.now
            self._member.propose(start, partial(self._settle, start))

    def _settle(self, start: ElectionProposal) -> None:
        if self._start is not None and self._start[0] is start:
            self._start = None
            self.coordinator.settled(ELECTION, start)

    def _disturb(self, raft: RaftView, table: ElectionTable) -> None:
        """Simulate either a request to move the singleton or the hourly clean-up."""
        if raft.leads and self._rng.uniform(0.0, 1.0) < 0.5:
            with suppress(Refused):
                self.coordinator.move(table, ELECTION, None)
        elif (end := self.coordinator.forget(raft, table, ELECTION)) is not None:
            self._member.propose(end, lambda: None)


def _digest(key: str) -> bytes:
    return sha256(key.encode()).digest()


def _joined(found: Grant | PreviousStart) -> Answer:
    is_grant = isinstance(found, Grant)
    return {
        "token": found.token if is_grant else None,
        "previous": None if is_grant else found.token,
        "namespace": "shop",
    }


class SimulatedContainer:
    """A wrapper with its watchdog and its program."""

    def __init__(
        self,
        name: str,
        rng: Rng,
        now: Callable[[], Instant],
        send: Callable[[ElectionRequest, Callable[[Answer], None], Callable[[], bool]], None],
    ) -> None:
        """Create a container.

        `name` is empty if a restart of the container does not prove that its program has exited. `send(request,
        respond, is_open)` delivers a request to a member, or loses it.
        """
        self.name = name
        self.starts = 0
        self.cut_until: Instant = 0.0
        """Until then no request leaves."""
        self.frozen_until: Instant = 0.0
        self._rng, self._now, self._send = rng, now, send
        self._rate = rng.uniform(0.955, 1.045)
        self._create_instance()

    def start_instance(self) -> None:
        """Restart the container, which kills all of its processes.

        The termination log of the previous instance identifies the program that it ran (see
        `features/singletons/program_end.py`).
        """
        if self.name and (key := self._wrapper.unreported_key) is not None:
            self._send(ElectionRequest("recorded", {"key": key}, 0.0), lambda answer: None, lambda: False)
        self._create_instance()

    def _create_instance(self) -> None:
        place = {"container": self.name, "pod": "pod", "namespace": ""}
        self._wrapper = CandidateState(place, f"{self._rng.uniform(0.0, 1.0)}", LEASE, 2 * LEASE, began_at=0.0)
        self._watchdog = WatchdogState()
        self._request: ElectionRequest | None = None
        self._asked_at: Instant = 0.0
        self._reports: list[dict[str, Any]] = []
        self._stops = self._ignores_sigterm = False
        self._token = 0
        self.frozen_until = 0.0

    @property
    def runs(self) -> bool:
        return self._watchdog.running != 0

    @property
    def token(self) -> int:
        """The fencing token of the running program."""
        return self._token

    def _clock(self) -> Instant:
        return self._now() * self._rate

    def watch(self) -> None:
        """Let the watchdog check its deadlines and act on them."""
        match self._watchdog.next_action(self._clock()):
            case "start":
                self._token = int(self._watchdog.started().environment["RAFTQ_TERM"])
                self._stops, self._ignores_sigterm = False, self._rng.uniform(0.0, 1.0) < 0.6
                self.starts += 1
            case "terminate":
                self._watchdog.mark_terminated()
                self._stops = not self._ignores_sigterm
            case "kill":
                self._end_program()
            case _:
                pass
        if self.runs and self._rng.uniform(0.0, 1.0) < (0.2 if self._stops else 0.002):
            self._end_program()

    def _end_program(self) -> None:
        start, asked = self._watchdog.ended()
        self._reports.append({"start": start, "running": False, "asked": asked})

    def act(self) -> None:
        """Pass the watchdog's reports to the wrapper, and send the wrapper's next request."""
        while self._reports:
            if self._wrapper.ends_start(self._reports.pop(0)):
                self._change(self._wrapper.ended)
        now = self._clock()
        if self._request is not None and now >= self._asked_at + self._request.timeout_ms:
            self._request = None
        if self._request is None and (request := self._wrapper.next_request(now)) is not None:
            self._request, self._asked_at = request, now
            if self._now() >= self.cut_until:
                self._send(request, partial(self._answered, request, now), lambda: self._request is request)

    def _answered(self, request: ElectionRequest, asked_at: Instant, answer: Answer) -> None:
        if self._request is request:  # otherwise nobody waits for it any more
            self._request = None
            self._change(partial(self._wrapper.answered, request, answer, asked_at))

    def _change(self, change: Callable[[], None]) -> None:
        change()
        if (order := self._wrapper.order()) is not None:
            given = {"terminate_at": 0.0, "environment": {}, "extends": False, **order}
            stop = given.pop("stop", None)
            self._watchdog.apply_order(Order(**given))
            if not order["start"] and not self.runs:
                self._reports.append({"start": 0, "stop": stop})
        if self._request is not None and self._wrapper.next_request(self._asked_at) != self._request:
            self._request = None
