"""The clock for leases and timeouts. It keeps running while the machine is suspended, and is never set.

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
"""The clock to read. macOS lacks `CLOCK_BOOTTIME`, but its `CLOCK_MONOTONIC` keeps running during sleep."""
