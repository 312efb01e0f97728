"""Computes what a change of leader did to the clients of one Service. All times are seconds on one clock."""

import math
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

_CLOSE_S = 0.3
"""Time for the death of the application to reach a client. A later close means that the proxy gave up waiting."""


class Request(NamedTuple):
    started_at: float
    ended_at: float
    pod: str | None
    """The pod that answered, or `None` if the request failed."""
    was_cut: bool = False
    """Whether the connection was established, and then closed or reset without an answer."""
    was_connected: bool = True
    status: int | None = None
    """The HTTP status, if there was a response."""

    @property
    def problem(self) -> str:
        """How a failed request ended."""
        if self.status is not None:
            return f"status {self.status}"
        if not self.was_connected:
            return "not connected"
        return "cut" if self.was_cut else "no response"


class Visit(NamedTuple):
    """A request on a new connection. The client tries once more only if the connection was cut."""

    first: Request
    retry: Request | None = None


class LeaderChange(NamedTuple):
    at: float
    leader: str


class Death(NamedTuple):
    """The period in which the application died."""

    killed_at: float
    refused_at: float
    """When its port first refused a connection."""

    def has_cut(self, request: Request) -> bool:
        """Return whether the application can have accepted this connection, and took it along when it died."""
        ended_with_it = self.killed_at <= request.ended_at <= self.refused_at + _CLOSE_S
        return request.was_cut and request.started_at <= self.refused_at and ended_with_it


class Outcome(NamedTuple):
    """The result of one round. If the leader changed several times, each duration is the longest."""

    opened: int
    failed: int
    """New connections without an answer, except those in `accepted`."""
    unconnected: int
    """Those of the failed connections that no pod accepted, for example because the Service had no endpoint."""
    accepted: int
    """New connections that the dying application had accepted. They count as open connections."""
    longest_wait_s: float | None
    """Duration of the slowest new connection that was answered."""
    stale_s: float
    """From the election until a former leader last answered a new connection. 0 if none did."""
    moved_s: float | None
    """From the election until the leader had answered the open connections. `None` without a change, or if `stayed`."""
    stayed: bool
    """Whether the open connection had not reached the new leader by the end of the round."""
    reconnects: int


class Departure(NamedTuple):
    """An event that may cost a pod the leadership. A rollout can have several."""

    at: float
    leader: str


class RouteOutcome(NamedTuple):
    """What the new connections of one route saw in a round. After several departures, each delay is the longest."""

    failed: Counter[str]
    """The number of failed requests for each `Request.problem`."""
    first_failure_s: float | None
    """From the event until the start of the first failed request."""
    failing_s: float
    """Total time in which the requests that started failed."""
    successor_s: float | None
    """From the departure until another pod first answered. `None` if the traffic did not move."""
    former_s: float | None
    """From the departure until the former leader last answered. `None` if the traffic did not move."""

    def describe_failures(self) -> str:
        counts = ", ".join(f"{count} {problem}" for problem, count in self.failed.most_common())
        return f"failed for {self.failing_s:.2f} s, first after {self.first_failure_s:.2f} s ({counts})"


def evaluate_route(requests: Sequence[Request], event_at: float, departures: Sequence[Departure]) -> RouteOutcome:
    """Summarize a round. `requests` and `departures` are in the order in which they started."""
    failed = [each for each in requests if each.pod is None]
    successor_s, former_s = [], []
    for departure, following in pairwise([*departures, Departure(math.inf, "")]):
        answers = [each for each in requests if each.pod and departure.at <= each.ended_at < following.at]
        if moved := [each.ended_at - departure.at for each in answers if each.pod != departure.leader]:
            successor_s.append(min(moved))
            stayed = [each.ended_at - departure.at for each in answers if each.pod == departure.leader]
            former_s.append(max(stayed, default=0.0))
    return RouteOutcome(
        failed=Counter(each.problem for each in failed),
        first_failure_s=failed[0].started_at - event_at if failed else None,
        failing_s=sum(later.started_at - each.started_at for each, later in pairwise(requests) if each.pod is None),
        successor_s=max(successor_s, default=None),
        former_s=max(former_s, default=None),
    )


def evaluate(
    visits: Sequence[Visit], kept: Sequence[Request], changes: Sequence[LeaderChange], death: Death | None = None
) -> Outcome:
    """Summarize a round. `kept` has the requests of the client that keeps its connection open, oldest first."""
    answered = [each.first for each in visits if each.first.pod]
    accepted = [each for each in visits if death and death.has_cut(each.first)]
    moves = [_move_s(kept, change, changes) for change in changes]
    if changes:
        moves += [each.retry.ended_at - changes[0].at for each in accepted if each.retry and each.retry.pod]
    stayed = math.inf in moves
    return Outcome(
        opened=len(visits),
        failed=len(visits) - len(answered) - len(accepted),
        unconnected=sum(not each.first.was_connected for each in visits),
        accepted=len(accepted),
        longest_wait_s=max((each.ended_at - each.started_at for each in answered), default=None),
        stale_s=max((_stale_s(each, changes) for each in answered), default=0.0),
        moved_s=None if stayed else max(moves, default=None),
        stayed=stayed,
        reconnects=sum(bool(before.pod and not after.pod) for before, after in pairwise(kept)),
    )


def _stale_s(request: Request, changes: Sequence[LeaderChange]) -> float:
    """Return for how long the answering pod had not been the leader, or 0 if it was the leader."""
    deposed_at = request.ended_at
    for change in changes:
        if change.at <= request.ended_at:
            deposed_at = request.ended_at if change.leader == request.pod else min(deposed_at, change.at)
    return request.ended_at - deposed_at


def _move_s(kept: Sequence[Request], change: LeaderChange, changes: Sequence[LeaderChange]) -> float:
    later = (each for each in kept if each.pod and each.ended_at > change.at)
    return next((each.ended_at - change.at for each in later if not _stale_s(each, changes)), math.inf)
