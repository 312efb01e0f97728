"""Decides when the proxy gives up on a silent connection. This module reads no clock and does no I/O.

1. While the application keeps its socket open, it decides how long the connection lasts, as it would without the proxy.
   A response may therefore begin long after the client's half-close.
2. Once the application has closed or reset its socket, or has vanished, only the proxy can free the connection. It
   does so after `ABANDONED_S` of silence.
3. At the connection limit, a new client replaces a connection that is probably abandoned, in the order of `Phase`.
"""

import math
from enum import IntEnum

ABANDONED_S = 60.0


class Phase(IntEnum):
    LEADER_CLOSED = 0
    """The client has been sent the whole response, and the end of the stream."""
    LEADER_FAILED = 1
    """The connection to the leader has failed, and the client has not read the remaining bytes."""
    CLIENT_CLOSED = 2
    """The client has half-closed. It may be waiting for a response, or it may be gone."""
    CLIENT_STALLED = 3
    """The client does not read."""
    OPEN = 4


_REPLACEABLE_AFTER_S = {
    Phase.LEADER_CLOSED: 0.0,
    Phase.LEADER_FAILED: 10.0,
    Phase.CLIENT_CLOSED: 10.0,
    Phase.CLIENT_STALLED: ABANDONED_S,
    Phase.OPEN: math.inf,
}


def is_abandoned(phase: Phase, silent_s: float) -> bool:
    """Return whether a connection must be closed even though the proxy is below its limit."""
    return phase in (Phase.LEADER_CLOSED, Phase.LEADER_FAILED) and silent_s >= ABANDONED_S


def is_replaceable(phase: Phase, silent_s: float) -> bool:
    """Return whether a connection may be closed to make room for a new client."""
    return silent_s >= _REPLACEABLE_AFTER_S[phase]
