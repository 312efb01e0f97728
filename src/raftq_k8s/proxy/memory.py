"""Applies `memory_rules` to the sockets of all ports together."""

import asyncio
import socket
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from raftq_k8s.proxy import buffers, memory_rules
from raftq_k8s.proxy.memory_rules import BASE_BYTES, Budget, Holding, Rate

_CHECK_INTERVAL_S = 0.5
_CGROUPS = Path("/sys/fs/cgroup")
_NO_LIMIT_BYTES = 1 << 60
"""Version 1 of cgroups reports a number above this if there is no limit."""


def container_limit_bytes(cgroups: Path = _CGROUPS) -> int | None:
    """Return the memory limit of this container, or `None` if it has none or this is no container."""
    for name in "memory.max", "memory/memory.limit_in_bytes":
        with suppress(OSError, ValueError):
            if (limit := int((cgroups / name).read_text())) < _NO_LIMIT_BYTES:
                return limit
    return None


class Connection(Protocol):
    silent_s: float | None

    def held_bytes(self) -> int: ...

    def apply_locks(self) -> None: ...

    def report_slowed(self) -> None: ...

    def close_for_memory(self) -> None: ...


class ReceiveBuffer:
    """The buffer of one direction that has been active."""

    def __init__(self, connection: Connection, source: socket.SocketType) -> None:
        self.connection = connection
        self.socket = source
        self.round_trip_us = buffers.round_trip_us(source)
        self.rate = Rate(0.0, 0.0)
        self.size_bytes = BASE_BYTES
        self.owed_bytes = 0
        """A size that the buffer did not get, or lost. The kernel grows a buffer only for a rate that is new to it."""
        self.locked_for_bytes = 0
        """What the sender may still send on a window that exceeds the buffer, which stays locked until then."""

    @property
    def has_stalled(self) -> bool:
        return (self.connection.silent_s or 0.0) >= memory_rules.STALLED_S


class SharedMemory:
    def __init__(self, budget: Budget, connections: Collection[Connection], max_connections: int) -> None:
        """The caller keeps `connections` up to date."""
        self.budget = budget
        self.available_bytes = budget.supply_bytes
        self.chunk_bytes = budget.chunk_bytes(0)
        self.locks_all = False
        self._connections = connections
        self._reserved_connections = min(max_connections, memory_rules.RESERVED_CONNECTIONS)
        self._extra_connections = 0
        """The number of extra connections that `budget` allows for."""
        self._active: dict[ReceiveBuffer, int] = {}
        """What each buffer has taken from the supply."""
        self._idle: dict[ReceiveBuffer, int] = {}
        """The sizes of the buffers that have grown and take nothing, in the order in which they became idle."""
        self._stalled: list[ReceiveBuffer] = []
        """The active buffers whose connections had stalled at the last check. The largest is last."""
        self._blocked: dict[socket.SocketType, Connection] = {}

    def set_blocked(self, connection: Connection, sink: socket.SocketType, is_blocked: bool) -> None:
        if is_blocked:
            self._blocked[sink] = connection
        else:
            del self._blocked[sink]
        self.chunk_bytes = self.budget.chunk_bytes(len(self._blocked))

    def stays_locked(self, buffer: ReceiveBuffer | None) -> bool:
        return self.locks_all or (buffer is not None and buffer.locked_for_bytes > 0)

    def needs_lock_for_reading(self, buffer: ReceiveBuffer | None) -> bool:
        """Return whether the caller must lock a buffer while it reads, so that the kernel does not enlarge it."""
        if not buffers.ARE_RESIZABLE or self.stays_locked(buffer):
            return False
        return buffer is None or not self._may_grow(buffer)

    def count(self, buffer: ReceiveBuffer, carried_bytes: int) -> None:
        """Count bytes that were just read from a buffer, and review its size."""
        buffer.rate = buffer.rate.after(carried_bytes, time.monotonic())
        if buffers.ARE_RESIZABLE:
            self._accept_size(buffer)
            self._grow(buffer)
            if self.stays_locked(buffer):
                window_bytes = buffer.locked_for_bytes - carried_bytes
                buffer.locked_for_bytes = window_bytes if window_bytes > buffer.size_bytes else 0
                buffers.set_locked(buffer.socket, self.stays_locked(buffer))
                buffer.connection.report_slowed()
        if memory_rules.are_chunks_too_small(self.chunk_bytes, buffer.rate):
            buffer.connection.report_slowed()

    def release(self, buffer: ReceiveBuffer) -> None:
        self.available_bytes += self._active.pop(buffer, 0)
        self._idle.pop(buffer, None)

    def check(self, now: float) -> None:
        """Apply the rules that depend on all connections together."""
        self._book_extra_connections()
        blocked = {each: Holding(each.held_bytes(), each.silent_s or 0.0) for each in {*self._blocked.values()}}
        for connection in memory_rules.connections_to_close(blocked, self.budget):
            connection.close_for_memory()
        for buffer in [each for each in self._active if now - each.rate.measured_at >= memory_rules.IDLE_S]:
            if buffer.connection not in blocked and not buffers.usage(buffer.socket).received_bytes:
                self.release(buffer)
                self._idle[buffer] = buffer.size_bytes
        free_slots = max(0, self._reserved_connections - len(self._connections))
        for buffer in memory_rules.windows_to_revoke(self._idle, self.available_bytes, free_slots):
            self._revoke_window(buffer)
        stalled = (each for each in self._active if each.connection in blocked and each.has_stalled)
        self._stalled = sorted(stalled, key=lambda each: each.size_bytes)
        if self._extra_connections and self.available_bytes < 0:
            self._end_overdraft()
        is_crowded = len(self._connections) > free_slots
        locks_all = is_crowded and self.budget.is_used_up(self.available_bytes, was_used_up=self.locks_all)
        if locks_all != self.locks_all:
            self.locks_all = locks_all
            for connection in self._connections:
                connection.apply_locks()

    async def keep_checking(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            self.check(time.monotonic())

    def _book_extra_connections(self) -> None:
        extra_connections = max(0, len(self._connections) - self._reserved_connections)
        budget = self.budget.after_opening(extra_connections - self._extra_connections)
        self.available_bytes += budget.supply_bytes - self.budget.supply_bytes
        self.budget = budget
        self._extra_connections = extra_connections

    def _end_overdraft(self) -> None:
        """Reclaim memory that buffers got before the extra connections needed it."""
        while self._stalled and self.available_bytes < 0:
            if (buffer := self._stalled.pop()) in self._active:
                buffer.connection.close_for_memory()
        for buffer in sorted(self._active, key=lambda each: each.size_bytes, reverse=True):
            if self.available_bytes >= 0:
                break
            self._revoke_window(buffer)

    def _may_grow(self, buffer: ReceiveBuffer) -> bool:
        return memory_rules.may_grow(buffer.size_bytes, buffer.round_trip_us, self.available_bytes)

    def _accept_size(self, buffer: ReceiveBuffer) -> None:
        """Book the size that the kernel has chosen, or undo growth that short messages have caused without a lock."""
        usage = buffers.usage(buffer.socket)
        if usage.size_bytes != buffer.size_bytes:
            is_welcome = self._may_grow(buffer) and not buffer.rate.is_trickle
            must_stand = is_welcome or usage.received_bytes > buffer.size_bytes
            buffer.size_bytes = usage.size_bytes if must_stand else buffers.resize(buffer.socket, buffer.size_bytes)
        self._book(buffer)

    def _grow(self, buffer: ReceiveBuffer) -> None:
        """Enlarge a buffer that the kernel does not. If the supply is short, close stalled connections or report it."""
        wanted = max(memory_rules.least_size(buffer.rate, buffer.round_trip_us), buffer.owed_bytes)
        if memory_rules.is_held_back(buffer.size_bytes, buffer.rate, buffer.round_trip_us):
            if memory_rules.can_use_more(buffer.size_bytes, buffer.round_trip_us) and not self._may_grow(buffer):
                wanted = buffer.owed_bytes = max(wanted, 2 * buffer.size_bytes)
            if memory_rules.is_worth_growing(buffer.size_bytes, wanted) and not self._make_room(buffer):
                buffer.connection.report_slowed()
        size = memory_rules.affordable_size(buffer.size_bytes, wanted, self.available_bytes)
        if memory_rules.is_worth_growing(buffer.size_bytes, size):
            buffer.size_bytes = buffers.resize(buffer.socket, size)
            if size == wanted:
                buffer.owed_bytes = 0
            self._book(buffer)

    def _make_room(self, buffer: ReceiveBuffer) -> bool:
        """Close stalled connections until `buffer` can double. Return whether it can."""
        while not memory_rules.can_double(buffer.size_bytes, self.available_bytes):
            if not self._stalled:
                return False
            other = self._stalled.pop()
            if other in self._active and other.has_stalled and other.connection is not buffer.connection:
                other.connection.close_for_memory()
        return True

    def _book(self, buffer: ReceiveBuffer) -> None:
        self.release(buffer)
        if (growth_bytes := buffer.size_bytes - BASE_BYTES) > 0:
            self._active[buffer] = growth_bytes
            self.available_bytes -= growth_bytes

    def _revoke_window(self, buffer: ReceiveBuffer) -> None:
        """Shrink and lock a buffer if it is empty. A sender that then uses the former window must retransmit."""
        if buffers.usage(buffer.socket).received_bytes:
            self._book(buffer)
            return
        self.release(buffer)
        buffer.owed_bytes = max(buffer.owed_bytes, buffer.size_bytes)
        buffer.locked_for_bytes = max(buffer.locked_for_bytes, buffer.size_bytes)
        buffer.size_bytes = buffers.resize(buffer.socket, BASE_BYTES)
        buffers.set_locked(buffer.socket, True)
