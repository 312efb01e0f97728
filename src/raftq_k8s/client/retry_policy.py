"""Decides which requests are retried, on which server and when. It reads no clock and does no I/O.

Any request can be retried if it was not executed. If an attempt's outcome is unknown, the request is retried only if
executing it twice is safe, as for a read or a write in a session.

One timeout covers all attempts of a call. If a request is safe to retry, a server may be silent for only part of that
time, so that a frozen one cannot use it all. After trying every server, the client backs off exponentially. The delays
have jitter, so that the clients of a failed leader do not all retry at the same moment.

An agent without a leader waits 5 seconds before it refuses a write. If a non-idempotent write has no time for a second
such wait, the client sends it only to an agent that reports a leader. A timeout would leave its outcome unknown.

If the certificate of every server fails verification, a call fails at once, because that is a mistake in the
configuration. The exceptions are a write that may already have taken effect, and an event stream that is being resumed.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

import msgspec

from raftq_k8s.client import http
from raftq_k8s.client.attempt_outcomes import (
    AttemptOutcome,
    NotExecuted,
    PossiblyExecuted,
    Redirected,
    Rejected,
    Succeeded,
    unavailable_kind,
)
from raftq_k8s.client.errors import ClientError, RequestOutcomeUnknown, Unavailable, Unreachable
from raftq_k8s.util.control_loop import backoff

_MIN_BACKOFF_S = 0.1
_MAX_BACKOFF_S = 1.0
_MIN_ATTEMPT_S = 0.5
_MAX_ATTEMPT_SHARE = 0.6
"""Largest fraction of a call's timeout for which a server may be silent, if the request is safe to retry.

This leaves time for a retry even with a single address, because a Service may route the retry to another pod.
`_MIN_ATTEMPT_S` takes precedence for short timeouts.
"""
_MIN_REMAINING_SHARE = 0.1
"""Smallest fraction of a call's timeout that must remain for the client to send a non-idempotent write.

With less time, the write would probably time out with an unknown outcome.
"""
_MAX_REDIRECTS = 3
"""Number of consecutive redirects after which an attempt counts as failed.

During a Raft election, two members may redirect to each other.
"""
_DECIDED_BY_LOG = frozenset(
    {"precondition-failed", "not-an-object", "document-full", "patch-too-expensive", "no-such-key", "sequence-reused"}
    | {"upload-incomplete"}
)
"""Error types that prove that a retried write has not taken effect, even in an earlier attempt.

The cluster produces these errors when it applies the write, so every retry gets the same result.

After any other rejection, an earlier attempt may still have taken effect.
"""


class RetrySafety(Enum):
    """Whether a request may be repeated when the result of the first attempt is unknown."""

    READ_ONLY = auto()
    IDEMPOTENT = auto()
    """The request is safe to repeat, like a write in a session or a request to pause the cluster."""
    NOT_IDEMPOTENT = auto()
    """The request is not safe to repeat. For example, a repeated write could overwrite another client's later write."""


def error_if_none_is_trusted(servers: Sequence[str], failed: Mapping[str, AttemptOutcome]) -> ClientError | None:
    """Return a certificate error if every server's last attempt in `failed` ended with one."""
    found = [each.error for each in map(failed.get, servers) if isinstance(each, NotExecuted) and each.is_untrusted]
    return found[0] if len(found) == len(servers) else None


def _error_if_none_is_reachable(servers: Sequence[str], failed: Mapping[str, AttemptOutcome]) -> ClientError | None:
    """Return an `Unreachable` error if every server's last attempt in `failed` ended with one."""
    found = [each.error for each in map(failed.get, servers) if isinstance(each, NotExecuted)]
    return found[0] if sum(isinstance(error, Unreachable) for error in found) == len(servers) else None


class RetryBudget:
    """Tracks the deadline of one client call across its retries. It also keeps the error to raise on timeout."""

    def __init__(self, safety: RetrySafety, timeout_s: float, servers: int, now: float) -> None:
        self.safety = safety
        self._attempt_s = max(_MIN_ATTEMPT_S, timeout_s * min(1 / servers, _MAX_ATTEMPT_SHARE))
        self._longest_attempt_s = max(_MIN_ATTEMPT_S, timeout_s * _MAX_ATTEMPT_SHARE)
        self._timeouts = 0
        self.deadline = now + timeout_s
        self._min_remaining_s = timeout_s * _MIN_REMAINING_SHARE if safety is RetrySafety.NOT_IDEMPOTENT else 0.0
        self._rounds = 0
        self.possibly_executed = False
        self.last_error: ClientError = Unreachable(
            "the timeout expired before a request could be sent; use a longer timeout"
        )
        self._failed = self._cut_short = False

    def attempt_timeout_s(self, now: float) -> float:
        """Return the timeout of the next attempt in seconds.

        If too little time is left, raise the error of the last failed attempt.
        """
        remaining_s = self.deadline - now
        if remaining_s < self._min_remaining_s:
            raise self.last_error
        self._cut_short = remaining_s < self._attempt_s
        if self.safety is RetrySafety.NOT_IDEMPOTENT:
            return remaining_s
        if self.safety is RetrySafety.IDEMPOTENT and self._timeouts == 1:
            # Slow disks or a slow uplink delay a write at every address, so wait once as long as with a single one.
            return min(remaining_s, self._longest_attempt_s)
        return min(remaining_s, self._attempt_s)

    def needs_quicker_server(self, took_s: float, now: float) -> bool:
        """Return whether a non-idempotent write has time for another attempt, but not for one of `took_s` seconds."""
        return self.safety is RetrySafety.NOT_IDEMPOTENT and self._min_remaining_s < self.deadline - now <= took_s

    def record_failure(self, outcome: NotExecuted | PossiblyExecuted) -> None:
        match outcome, self.safety:
            case NotExecuted(error), _:
                if not self.possibly_executed:
                    self.last_error = error
            case PossiblyExecuted(reason, timed_out), RetrySafety.IDEMPOTENT | RetrySafety.NOT_IDEMPOTENT:
                self._timeouts += timed_out
                self.possibly_executed = True
                self.last_error = RequestOutcomeUnknown(reason)
            case PossiblyExecuted(reason, timed_out), RetrySafety.READ_ONLY:
                # Keep a more informative earlier error: `Unavailable`, or any error if this attempt was cut short.
                if not isinstance(self.last_error, Unavailable) and not (self._failed and self._cut_short):
                    self.last_error = Unreachable(reason, response_timed_out=timed_out)
        self._failed = True

    def backoff_s(
        self, outcome: NotExecuted | PossiblyExecuted, *, round_over: bool, jitter: float, now: float
    ) -> float:
        """Return the seconds to wait before the next attempt. `jitter` is a random number from 0 to 1.

        If too little time is left for another attempt, raise the error of the last failed one.
        """
        delay_s = 0.0
        if round_over:
            self._rounds += 1
            half_s = backoff(self._rounds, _MIN_BACKOFF_S, _MAX_BACKOFF_S) / 2
            delay_s = half_s + half_s * jitter
        if isinstance(outcome, NotExecuted):
            delay_s = max(delay_s, outcome.retry_after_s)
        if now + delay_s + self._min_remaining_s >= self.deadline:
            raise self.last_error
        return delay_s


class Probe(msgspec.Struct, frozen=True):
    """Ask the other servers in turn for their leader, and move on to the first one whose response is accepted."""

    timeout_s: float
    needs_leader: bool

    def accepts(self, outcome: AttemptOutcome) -> bool:
        return isinstance(outcome, Succeeded) or (bool(unavailable_kind(outcome)) and not self.needs_leader)


class LeaveServer(msgspec.Struct, frozen=True):
    """The attempt has failed, so the client must move on to another server."""

    outcome: NotExecuted | PossiblyExecuted
    took_s: float
    probe: Probe | None
    """How to choose that server. Without a probe, it is the next one."""
    final_error: ClientError | None
    """The error that ends the call, if there is one. The client still moves on first, for the sake of its next call."""


@dataclass(eq=False, repr=False)
class RetryPolicy:
    """Decides what follows each attempt of one call. `RetryingTransport.call` carries the decisions out."""

    budget: RetryBudget
    path: str
    servers: Sequence[str]
    only_leader: bool
    """Whether the next attempt goes to the leader's address, if that is known."""
    waits_for_server: bool
    _redirects: int = 0
    _failures: int = 0
    _failed: dict[str, AttemptOutcome] = field(default_factory=dict)

    def decide(
        self, server: str, outcome: AttemptOutcome, *, began: float, now: float
    ) -> Succeeded | Redirected | LeaveServer:
        """Return the call's result, a redirect to follow, or how to leave `server`.

        Raises `ClientError` if the request was rejected.
        """
        match outcome:
            case Succeeded():
                return outcome
            case Rejected(error):
                if self.budget.possibly_executed and error.problem.kind not in _DECIDED_BY_LOG:
                    raise RequestOutcomeUnknown(f"{error}; an earlier attempt may have taken effect") from error
                raise error
            case Redirected(target, path):
                self._redirects += 1
                # A follower redirects an upload until the leader has raised the cluster version for uploads.
                self.only_leader = self.only_leader or self.path == http.UPLOAD_PATH
                if self.only_leader and path == self.path and self._redirects < _MAX_REDIRECTS:
                    return outcome
                message = f"cannot complete the request: unexpected redirect from {server} to {target}"
                unreachable = Unreachable(message, is_temporary=path == self.path)  # otherwise, no member sent it
                return self._leave(server, NotExecuted(unreachable), now - began, now)
            case NotExecuted() | PossiblyExecuted():
                return self._leave(server, outcome, now - began, now)

    def retry_delay_s(self, failure: LeaveServer, *, probe_succeeded: bool, jitter: float, now: float) -> float:
        """Return the seconds to wait before the next attempt. Raises `ClientError` if there must be none.

        `jitter` is a random number from 0 to 1.
        """
        if failure.final_error is not None:
            raise failure.final_error
        budget = self.budget
        round_over = self._failures % len(self.servers) == 0
        delay_s = budget.backoff_s(failure.outcome, round_over=round_over, jitter=jitter, now=now)
        # Unless the next server has reported a leader, it may take as long as the last one to refuse the write.
        may_time_out = not probe_succeeded and now + delay_s + failure.took_s >= budget.deadline
        if may_time_out and budget.safety is RetrySafety.NOT_IDEMPOTENT:
            raise budget.last_error
        return delay_s

    def _leave(self, server: str, outcome: NotExecuted | PossiblyExecuted, took_s: float, now: float) -> LeaveServer:
        self._redirects = 0
        self._failures += 1
        self._failed[server] = outcome
        self.budget.record_failure(outcome)
        final_error = self._find_final_error()
        probe = self._choose_probe(outcome, took_s, now, may_retry=final_error is None)
        return LeaveServer(outcome, took_s, probe, final_error)

    def _find_final_error(self) -> ClientError | None:
        """Return the error that ends the call however much time is left, or `None` if it may be retried."""
        if self.budget.possibly_executed:
            return self.budget.last_error if self.budget.safety is RetrySafety.NOT_IDEMPOTENT else None
        if untrusted := error_if_none_is_trusted(self.servers, self._failed):
            return untrusted
        return None if self.waits_for_server else _error_if_none_is_reachable(self.servers, self._failed)

    def _choose_probe(self, outcome: AttemptOutcome, took_s: float, now: float, *, may_retry: bool) -> Probe | None:
        remaining_s = self.budget.deadline - now
        if remaining_s < _MIN_ATTEMPT_S:
            return None
        timeout_s = remaining_s / len(self.servers)
        has_stalled = isinstance(outcome, PossiblyExecuted) and took_s >= _MIN_ATTEMPT_S
        if has_stalled and self.budget.safety is not RetrySafety.READ_ONLY:
            # The cause may be a frozen leader, and the next address may be that leader's.
            return Probe(timeout_s, needs_leader=False)
        if may_retry and self.budget.needs_quicker_server(took_s, now):
            return Probe(timeout_s, needs_leader=True)
        return None
