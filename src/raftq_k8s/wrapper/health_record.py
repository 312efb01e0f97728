"""Decides when each probe of a singleton is due, and what the results mean. This module does no I/O and reads no clock.

The rules follow the kubelet's (`pkg/kubelet/prober/worker.go` in Kubernetes):

1. Every initial delay begins when the program starts. The other probes also wait until the startup probe has passed,
   and the startup probe then ends.
2. An attempt is due once in each period. An attempt that takes longer than the period postpones the next one.
3. A probe changes its outcome after its threshold of equal results in a row. Results are counted rather than timed, so
   the program still gets all of its attempts after the whole machine has been paused.
4. The kubelet's first attempt comes at an arbitrary moment of the first period. Here, the first attempt is immediate,
   but a failure counts only from the end of that period (`Probe.grace_s`). A slow program is therefore never stopped
   sooner than the kubelet could have stopped it.
5. Until its first success, a probe is also repeated between its regular attempts, so that a long period does not delay
   a rollout. The failures of those additional attempts do not count.
6. A command that cannot be started does not count as a result. A startup probe is the exception, because the program
   would otherwise count as starting forever.

Unlike the kubelet, the wrapper does not stop the program while the agents are unreachable. A probe therefore continues
after it has reached its failure threshold, and may pass again. All times are in seconds.
"""

from enum import Enum
from typing import NamedTuple

from raftq_k8s.wrapper.probes import Failure, Probe, Probes

RETRY_S = 3.0
"""Seconds between the end of a failed attempt and the additional attempt of rule 5."""


class Health(Enum):
    """The program's state according to its readiness probe. Without a readiness probe, the liveness probe decides."""

    STARTING = "starting"
    """The startup probe has not passed, or the initial delay of the deciding probe is not over."""
    WAITING = "waiting"
    """The deciding probe has not yet passed for the first time."""
    READY = "ready"
    """The deciding probe passes, or there is none."""
    UNREADY = "unready"
    """The program was ready, and the deciding probe has since reached its failure threshold."""


class Verdict(NamedTuple):
    health: Health
    reason: str = ""
    """The latest failure of the probe that decides `health`. It is empty if that probe has passed since."""
    problem: str | None = None
    """Why the program must be stopped, while its startup or liveness probe is at the failure threshold."""
    is_failing: bool = False
    """Whether the liveness or readiness probe has failed and not passed since, even below its threshold."""


class ProbeRecord:
    """The schedule and the results of one probe."""

    def __init__(self, probe: Probe, first_at: float, *, is_startup: bool = False) -> None:
        self.probe = probe
        self.due_at = first_at
        """Time at which the next attempt should begin."""
        self.reason = ""
        """The latest failure. It is empty if there was none, or if the probe has passed since."""
        self.problem: str | None = None
        """A description of the failures if they have reached the threshold, and otherwise `None`."""
        self._first_at = first_at
        self._regular_at = first_at + probe.grace_s
        """Time of the next regular attempt. The failure of an earlier attempt does not count."""
        self._is_startup = is_startup
        self._health = Health.WAITING
        self._successes = self._failures = 0
        self._has_succeeded = False

    def health(self, now: float) -> Health:
        return Health.STARTING if now < self._first_at else self._health

    def add(self, failure: Failure | None, began_at: float, now: float) -> None:
        """Record the result of an attempt, where `None` is a success, and schedule the next attempt."""
        period_s = self.probe.period_s
        is_regular = began_at >= self._regular_at
        if is_regular:
            self._regular_at += ((began_at - self._regular_at) // period_s + 1) * period_s
        elif failure is None:
            self._regular_at = began_at + period_s
        if failure is None:
            self._count_success()
        else:
            self.reason = f"its {self.probe.name} failed: {failure.reason}"
            if is_regular and (failure.has_run or self._is_startup):
                self._count_failure(failure)
        self.due_at = self._regular_at if self._has_succeeded else min(self._regular_at, now + RETRY_S)

    def _count_success(self) -> None:
        self._has_succeeded = True
        self._successes, self._failures = self._successes + 1, 0
        if self._health is Health.READY or self._successes >= self.probe.success_threshold:
            self._health, self.reason, self.problem = Health.READY, "", None

    def _count_failure(self, failure: Failure) -> None:
        self._successes, self._failures = 0, self._failures + 1
        if self._failures >= self.probe.failure_threshold:
            times = "once" if self._failures == 1 else f"{self._failures} times in a row"
            self.problem = f"its {self.probe.name} has failed {times}: {failure.reason}"
            if self._health is Health.READY:
                self._health = Health.UNREADY


class HealthRecord:
    """The results of all probes during one run of the program."""

    def __init__(self, probes: Probes, started_at: float) -> None:
        self._probes = probes
        self._started_at = started_at
        self._startup: ProbeRecord | None = None
        """The record of the startup probe, until that probe has passed."""
        self._liveness: ProbeRecord | None = None
        self._readiness: ProbeRecord | None = None
        if probes.startup is None:
            self._end_startup(started_at)
        else:
            self._startup = ProbeRecord(probes.startup, started_at + probes.startup.initial_delay_s, is_startup=True)

    @property
    def active(self) -> list[ProbeRecord]:
        """The probes that should be running."""
        return [each for each in (self._startup, self._liveness, self._readiness) if each is not None]

    def add(self, record: ProbeRecord, failure: Failure | None, began_at: float, now: float) -> None:
        """Record the result of an attempt of one of the `active` probes. `None` is a success."""
        record.add(failure, began_at, now)
        if record is self._startup and failure is None:
            self._end_startup(now)

    def verdict(self, now: float) -> Verdict:
        if self._startup is not None:
            return Verdict(Health.STARTING, self._startup.reason, self._startup.problem)
        deciding = self._readiness or self._liveness
        if deciding is None:
            return Verdict(Health.READY)
        problem = self._liveness.problem if self._liveness else None
        return Verdict(deciding.health(now), deciding.reason, problem, any(each.reason for each in self.active))

    def _end_startup(self, now: float) -> None:
        self._startup = None
        self._liveness, self._readiness = (
            None if probe is None else ProbeRecord(probe, max(now, self._started_at + probe.initial_delay_s))
            for probe in (self._probes.liveness, self._probes.readiness)
        )
