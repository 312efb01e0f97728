"""Applies `memory_rules` to the sockets of all ports together."""

import asyncio
import socket
import time
from collections import OrderedDict
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from raftq_k8s.proxy import buffers, memory_rules
from raftq_k8s.proxy.memory_rules import BASE_BYTES, Budget, Holding, Rate

_CHECK_INTERVAL_S = 0.5
_CANDIDATES_PER_REVIEW = 32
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

    def report_slowed(self) -> None: ...

    def close_for_memory(self) -> None: ...


class ReceiveBuffer:
    """The buffer of one direction that has been active."""

    def __init__(self, connection: Connection, source: socket.SocketType) -> None:
        self.connection = connection
        self.socket = source
        self.size_bytes = BASE_BYTES
        self.chosen_bytes = BASE_BYTES
        """The largest size that the kernel has chosen. It chooses again only for a rate that it has not seen yet."""
        self.promised_bytes = 0
        """What the sender may still send on the window that it had when the buffer returned its growth."""
        self.is_locked = False
        self.may_grow = not buffers.ARE_RESIZABLE
        self.carried_bytes = 0
        """The bytes that were received since the last review."""
        self.rate = Rate(0.0, 0.0)
        self.reviewed_at = 0.0

    @property
    def needs_lock_for_reading(self) -> bool:
        return not (self.may_grow or self.is_locked)

    @property
    def has_stalled(self) -> bool:
        return (self.connection.silent_s or 0.0) >= memory_rules.STALLED_S


class SharedMemory:
    def __init__(self, budget: Budget) -> None:
        self.budget = budget
        self.available_bytes = budget.supply_bytes
        self.chunk_bytes = budget.chunk_bytes(0)
        self._grown: OrderedDict[ReceiveBuffer, None] = OrderedDict()
        """The buffers that have a part of the supply. The one that has been quiet for longest is first."""
        self._stalled: list[ReceiveBuffer] = []
        """Those of them that had stalled at the last check. The largest is last."""
        self._blocked: dict[socket.SocketType, Connection] = {}

    def set_blocked(self, connection: Connection, sink: socket.SocketType, is_blocked: bool) -> None:
        if is_blocked:
            self._blocked[sink] = connection
        else:
            del self._blocked[sink]
        self.chunk_bytes = self.budget.chunk_bytes(len(self._blocked))

    def count(self, buffer: ReceiveBuffer, carried_bytes: int) -> None:
        """Count bytes that were read from a buffer. Review its size whenever it has carried half of that size."""
        buffer.carried_bytes += carried_bytes
        if buffer.size_bytes > BASE_BYTES and buffer.carried_bytes < buffer.size_bytes // 2:
            return
        buffer.reviewed_at = time.monotonic()
        buffer.rate = buffer.rate.after(buffer.carried_bytes, buffer.reviewed_at)
        buffer.promised_bytes = max(0, buffer.promised_bytes - buffer.carried_bytes)
        buffer.carried_bytes = 0
        if buffer in self._grown:
            self._grown.move_to_end(buffer)
        if buffers.ARE_RESIZABLE:
            with suppress(OSError):
                self._review(buffer)
        if memory_rules.are_chunks_too_small(self.chunk_bytes, buffer.rate):
            buffer.connection.report_slowed()

    def release(self, buffer: ReceiveBuffer) -> None:
        self._record(buffer, BASE_BYTES)

    def check(self) -> None:
        """Close blocked connections if they hold more than the budget, and find the stalled ones."""
        blocked = {each: Holding(each.held_bytes(), each.silent_s or 0.0) for each in {*self._blocked.values()}}
        for connection in memory_rules.connections_to_close(blocked, self.budget):
            connection.close_for_memory()
        stalled = (each for each in self._grown if each.connection in blocked and each.has_stalled)
        self._stalled = sorted(stalled, key=lambda each: each.size_bytes)

    async def keep_checking(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            self.check()

    def _review(self, buffer: ReceiveBuffer) -> None:
        """Accept the size that the kernel has chosen, or as much of it as the supply allows."""
        usage, round_trip_us = buffers.usage(buffer.socket), buffers.round_trip_us(buffer.socket)
        if buffer.may_grow:  # otherwise only small messages have enlarged it, and it gets its size back
            buffer.chosen_bytes = max(buffer.chosen_bytes, usage.size_bytes)
        wanted = max(memory_rules.wanted_size(buffer.chosen_bytes, buffer.rate, round_trip_us), buffer.promised_bytes)
        size = self._make_room(buffer, wanted, round_trip_us) if wanted > buffer.size_bytes else buffer.size_bytes
        buffer.may_grow = size >= wanted and memory_rules.can_use_more(size, round_trip_us)
        if usage.received_bytes > size:
            size = usage.size_bytes  # a buffer that holds data must not shrink below it
        elif size != usage.size_bytes:
            is_complete = size == buffer.chosen_bytes
            size = buffers.resize(buffer.socket, size)
            buffer.is_locked = False
            if is_complete:  # do not repeat this for the bytes by which the kernel has missed the size
                buffer.chosen_bytes = size
                buffer.promised_bytes = 0
        self._record(buffer, size)
        self._enforce(buffer)

    def _make_room(self, buffer: ReceiveBuffer, wanted_bytes: int, round_trip_us: int) -> int:
        """Take growth back from other buffers until `buffer` can have `wanted_bytes`. Return what it can have."""

        def affordable() -> int:
            return memory_rules.affordable_size(buffer.size_bytes, wanted_bytes, self.available_bytes)

        for _ in range(min(len(self._grown), _CANDIDATES_PER_REVIEW)):
            other = next(iter(self._grown))
            if affordable() == wanted_bytes or buffer.reviewed_at - other.reviewed_at < memory_rules.QUIET_S:
                break
            if buffers.usage(other.socket).received_bytes:
                other.reviewed_at = buffer.reviewed_at  # look at the others before this one again
                self._grown.move_to_end(other)
            else:
                self._take_back(other)
        while affordable() < wanted_bytes and memory_rules.is_held_back(affordable(), buffer.rate, round_trip_us):
            if not self._stalled:
                buffer.connection.report_slowed()
                break
            other = self._stalled.pop()
            if other in self._grown and other.has_stalled and other.connection is not buffer.connection:
                other.connection.close_for_memory()
        return affordable()

    def _take_back(self, buffer: ReceiveBuffer) -> None:
        buffer.promised_bytes = max(buffer.promised_bytes, buffer.size_bytes)
        buffers.resize(buffer.socket, BASE_BYTES)
        buffer.is_locked = False
        self._record(buffer, BASE_BYTES)
        self._enforce(buffer)

    def _enforce(self, buffer: ReceiveBuffer) -> None:
        """Lock a buffer for as long as its window exceeds it. The kernel would otherwise enlarge it for that window."""
        if buffer.is_locked != (buffer.promised_bytes > buffer.size_bytes):
            buffer.is_locked = not buffer.is_locked
            buffers.set_locked(buffer.socket, buffer.is_locked)

    def _record(self, buffer: ReceiveBuffer, size_bytes: int) -> None:
        self.available_bytes -= size_bytes - buffer.size_bytes
        buffer.size_bytes = size_bytes
        if size_bytes > BASE_BYTES:
            self._grown[buffer] = None
        else:
            self._grown.pop(buffer, None)
