"""Measures how long the storage thread has been waiting for its disk."""

import math
import time


class OperationTimer:
    """Times each storage operation separately, so that a long series of them on a slow disk is no stall.

    Only the storage thread calls the methods. Any thread may read `wait_s`.
    """

    def __init__(self) -> None:
        self._started_at = math.inf
        self._failing_since = math.inf

    @property
    def wait_s(self) -> float:
        """Seconds since the current operation began, or since the probes began to fail. Otherwise 0."""
        return max(0.0, time.monotonic() - min(self._started_at, self._failing_since))

    @property
    def is_failing(self) -> bool:
        return self._failing_since < math.inf

    def start(self) -> None:
        """Begin to time an operation. The previous one has ended."""
        self._started_at = time.monotonic()

    def stop(self) -> None:
        self._started_at = math.inf

    def record_failure(self) -> None:
        """Treat the current operation as unfinished until `record_success` is called."""
        self._failing_since = min(self._failing_since, self._started_at)

    def record_success(self) -> None:
        self._failing_since = math.inf
