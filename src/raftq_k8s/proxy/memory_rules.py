"""Decides how the connections share the container's memory. This module reads no clock and does no I/O.

A container's memory limit includes its socket buffers. They also fill while the proxy cannot run, and TCP cannot
retract a window, so a receive buffer counts with its size and not with its content.

1. Every direction of a connection has a receive buffer of `BASE_BYTES`. That is enough for a sender on the same node,
   and for the first round trip of any other.
2. The kernel enlarges the buffer of an active direction as it does without a proxy, for as long as that can make
   the sender faster. The growth comes from a supply that all connections share.
3. When the supply runs short, quiet directions return their growth. If that is not enough, stalled connections that
   have some are closed. Only then does an active direction get less than the kernel has chosen.
4. A direction whose receiver does not keep up is *blocked*, and holds one more chunk. Chunks are smaller while many
   directions are blocked.
5. Small segments can take more memory than their window, and a small container has no room for all base buffers. If
   the blocked connections really hold more than the budget, some are closed, beginning with the stalled ones.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple, Self, TypeVar

DEFAULT_LIMIT_BYTES = 512 << 20
"""The chart's memory limit, which also applies to a proxy without one."""
BASE_BYTES = 30 << 10
"""Half of a new buffer is its window, which must hold the 10 segments with which a sender starts."""
ACTIVE_BYTES = 8 << 10
"""A direction is active once it has carried this much. The kernel does not enlarge a buffer for less."""
USUAL_BYTES = 128 << 10
"""The size with which Linux starts a buffer. A sender on another node gets it as soon as it is active."""
MIN_CHUNK_BYTES = 4 << 10
MAX_CHUNK_BYTES = 128 << 10
QUIET_S = 1.0
"""A direction is quiet once it has needed this long for half of its buffer. Its window is then not what limits it."""
STALLED_S = 10.0

_PROCESS_BYTES = 96 << 20
"""The process, and the kernel's own structures for all its sockets."""
_DIRECTION_BYTES = BASE_BYTES + MIN_CHUNK_BYTES + (2 << 10)
"""The last term allows for the kernel's headers and for a small message behind the chunk."""
_USABLE_BYTES_PER_US = 2048
"""Twice the rate at which one core can forward."""
_FAST_BYTES_PER_S = 1 << 20
_FAST_SENDER_BYTES = 256 << 10
"""The buffer with which a fast sender keeps sending while the proxy waits for a processor."""
_WAKE_UP_US = 1000
_EFFICIENT_CHUNK_BYTES = 16 << 10

_Connection = TypeVar("_Connection")


class Budget(NamedTuple):
    limit_bytes: int
    total_bytes: int
    """What all connections together may hold."""
    supply_bytes: int
    """What all receive buffers together may have beyond `BASE_BYTES`."""
    chunks_bytes: int
    """Divided among the blocked directions. Those that blocked earlier keep larger chunks: at most 4 times this."""

    @classmethod
    def within(cls, limit_bytes: int, max_connections: int) -> Self:
        total = max(limit_bytes - _PROCESS_BYTES, limit_bytes // 4)
        shared = max(total - 2 * max_connections * _DIRECTION_BYTES, total * 3 // 10)
        return cls(limit_bytes, total, supply_bytes=shared * 5 // 8, chunks_bytes=shared // 10)

    def chunk_bytes(self, blocked_directions: int) -> int:
        """Return how much to read at once."""
        return max(MIN_CHUNK_BYTES, min(self.chunks_bytes // (blocked_directions + 1), MAX_CHUNK_BYTES))


class Rate(NamedTuple):
    """The rate of a direction, averaged over about a second."""

    bytes_per_s: float
    measured_at: float

    def after(self, carried_bytes: int, now: float) -> "Rate":
        return Rate(self.bytes_per_s * math.exp(self.measured_at - now) + carried_bytes, now)


def can_use_more(size_bytes: int, round_trip_us: int) -> bool:
    """Return whether the kernel may enlarge a buffer whose sender is `round_trip_us` away.

    Linux would give several MiB even to an application in the same pod. The application is no faster for it, and may
    time out because it sees the pace of a slow client too late.
    """
    return round_trip_us * _USABLE_BYTES_PER_US >= max(2 * size_bytes, USUAL_BYTES)


def wanted_size(chosen_bytes: int, rate: Rate, round_trip_us: int) -> int:
    """Return the size for an active buffer. `chosen_bytes` is the largest one that the kernel has chosen for it."""
    if rate.bytes_per_s >= _FAST_BYTES_PER_S:
        return max(chosen_bytes, _FAST_SENDER_BYTES)
    return max(chosen_bytes, USUAL_BYTES if can_use_more(BASE_BYTES, round_trip_us) else BASE_BYTES)


def is_held_back(size_bytes: int, rate: Rate, round_trip_us: int) -> bool:
    """Return whether the buffer may limit the rate. TCP carries one window, about half of it, per round trip."""
    return rate.bytes_per_s * (round_trip_us + _WAKE_UP_US) / 1e6 >= size_bytes / 4


def are_chunks_too_small(chunk_bytes: int, rate: Rate) -> bool:
    """Return whether a direction is so fast that the CPU time for its small chunks may limit it."""
    return chunk_bytes < _EFFICIENT_CHUNK_BYTES and rate.bytes_per_s >= _FAST_BYTES_PER_S


def affordable_size(size_bytes: int, wanted_bytes: int, available_bytes: int) -> int:
    """Return how far a buffer may grow. No buffer gets more than a quarter of the rest, so that some always remains."""
    return max(size_bytes, min(wanted_bytes, BASE_BYTES + (size_bytes - BASE_BYTES + available_bytes) // 4))


class Holding(NamedTuple):
    held_bytes: int
    silent_s: float


def connections_to_close(blocked: Mapping[_Connection, Holding], budget: Budget) -> list[_Connection]:
    """Return the connections that must go for the rest to fit: those without progress, and the largest first."""
    excess_bytes = sum(each.held_bytes for each in blocked.values()) - budget.total_bytes
    closed: list[_Connection] = []
    if excess_bytes > 0:
        for connection in sorted(blocked, key=lambda each: (not blocked[each].silent_s, -blocked[each].held_bytes)):
            closed.append(connection)
            if (excess_bytes := excess_bytes - blocked[connection].held_bytes) <= 0:
                break
    return closed
