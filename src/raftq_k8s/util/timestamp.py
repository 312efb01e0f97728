"""Timestamps in the format of the Kubernetes API and of this project's HTTP API."""

import time
from datetime import UTC, datetime

_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


def rfc3339(seconds: float | None = None) -> str:
    """Format a time, given in seconds since the epoch, as an RFC 3339 timestamp in UTC. The default is now."""
    return time.strftime(_FORMAT, time.gmtime(seconds))


def seconds_since(written: str) -> float:
    """Return the age of the RFC 3339 timestamp `written` in seconds, as a lower bound.

    One second is subtracted, because `rfc3339` rounds down to whole seconds. The result is never negative, and assumes
    that the writer's clock agrees with this machine's. Raises `ValueError` for an invalid timestamp.
    """
    at = datetime.fromisoformat(written)  # much faster than `strptime`
    return max(0.0, time.time() - (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp() - 1.0)
