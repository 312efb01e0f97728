"""Decides whether a Kubernetes Lease expired before its next holder acquired it, and which reason to report.

These decisions affect only the log, the Events, `raftq leases` and the metrics. `proof.py` alone decides whether a
Lease is released.

 1. *A new holder does not imply an expiry.* A holder can release its own Lease, and the next holder can acquire it
    before the agent has seen it free. The Lease counts as expired only if about its duration has passed between the
    last renewal and the next acquisition.
 2. *The last refusal is not always the reason.* While the Lease is expiring, the holder's container restarts or its pod
    disappears, and the pod's status then no longer shows the exit. The first refusal that was about a recorded exit
    therefore remains the reason, unless the holder renews the Lease afterwards.
"""

from typing import Final

from raftq_k8s.features.leases.proof import Refusal
from raftq_k8s.kube.objects import LeaseSpec
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason

_ABOUT_AN_EXIT: Final = (UnprovenReason.UNSEEN_END, Refusal.KEPT_IDENTITY, Refusal.DOUBTFUL_TIMES, Refusal.HELD_BRIEFLY)
_EXPIRED_FRACTION: Final = 0.75
"""The fraction of a Lease's duration after which it counts as expired. The rest allows for clock skew between nodes."""
_UNREAD: Final = Unproven(UnprovenReason.RUNS, "the agent had not read the holder's pod yet")


class HolderHistory:
    """The last renewal of one holder of a Kubernetes Lease, and why the agent has not released the Lease."""

    def __init__(self, spec: LeaseSpec) -> None:
        self._spec = spec
        self._last_refusal = _UNREAD
        self._refusal_of_exit: Unproven | None = None

    @property
    def refusal(self) -> Unproven:
        """The reason to report if the Lease expires now."""
        return self._refusal_of_exit or self._last_refusal

    def note_spec(self, spec: LeaseSpec) -> None:
        """Record a renewal. Ignore the `spec` of other holders, and outdated ones from a late watch event."""
        if spec.holder_identity != self._spec.holder_identity or spec.renew_time is None:
            return
        if self._spec.renew_time is None or spec.renew_time > self._spec.renew_time:
            self._spec = spec
            self._refusal_of_exit = None

    def note_refusal(self, refusal: Unproven) -> None:
        self._last_refusal = refusal
        if self._refusal_of_exit is None and refusal.reason in _ABOUT_AN_EXIT:
            self._refusal_of_exit = refusal

    def expired_before(self, successor: LeaseSpec) -> bool:
        """Return whether the Lease had expired when it changed to the spec `successor`.

        If a client does not record when it acquires or renews the Lease, every new holder counts as an expiry.
        """
        if not successor.holder_identity:
            return False
        renewed, acquired = self._spec.renew_time, successor.acquire_time
        if renewed is None or acquired is None or acquired == self._spec.acquire_time:
            return True
        return (acquired - renewed).total_seconds() >= _EXPIRED_FRACTION * self._spec.lease_duration_seconds
