"""Decision logic of the watchdog (`watchdog.py`): when to start, terminate or kill COMMAND. It does no I/O.

All times are passed in as arguments, in milliseconds of CLOCK_BOOTTIME.
"""

import math
from typing import NamedTuple

_MAX_POLL_MS = 100.0
"""Maximum milliseconds that the watchdog sleeps while COMMAND runs.

It is short because a poll timeout pauses while the machine is suspended, but the lease deadlines do not.
"""
_MAX_IDLE_POLL_MS = 60_000.0
MIN_POLL_MS = 5.0
_HELPER_MS = 100.0
"""Milliseconds between an unrequested exit of COMMAND and the SIGTERM to its leftover child processes.

Helpers such as those of Python's `multiprocessing` need this time to notice the exit.
"""
_REMAINDER_MS = 3000.0
"""Milliseconds between an unrequested exit of COMMAND and the SIGKILL to its leftover child processes.

The value matches the default of s6-overlay. The program cannot start elsewhere until these processes are gone.
"""


class Order(NamedTuple):
    start: int
    """Sequence number of the requested run of COMMAND, or 0 to request a stop."""
    terminate_at: float
    kill_at: float
    environment: dict[str, str]
    extends: bool = False
    """Whether this stop request may postpone the time at which COMMAND is killed."""
    stop_timeout_ms: float = math.inf
    """Milliseconds that COMMAND gets to shut down if the process that renews its lease exits.

    `kill_at` still applies.
    """
    start_by: float = math.inf
    """Deadline for starting COMMAND. Once it has passed, this order no longer starts COMMAND."""


class WatchdogState:
    def __init__(self) -> None:
        self._order = Order(0, 0.0, 0.0, {})
        self.running = 0
        """Sequence number of the current run of COMMAND, or 0 if none of its processes is running."""
        self._last_start = 0
        self._terminate_at = self._kill_at = 0.0
        self._stop_timeout_ms = math.inf
        self._terminated = self._killed = False
        self._exited = False
        """Whether COMMAND itself has exited. Its descendants may still be running."""
        self.asked = False
        """Whether COMMAND was asked to stop before it exited."""

    def apply_order(self, order: Order) -> None:
        self._order = order
        if order.start and order.start == self.running:
            if not (self._terminated or self._exited):  # after the stop signal the deadlines are final
                self._terminate_at = max(self._terminate_at, order.terminate_at)
                self._kill_at = max(self._kill_at, order.kill_at)
        elif self.running:
            self._terminate_at = 0.0
            if not order.start:
                may_extend = order.extends and (self.asked or not self._exited)
                self._kill_at = order.kill_at if may_extend else min(self._kill_at, order.kill_at)

    def lose_controller(self, now: float) -> None:
        """Schedule COMMAND to be stopped, because the subprocess that renews its lease has exited."""
        self._kill_at = min(self._kill_at, now + self._stop_timeout_ms)
        self._order = Order(0, 0.0, self._kill_at, {})
        self._terminate_at = 0.0

    def next_action(self, now: float) -> str | None:
        """Return the action that is due: `start`, `terminate`, `kill` or `None`.

        After COMMAND has exited, `terminate` and `kill` apply to its remaining descendants.
        """
        if self.running:
            if now >= self._kill_at:
                return "kill"
            return "terminate" if now >= self._terminate_at and not self._terminated else None
        due = self._order.start > self._last_start and now < min(self._order.terminate_at, self._order.start_by)
        return "start" if due else None

    def started(self) -> Order:
        order = self._order
        self.running = self._last_start = order.start
        self._terminate_at, self._kill_at = order.terminate_at, order.kill_at
        self._stop_timeout_ms = order.stop_timeout_ms
        self._terminated = self._killed = self._exited = self.asked = False
        return order

    def mark_terminated(self) -> None:
        self._terminated = True
        self.asked = self.asked or not self._exited

    def mark_killed(self) -> None:
        self._killed = True

    def command_exited(self, now: float) -> None:
        """Record that COMMAND has exited, and schedule the stop of its remaining descendants.

        They get the rest of COMMAND's stop time if it was asked to stop, and at most `_REMAINDER_MS` otherwise.
        """
        self._exited = True
        self._terminated = False
        self._terminate_at = now
        if not self.asked:
            self._terminate_at = now + _HELPER_MS
            self._kill_at = min(self._kill_at, now + _REMAINDER_MS)

    def ended(self) -> tuple[int, bool]:
        """Record that all processes of COMMAND have exited.

        Return the sequence number of that run, and whether COMMAND had been asked to stop.
        """
        ended, self.running = self.running, 0
        return ended, self.asked

    def poll_timeout_ms(self, now: float) -> float:
        """Return how many milliseconds the watchdog may sleep before it must check the deadlines again."""
        if not self.running:
            return _MAX_IDLE_POLL_MS
        if self._killed and now >= self._kill_at:  # SIGCHLD will wake the watchdog when a killed process exits
            return _MAX_POLL_MS
        deadline = self._kill_at if self._terminated else min(self._terminate_at, self._kill_at)
        return min(_MAX_POLL_MS, max(MIN_POLL_MS, deadline - now))
