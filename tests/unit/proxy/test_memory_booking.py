"""How `SharedMemory` books buffers and connections. The tests play the kernel, so that each size is exact."""

from dataclasses import dataclass

import pytest

from raftq_k8s.proxy import buffers
from raftq_k8s.proxy.memory import ReceiveBuffer, SharedMemory
from raftq_k8s.proxy.memory_rules import (
    ACTIVE_BYTES,
    BASE_BYTES,
    MAX_CONNECTIONS,
    RESERVED_CONNECTIONS,
    STALLED_S,
    USUAL_BYTES,
    Budget,
)

MIB = 1 << 20
NEAR_US, DISTANT_US = 20, 50_000
BUDGET = Budget.within(2048 * MIB, MAX_CONNECTIONS)
EXTRA_BYTES = BUDGET.supply_bytes - BUDGET.after_opening(1).supply_bytes


@dataclass(eq=False)
class PlayedConnection:
    """A connection that is also its own socket."""

    memory: SharedMemory
    round_trip_us: int = DISTANT_US
    size_bytes: int = BASE_BYTES
    received_bytes: int = 0
    silent_s: float | None = None
    is_locked: bool = False
    is_slowed: bool = False
    is_closed: bool = False

    def __post_init__(self):
        self.buffer = ReceiveBuffer(self, self)
        self.buffer.size_bytes = self.size_bytes

    def carry(self, count):
        self.memory.count(self.buffer, count)

    def held_bytes(self):
        return self.received_bytes

    def apply_locks(self):
        self.is_locked = self.memory.stays_locked(self.buffer)

    def report_slowed(self):
        self.is_slowed = True

    def close_for_memory(self):
        self.is_closed = True
        self.memory.release(self.buffer)


@pytest.fixture(autouse=True)
def kernel(monkeypatch):
    def resize(connection, size_bytes):
        connection.size_bytes = size_bytes
        return size_bytes

    monkeypatch.setattr(buffers, "ARE_RESIZABLE", True)
    monkeypatch.setattr(buffers, "resize", resize)
    monkeypatch.setattr(buffers, "round_trip_us", lambda each: each.round_trip_us)
    monkeypatch.setattr(buffers, "set_locked", lambda each, is_locked: setattr(each, "is_locked", is_locked))
    monkeypatch.setattr(buffers, "usage", lambda each: buffers.Usage(each.size_bytes, each.received_bytes, 0))


@pytest.fixture
def connections():
    return []


@pytest.fixture
def memory(connections):
    return SharedMemory(BUDGET, connections, MAX_CONNECTIONS)


def check_with(count, memory, connections):
    """Run a check while so many connections are open, at a time at which no active buffer has become idle."""
    connections[:] = [PlayedConnection(memory)] * count
    memory.check(0)


def active(memory, size_bytes, **state):
    connection = PlayedConnection(memory, size_bytes=size_bytes, **state)
    connection.carry(ACTIVE_BYTES)
    return connection


@pytest.mark.parametrize(
    ("round_trip_us", "carried_bytes", "received_bytes", "stands"),
    [
        pytest.param(DISTANT_US, 100_000, 0, True, id="useful"),
        pytest.param(DISTANT_US, ACTIVE_BYTES, 0, False, id="trickle"),
        pytest.param(NEAR_US, 100_000, 0, False, id="near"),
        pytest.param(NEAR_US, 100_000, USUAL_BYTES, False, id="data fits"),
        pytest.param(NEAR_US, 100_000, USUAL_BYTES + 1, True, id="data does not fit"),
    ],
)
def test_growth_by_the_kernel_is_undone_unless_it_is_useful_or_holds_data(
    memory, round_trip_us, carried_bytes, received_bytes, stands
):
    connection = PlayedConnection(memory, round_trip_us, USUAL_BYTES, received_bytes)
    connection.size_bytes = MIB
    connection.carry(carried_bytes)
    expected = MIB if stands else USUAL_BYTES
    assert connection.size_bytes == expected
    assert memory.available_bytes == BUDGET.supply_bytes - (expected - BASE_BYTES)


@pytest.mark.parametrize(
    ("round_trip_us", "is_short", "is_owed"),
    [(DISTANT_US, True, True), (DISTANT_US, False, False), (NEAR_US, True, False), (NEAR_US, False, False)],
)
def test_proxy_doubles_a_buffer_later_only_if_the_shortage_held_back_a_distant_sender(
    memory, round_trip_us, is_short, is_owed
):
    connection = active(memory, MIB, round_trip_us=round_trip_us)
    if is_short:
        memory.available_bytes = 0
    connection.carry(1000 * MIB)
    assert (connection.size_bytes, connection.is_slowed) == (MIB, is_owed)
    memory.available_bytes = BUDGET.supply_bytes
    connection.carry(ACTIVE_BYTES)
    assert connection.size_bytes == (2 * MIB if is_owed else MIB)


def test_buffer_is_owed_its_size_until_it_has_all_of_it(memory):
    connection = PlayedConnection(memory)
    connection.buffer.owed_bytes = 4 * MIB
    memory.available_bytes = 4 * MIB
    connection.carry(ACTIVE_BYTES)
    assert (connection.size_bytes, connection.buffer.owed_bytes) == (BASE_BYTES + MIB, 4 * MIB)
    memory.available_bytes = BUDGET.supply_bytes
    connection.carry(ACTIVE_BYTES)
    assert (connection.size_bytes, connection.buffer.owed_bytes) == (4 * MIB, 0)


def test_only_extra_connections_take_from_the_supply_and_only_while_they_are_open(memory, connections):
    for count, extra in (RESERVED_CONNECTIONS, 0), (RESERVED_CONNECTIONS + 10, 10), (RESERVED_CONNECTIONS + 3, 3):
        check_with(count, memory, connections)
        assert memory.available_bytes == BUDGET.supply_bytes - extra * EXTRA_BYTES
    check_with(1, memory, connections)
    assert (memory.available_bytes, memory.budget) == (BUDGET.supply_bytes, BUDGET)


def test_idle_connections_at_the_highest_limit_leave_the_buffers_unlocked(memory, connections):
    check_with(MAX_CONNECTIONS, memory, connections)
    assert (memory.available_bytes, memory.locks_all) == (80 * MIB, False)


@pytest.mark.parametrize(("count", "is_revoked"), [(100, False), (RESERVED_CONNECTIONS, True), (5000, True)])
def test_idle_window_cannot_use_the_memory_of_extra_connections_twice(memory, connections, count, is_revoked):
    check_with(count, memory, connections)
    connection = active(memory, MIB)
    memory.available_bytes = BASE_BYTES - MIB
    memory.check(connection.buffer.rate.measured_at + STALLED_S)
    assert connection.size_bytes == (BASE_BYTES if is_revoked else MIB)


def test_idle_window_stays_beside_extra_connections_while_it_fits_into_the_supply(memory, connections):
    check_with(MAX_CONNECTIONS, memory, connections)
    connection = active(memory, MIB)
    memory.check(connection.buffer.rate.measured_at + STALLED_S)
    assert connection.size_bytes == MIB


@pytest.mark.parametrize(
    ("extra", "is_closed", "revoked_mib"), [(0, False, []), (1, True, []), (20, True, [3]), (60, True, [2, 3])]
)
def test_extra_connections_get_their_memory_from_stalled_connections_and_then_from_the_largest_empty_buffers(
    memory, connections, extra, is_closed, revoked_mib
):
    stalled = active(memory, MIB, received_bytes=MIB, silent_s=STALLED_S)
    memory.set_blocked(stalled, stalled, True)
    full = active(memory, 4 * MIB, received_bytes=MIB)
    empty = {mib: active(memory, mib * MIB) for mib in (1, 2, 3)}
    memory.available_bytes = -1
    check_with(RESERVED_CONNECTIONS + extra, memory, connections)
    assert stalled.is_closed == is_closed
    assert [mib for mib, each in empty.items() if each.size_bytes == BASE_BYTES] == revoked_mib
    assert (full.size_bytes, full.is_closed) == (4 * MIB, False)
