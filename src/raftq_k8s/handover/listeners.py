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

`decision.py` says what follows from a lost port. This module reads no clock. All times are seconds on the caller's.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from raftq_k8s.handover.health_history import ROLE_CHANGE_S

FORGET_AFTER_S: Final = 35.0
"""Failed probes take up to 30 seconds to show by default."""
NEW_LEADER_S: Final = 5.0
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


@dataclass
class _Port:
    as_follower: bool = False
    closed_at: float | None = None
    gap_s: float = 0.0
    """The time for which checks have shown the port to be closed (rule 2)."""
    forget_at: float = math.inf


class ListenerHistory:
    """How the listeners of a member's pod have changed with the member's role."""

    def __init__(self, now: float, tolerance_s: float) -> None:
        self._tolerance_s = tolerance_s
        self._gap_interval_s = min(LEADER_INTERVAL_S, max(_MIN_INTERVAL_S, tolerance_s / _CHECKS_PER_GAP))
        self._started_at = self._checked_at = now
        self._elected_at = self._led_until = -math.inf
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
        if leads and self._led_until != math.inf:
            self._elected_at = now
        if leads or self._led_until == math.inf:
            self._led_until = math.inf if leads else now
        # If the agent has restarted in an old pod, a port may listen only because the previous process led.
        led_until = self._led_until if pod_age_s < ROLE_CHANGE_S else max(self._led_until, self._started_at)
        ports = {}
        for number, listens in is_open.items():
            port = self._ports.get(number)
            if listens:
                ports[number] = _Port(now - led_until > ROLE_CHANGE_S or (port is not None and port.as_follower))
            elif port is not None and port.closed_at is None:
                ports[number] = _Port(port.as_follower, closed_at=now, forget_at=now + FORGET_AFTER_S)
            elif port is not None and now < port.forget_at:
                ports[number] = replace(port, gap_s=port.gap_s + step_s)
        self._ports = ports
        closed = {number: port.closed_at for number, port in ports.items() if port.closed_at is not None}
        short_gaps = {number for number in closed if leads and ports[number].gap_s < self._tolerance_s}
        is_new_leader = leads and now - self._elected_at < NEW_LEADER_S
        tolerated = short_gaps | {number for number, at in closed.items() if is_new_leader and at >= self._elected_at}
        self.remember(tolerated, now)
        self.tolerates_gap = bool(tolerated)
        self.listeners = Listeners(
            open=frozenset(ports.keys() - closed),
            lost=frozenset(closed.keys() - tolerated),
            as_follower=frozenset(number for number, port in ports.items() if port.as_follower),
        )
        if short_gaps:
            self.next_check_s = self._gap_interval_s
        elif leads and (self.listeners.open or tolerated):
            self.next_check_s = LEADER_INTERVAL_S
        else:
            self.next_check_s = FOLLOWER_INTERVAL_S

    def remember(self, numbers: Iterable[int], now: float) -> None:
        """Restart the time after which these ports are forgotten if they are closed (rule 4)."""
        for number in self._ports.keys() & numbers:
            self._ports[number].forget_at = now + FORGET_AFTER_S

    def closed_for_s(self, number: int | None, now: float) -> float:
        """Return the seconds since a port was first found closed, or 0 if it is not closed."""
        port = None if number is None else self._ports.get(number)
        return 0.0 if port is None or port.closed_at is None else now - port.closed_at
