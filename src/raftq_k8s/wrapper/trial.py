"""The wrapper's part in the trial of a new revision (`raftq run --election --readiness-port`).

`features/singletons/trials.py` has the rules. The wrapper judges the current run of its program, stores the agents'
records, and decides whether its pod is ready. This module does no I/O, and all times are milliseconds of one local
clock.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from raftq_k8s.wrapper.health_record import Health

DEFAULT_TRIAL_S = 30.0
TRIAL_RANGE_S = (1.0, 3600.0)
PATIENCE = 2
"""Multiple of the trial's duration that a program gets to become healthy, unless its probes allow more."""
_WHY_UNREADY = {
    None: "this pod's revision is waiting for its trial",
    "running": "this pod's revision is on trial",
    "failed": "this pod's revision has failed its trial; fix the release, or run kubectl rollout restart to try again",
}


class Readiness(NamedTuple):
    is_ready: bool
    reason: str


class TrialState:
    def __init__(self, duration_ms: float, stored: Mapping[str, Any] | None = None, patience_ms: float = 0.0) -> None:
        """Create the state. `stored` is the value that `to_store` had in an earlier instance of this container.

        `patience_ms` is the time that the program's own probes give it to become healthy.
        """
        self._duration_ms = duration_ms
        self._patience_ms = max(PATIENCE * duration_ms, patience_ms)
        self._records: list[Any] = stored["trials"] if stored else []
        self._has_passed: bool = stored["has_passed"] if stored else False
        """Whether the revision has passed. This never reverts, so an outage of the agents leaves the pod ready."""
        self._revision_outcome: str | None = None
        self.has_joined = False
        """Whether an agent has responded to this wrapper."""
        self.end_run()

    def end_run(self) -> None:
        """Forget the health of the program, which has exited."""
        self._outcome = "running"
        self._health = Health.STARTING
        self._started_at: float | None = None
        """Time at which the program's startup probe and initial delay were over."""
        self._healthy_since: float | None = None

    def observe(self, health: Health, now: float, *, is_failing: bool = False) -> None:
        """Judge the running program by its current health. Call this regularly, and whenever the health changes.

        `is_failing` is whether the latest attempt of a probe has failed. That postpones a pass, because the usual
        thresholds tolerate failures for as long as a whole trial.
        """
        self._health = health
        if health is Health.STARTING or self._outcome == "passed":
            return
        self._started_at = now if self._started_at is None else self._started_at
        if health is not Health.READY:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        if self._healthy_since is None or is_failing:
            if now >= self._started_at + self._patience_ms:
                self._outcome = "failed"
        elif now >= self._healthy_since + self._duration_ms:
            self._outcome = "passed"

    def report(self) -> dict[str, Any]:
        """Return the value of the header `Raftq-Trials`."""
        return {"trials": self._records, "outcome": self._outcome}

    def answered(self, answer: Mapping[str, Any]) -> None:
        """Take the records from an agent's response to `join` or `renew`."""
        self.has_joined = True
        self._records = answer["trials"]
        self._revision_outcome = answer["outcome"]
        self._has_passed = self._has_passed or self._revision_outcome == "passed"

    def to_store(self) -> dict[str, Any]:
        """Return what must survive a restart of the container."""
        return {"trials": self._records, "has_passed": self._has_passed}

    @property
    def readiness(self) -> Readiness:
        """The result of the pod's readiness probe.

        Once the revision has passed, a program that is starting leaves the pod ready for as long as a trial would wait
        for it. Otherwise a failover would take the pod's other containers out of their Services.
        """
        if self._has_passed:
            if self._health is Health.UNREADY or (self._health is Health.WAITING and self._outcome == "failed"):
                return Readiness(False, "the program fails its probe")
            return Readiness(True, "this container is ready")
        if not self.has_joined:
            return Readiness(False, "this pod has not joined the election yet")
        return Readiness(False, _WHY_UNREADY[self._revision_outcome])
