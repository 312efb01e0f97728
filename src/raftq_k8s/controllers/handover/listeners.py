"""Decides whether a pod's application has crashed, from the listeners on its routed TCP ports.

A crash closes the application's sockets long before Kubernetes reports the pod as not Ready. A failover loses the
application's state, however, so these rules ignore a closed port that may have another reason:

 1. *Only a lost listener is evidence.* A port that has not listened yet may belong to an application that is starting.
 2. *A short gap is tolerated*, because a reload may close and reopen the socket. The gap is measured by checks that all
    find the port closed. A late check adds no more than a punctual one, because whatever delayed the agent may have
    delayed the reload too. A follower tolerates no gap: passing it over costs nothing. A port that closes in a new
    leader is tolerated until `NEW_LEADER_S` after the election, because some applications restart when they lead.
 3. *A port counts only if it has listened in a following pod*, because some applications listen only while they lead.
    Any member can show that, unless it has led in the last `ROLE_CHANGE_S`.
 4. *A port is forgotten* once it has been lost for `FORGET_AFTER_S`. The application may have closed it on purpose, and
    after a crash the readiness probe has failed by then. That time starts again whenever another member reports a
    listener on the port to the leader, so that a blocked handover still happens later.

`decision.py` says what follows from a lost port. A *silent* port, which has never listened or has been forgotten, is
reported to the user and causes no handover. If it counts by rule 3, it makes the member a worse successor (see
`transfer_target.py`). This module reads no clock. All times are seconds on the caller's.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from raftq_k8s.controllers.handover.health_history import ROLE_CHANGE_S

FORGET_AFTER_S: Final = 35.0
"""Failed probes take up to 30 seconds to show by default."""
NEW_LEADER_S: Final = 5.0
STARTUP_S: Final = 20.0
"""The time that a Ready leader has to open its ports. Without a probe, a pod is Ready before its application starts."""
LEADER_INTERVAL_S: Final = 0.05
FOLLOWER_INTERVAL_S: Final = 1.0
"""A follower also checks its ports whenever the leader queries it."""
_CHECKS_PER_GAP: Final = 4
_MIN_INTERVAL_S: Final = 0.005
_TIMER_SLACK: Final = 1.25
"""The factor by which an interval may be too long and still count in full, because no timer is exact."""


class Listeners(NamedTuple):
    """What a member knows about the routed ports of its own pod."""

    open: frozenset[int] = frozenset()
    lost: frozenset[int] = frozenset()
    """The ports that have lost their listener (rules 1, 2 and 4)."""
    as_follower: frozenset[int] = frozenset()
    """The ports that have listened while the member was following (rule 3)."""

    def crashed_ports(self, counting: frozenset[int] = frozenset()) -> frozenset[int]:
        """Return the lost ports that count. `counting` is what the other members have shown."""
        return self.lost & (self.as_follower | counting)


def counting_ports(members: Iterable[Listeners]) -> frozenset[int]:
    """Return the ports whose loss counts as a crash in any pod (rule 3)."""
    return frozenset(port for member in members for port in member.as_follower)


def open_ports(members: Iterable[Listeners]) -> frozenset[int]:
    """Return the ports on which any of the members listens (rule 4)."""
    return frozenset(port for member in members for port in member.open)


class _State(Enum):
    """The state of a port that has listened. Any other port has no entry in the history (rules 1 and 4)."""

    OPEN = auto()
    SHORT_GAP = auto()
    """The leader's port has not been closed for longer than the tolerance (rule 2)."""
    RESTARTING = auto()
    """The port has closed in a new leader (rule 2)."""
    LOST = auto()


@dataclass
class _Port:
    state: _State = _State.OPEN
    as_follower: bool = False
    closed_at: float = math.inf
    gap_s: float = 0.0
    """The time for which checks have shown the port to be closed (rule 2)."""
    forget_at: float = math.inf


class ListenerHistory:
    """How the listeners of a member's pod have changed with the member's role."""

    def __init__(self, now: float, tolerance_s: float) -> None:
        self._tolerance_s = tolerance_s
        self._gap_interval_s = min(LEADER_INTERVAL_S, max(_MIN_INTERVAL_S, tolerance_s / _CHECKS_PER_GAP))
        self._started_at = self._checked_at = now
        self._leads = False
        self._role_changed_at = -math.inf
        self._ports: dict[int, _Port] = {}
        self.listeners = Listeners()
        self.next_check_s = FOLLOWER_INTERVAL_S
        """Seconds after which `observe` should be called again."""
        self.tolerates_gap = False
        """Whether a port is closed but not lost yet, so that even a check with the same result must be recorded."""

    def observe(self, now: float, is_open: Mapping[int, bool], *, leads: bool, pod_age_s: float) -> None:
        """Record a check of all routed ports. Also call this whenever the role changes."""
        step_s = min(now - self._checked_at, self._gap_interval_s * _TIMER_SLACK)
        self._checked_at = now
        if leads != self._leads:
            self._leads = leads
            self._role_changed_at = now
        is_settled_follower = self._is_settled_follower(now, pod_age_s)
        earlier, self._ports = self._ports, {}
        for number, listens in is_open.items():
            port = earlier.get(number)
            if listens:
                self._ports[number] = _Port(as_follower=is_settled_follower or (port is not None and port.as_follower))
            elif port is not None and now < port.forget_at:
                self._ports[number] = port
                self._observe_closed(port, now, step_s)
        self._summarize()

    def _is_settled_follower(self, now: float, pod_age_s: float) -> bool:
        """Return whether a listener cannot be an effect of leading (rule 3)."""
        following_since = self._role_changed_at
        if pod_age_s >= ROLE_CHANGE_S:  # if the agent has restarted in an old pod, its previous process may have led
            following_since = max(following_since, self._started_at)
        return not self._leads and now - following_since > ROLE_CHANGE_S

    def _observe_closed(self, port: _Port, now: float, step_s: float) -> None:
        has_just_closed = port.state is _State.OPEN
        if has_just_closed:
            port.closed_at = now
        else:
            port.gap_s += step_s
        elected_at = self._role_changed_at
        if not self._leads:
            port.state = _State.LOST
        elif port.gap_s < self._tolerance_s:
            port.state = _State.SHORT_GAP
        elif port.closed_at >= elected_at and now - elected_at < NEW_LEADER_S:
            port.state = _State.RESTARTING
        else:
            port.state = _State.LOST
        if has_just_closed or port.state is not _State.LOST:
            port.forget_at = now + FORGET_AFTER_S

    def _summarize(self) -> None:
        ports = self._ports.items()
        states = [port.state for _, port in ports]
        self.listeners = Listeners(
            open=frozenset(number for number, port in ports if port.state is _State.OPEN),
            lost=frozenset(number for number, port in ports if port.state is _State.LOST),
            as_follower=frozenset(number for number, port in ports if port.as_follower),
        )
        self.tolerates_gap = _State.SHORT_GAP in states or _State.RESTARTING in states
        if _State.SHORT_GAP in states:
            self.next_check_s = self._gap_interval_s
        elif self._leads and (self.listeners.open or self.tolerates_gap):
            self.next_check_s = LEADER_INTERVAL_S
        else:
            self.next_check_s = FOLLOWER_INTERVAL_S

    def remember(self, numbers: Iterable[int], now: float) -> None:
        """Restart the time after which these ports are forgotten if they are closed (rule 4)."""
        for number in self._ports.keys() & numbers:
            if self._ports[number].state is not _State.OPEN:
                self._ports[number].forget_at = now + FORGET_AFTER_S

    def silent(self, numbers: Iterable[int]) -> set[int]:
        """Return those of the ports that have never listened, or have been forgotten."""
        return set(numbers) - self._ports.keys()

    def closed_for_s(self, number: int | None, now: float) -> float:
        """Return the seconds since a port was first found closed, or 0 if it is not closed."""
        port = None if number is None else self._ports.get(number)
        return 0.0 if port is None or port.state is _State.OPEN else now - port.closed_at
