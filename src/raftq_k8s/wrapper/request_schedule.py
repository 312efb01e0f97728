"""Decides when a candidate sends its next request, after a response, a refusal or a failure.

`raftq run --election` and `Client.lead` share this module. It does no I/O, and all times are passed in as milliseconds
of one local clock.
"""

from collections.abc import Mapping
from typing import Any

from raftq_k8s.wrapper.election_client import CandidateState, ElectionRequest

RETRY_MS = (50.0, 100.0, 200.0, 500.0, 1000.0)
"""Back-off delays in milliseconds after a request has failed at every agent. The last delay repeats."""
REPORT_MS = 5000.0
"""Milliseconds that a leaving candidate spends trying to report the program's exit. After that, it gives up.

Without the report, a standby has to wait for other proof of the exit, or for the lease to expire.
"""
_QUIET_ROUNDS = 3
"""Number of failed passes through the list of agents that are tolerated without logging an error.

Some failures are normal during a Raft election.
"""
_JITTER = 0.5
"""Largest fraction by which a refused standby extends its wait, so that such standbys do not return all at once."""
_CONFLICT = 409


class RequestSchedule:
    def __init__(self, state: CandidateState) -> None:
        self._state = state
        self.due_at = 0.0
        """Earliest time at which the next request may be sent."""
        self.failed_rounds = 0
        """Number of passes through the list of agents that have failed since the last successful request."""

    @property
    def is_outage(self) -> bool:
        """Whether requests to the agents have been failing for longer than a Raft election explains."""
        return self.failed_rounds > _QUIET_ROUNDS

    def answered(self, request: ElectionRequest, answer: Mapping[str, Any], asked_at: float, now: float) -> None:
        """Pass an agent's response to the candidate's state, and delay the next request if it would be useless."""
        self.failed_rounds = 0
        self._state.answered(request, answer, asked_at, now)
        if request.action == "renew" and answer["lease_ms"] is None:
            self.due_at = now + RETRY_MS[-1]  # the Raft log may still record the refused start for a moment
        elif request.action == "renew" and answer["stop"] and self._state.may_run:
            self.due_at = now + self._state.renewal_interval_ms  # the agent would repeat `stop` immediately

    def round_failed(self, now: float) -> None:
        """Back off, because a whole pass through the list of agents has failed."""
        self.due_at = self._state.retry_at(now, RETRY_MS[min(self.failed_rounds, len(RETRY_MS) - 1)])
        self.failed_rounds += 1

    def settles_report(self, request: ElectionRequest, status: int | None, now: float) -> bool:
        """Return whether a refusal with this HTTP status makes an exit report unnecessary, and if so, discard it.

        That is the case if a newer cluster has given the report's fencing token to another start.
        """
        if request.action != "stopped" or status != _CONFLICT:
            return False
        self._state.answered(request, {}, now)
        self.due_at = now + RETRY_MS[-1]
        return True

    def refused(self, now: float, retry_after_ms: float | None, chance: float, *, ends_round: bool) -> None:
        """Back off after a refusal, unless another agent is still to be asked.

        `retry_after_ms` is the wait that the agent has demanded, if any. `chance` is a random number from 0 to 1.
        """
        if retry_after_ms is not None:
            self.due_at = now + retry_after_ms * (1 + _JITTER * chance)
        elif ends_round:
            self.due_at = self._state.retry_at(now, RETRY_MS[-1])

    def ended(self, *, failed: bool = False) -> None:
        """Record that the program has exited, and let the exit report go out immediately."""
        self._state.ended(failed=failed)
        self.due_at = 0.0
