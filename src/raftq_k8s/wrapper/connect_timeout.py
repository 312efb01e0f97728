"""Decides how long a wrapper waits for a connection to an agent. This module does no I/O.

The usual timeout is short, because several attempts to reach a lost node must fit into one lease. On a slow network,
however, no attempt would ever succeed. The timeout therefore grows to at most 1 second in two cases:

 - A round (see `wrapper/agent_choice.py`) has had a timeout and no response, and the request is not urgent.
 - The latest connection had a longer timeout, and was slow. This also applies to urgent requests, because a wrapper
   opens new connections while its program runs.
"""

from raftq_k8s.wrapper.agent_choice import AgentFailure

_PATIENT_MS = 1000.0


class ConnectTimeout:
    def __init__(self, usual_ms: float) -> None:
        self._usual_ms = usual_ms
        self._needed_ms = 0.0
        """Twice the duration of the latest connection attempt that succeeded, if it had a longer timeout than usual."""
        self._failures: set[AgentFailure] = set()
        """Kinds of failure in this round."""
        self._has_round_timed_out = False

    def milliseconds(self, *, urgent: bool) -> float:
        """Return the timeout of the next connection attempt."""
        is_patient = self._has_round_timed_out and not urgent
        return max(self._usual_ms, _PATIENT_MS if is_patient else min(_PATIENT_MS, self._needed_ms))

    def connected(self, timeout_ms: float, took_ms: float) -> None:
        """Record that an attempt with the timeout `timeout_ms` has succeeded, including its TLS handshake."""
        if timeout_ms > self._usual_ms:
            self._needed_ms = 2 * took_ms

    def failed(self, failure: AgentFailure) -> None:
        self._failures.add(failure)

    def end_round(self, *, has_failed: bool) -> None:
        """Record the end of a round. `has_failed` is false if the wrapper stays with the agent that has responded."""
        is_silent = AgentFailure.TIMEOUT in self._failures and AgentFailure.DECLINED not in self._failures
        self._has_round_timed_out = has_failed and is_silent
        self._failures.clear()
