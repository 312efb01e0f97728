"""What a member remembers about its own health, as input to `decision.py`.

The classes read no clock. All times are seconds on the caller's clock.
"""

import math
from collections import deque
from typing import Final

from raftq_k8s.raft.types import MemberId

API_LOSS_S: Final = 5.0
"""Seconds for which all of a member's attempts to list the pods must fail before it has lost the Kubernetes API."""
API_PROOF_S: Final = 3.0
"""Seconds for which a successful request proves that a member reaches the API, counted from the request's start.

The value is less than `API_LOSS_S`, so the request has started after the leader's requests began to fail.
"""
ROLE_CHANGE_S: Final = 90.0
"""Assumed delay, in seconds, between a pod gaining or losing leadership and the resulting change in its readiness.

The value allows 60 seconds for the application to learn its role, plus 30 seconds for three failed probes.
"""
UNRELATED_AFTER_S: Final = 45.0
"""Seconds after the end of its leadership from which a pod's failure counts as unrelated to its role.

Failed probes take up to 30 seconds to show by default.
"""
HANDED_BACK_S: Final = 300.0
"""Seconds before a leader that serves with a full volume hands over to the same member again."""
_REMEMBERED_HANDOVERS: Final = 16


class ApiContact:
    """The outcome of a member's recent requests to the Kubernetes API."""

    def __init__(self) -> None:
        self._failing_since = math.inf
        self._failed_at = self._proved_at = -math.inf

    def succeeded(self, started_at: float) -> None:
        self._failing_since, self._proved_at = math.inf, started_at

    def failed(self, now: float) -> None:
        self._failing_since, self._failed_at = min(self._failing_since, now), now

    def throttled(self, now: float) -> None:
        """Record a response with status 429. The API is reachable, but too busy for moving the label to be wise."""
        self._failing_since, self._failed_at = math.inf, now

    @property
    def is_failing(self) -> bool:
        return self._failing_since < math.inf

    def is_lost(self, now: float) -> bool:
        return now - self._failing_since >= API_LOSS_S

    def reaches_api(self, now: float) -> bool | None:
        """Return `False` if the last request failed, `True` if there is recent proof of contact, and otherwise `None`.

        A success soon after a failure is no proof. At the end of an outage, the members regain the API one by one.
        """
        if self.is_failing:
            return False
        return True if now - self._proved_at <= API_PROOF_S and now - self._failed_at > API_LOSS_S else None


class FullVolumeHistory:
    """The members to which this one has handed over since its volume became full."""

    def __init__(self) -> None:
        self._handed_over_at: dict[MemberId, float] = {}

    def observe(self, *, is_full: bool) -> None:
        if not is_full:
            self._handed_over_at.clear()

    def handed_over(self, successor: MemberId, now: float) -> None:
        self._handed_over_at[successor] = now

    def handed_back_by(self, now: float) -> frozenset[MemberId]:
        """Return the value of `LeaderHealth.handed_back_by`, for a member that leads again."""
        return frozenset(name for name, at in self._handed_over_at.items() if now - at < HANDED_BACK_S)


class ReadinessHistory:
    """How the readiness of a member's pod has changed with the member's role."""

    def __init__(self, now: float) -> None:
        self._ready_until = -math.inf
        """Infinite while the pod is Ready."""
        self._led_until = -math.inf
        """Infinite while the member leads."""
        self._serving_since = math.inf
        self._started_at = now
        self._became_ready_as_follower = False
        self._was_ready_without_leading = False
        self.handovers: deque[float] = deque(maxlen=_REMEMBERED_HANDOVERS)
        """The times of this member's handovers that count towards the back-off (rule 4 in `decision.py`)."""

    def observe(self, now: float, *, ready: bool, leads: bool, pod_age_s: float) -> None:
        """Record the current state. Call this at least whenever the state changes."""
        was_ready = self._ready_until == math.inf
        # If the agent has restarted in an old pod, that pod may be Ready only because the previous process led.
        led_until = self._led_until if pod_age_s < ROLE_CHANGE_S else max(self._led_until, self._started_at)
        self._was_ready_without_leading |= (was_ready or (ready and not leads)) and now - led_until > ROLE_CHANGE_S
        if was_ready and not ready and now - self._led_until >= UNRELATED_AFTER_S:
            self.handovers.clear()
        if ready != was_ready:
            self._became_ready_as_follower = ready and not leads and now - self._led_until > ROLE_CHANGE_S
        self._ready_until = math.inf if ready else min(self._ready_until, now)
        self._led_until = math.inf if leads else min(self._led_until, now)
        self._serving_since = min(self._serving_since, now) if ready and leads else math.inf

    def serving_for_s(self, now: float) -> float:
        """Return the seconds for which the member has been both Ready and the leader, or 0 if it is not."""
        return max(0.0, now - self._serving_since)

    def unready_for_s(self, now: float) -> float:
        """Return the seconds since the pod was last Ready, or infinity if it has never been Ready."""
        return max(0.0, now - self._ready_until)

    @property
    def ready_as_follower(self) -> bool:
        """Whether this pod has shown that the application can be Ready without leading.

        Either the pod is Ready and became so as a follower, or it was once Ready without having led recently. A pod
        that becomes Ready soon after it has led shows nothing, because that may be a late effect of leading.
        """
        return self._became_ready_as_follower or self._was_ready_without_leading
