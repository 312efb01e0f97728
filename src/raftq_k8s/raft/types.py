"""Types that give a meaning to an `int`, `str` or `float`."""

from typing import NewType, TypeAlias

Term = NewType("Term", int)
Index = NewType("Index", int)
"""Position of an entry in the log. The first entry has index 1."""

Generation = NewType("Generation", int)
"""Number of times a volume has been opened. Of two processes on one volume, the later one has the higher generation."""

TransferId = NewType("TransferId", int)
"""Sequence number of a leadership transfer within one leader's term."""

MemberId = NewType("MemberId", str)
"""Name of a member. Stable across restarts and address changes: `NAME-0` in a StatefulSet."""

ClusterId = NewType("ClusterId", str)
Incarnation = NewType("Incarnation", str)
"""Random identity of a volume. A member that lost its volume returns under the same name with a new incarnation."""

BootId = NewType("BootId", str)
"""Random identity of a process."""

Milliseconds: TypeAlias = float
Instant: TypeAlias = float
"""Milliseconds on the caller's monotonic clock. The origin is arbitrary."""

NEVER: Instant = float("-inf")
FOREVER: Instant = float("inf")

NO_INDEX = Index(0)
"""The position before the first entry."""

NO_TERM = Term(0)

NO_TRANSFER = TransferId(0)
"""Stands for no leadership transfer. It is lower than every transfer id."""

MAX_TERM_JUMP = 1 << 32
"""Maximum step from the current term to a term observed outside of Raft, for example in a pod annotation. Without it,
anyone who can edit a pod could exhaust the range of terms."""
