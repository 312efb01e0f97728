"""The monotonic clock for leases and timeouts. It keeps running while the machine is suspended.

All processes on a machine share this clock, so they can exchange its timestamps.
"""

import sys
import time


def boottime() -> float:
    """Return the milliseconds since the machine started."""
    if sys.platform == "win32":
        return time.monotonic() * 1000.0
    return time.clock_gettime(_CLOCK) * 1000.0


_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", None) or getattr(time, "CLOCK_MONOTONIC", 0)
"""ID of a monotonic clock that keeps running during suspend: `CLOCK_BOOTTIME`, or `CLOCK_MONOTONIC` on macOS."""
