"""The budget, and who gets or loses a part of it."""

import pytest
import yaml

from raftq_k8s.proxy.memory import container_limit_bytes
from raftq_k8s.proxy.memory_rules import (
    BASE_BYTES,
    DEFAULT_LIMIT_BYTES,
    MAX_CHUNK_BYTES,
    MIN_CHUNK_BYTES,
    RESERVED_CONNECTIONS,
    USUAL_BYTES,
    Budget,
    Holding,
    Rate,
    affordable_size,
    are_chunks_too_small,
    can_use_more,
    connection_limit,
    connections_to_close,
    is_held_back,
    least_size,
    windows_to_revoke,
)
from tests.support.paths import REPOSITORY

MIB = 1 << 20
HEADERS_BYTES = 2 << 10
STRUCTURES_BYTES = 8 << 10
SLOW = Rate(300_000, 0)


def test_proxy_without_a_limit_has_the_budget_of_the_chart():
    limit = yaml.safe_load((REPOSITORY / "deploy/helm/raftq/values.yaml").read_text())["resources"]["limits"]["memory"]
    assert int(limit.removesuffix("Mi")) * MIB == DEFAULT_LIMIT_BYTES


@pytest.mark.parametrize(
    ("limit_mib", "connections"), [(64, 4096), (512, 4096), (513, 4104), (1280, 10_240), (2048, 16_384), (8192, 16_384)]
)
def test_connection_limit_follows_the_memory_limit(limit_mib, connections):
    assert connection_limit(limit_mib * MIB) == connections


@pytest.mark.parametrize("limit_by_files", [448, 4096, 5000, 32_704])
def test_higher_connection_limit_takes_nothing_from_the_budget_for_4096_connections(limit_by_files):
    for limit in range(16 * MIB, 8193 * MIB, 16 * MIB):
        total = max(limit - 96 * MIB, limit // 4)
        shared = max(total - min(4096, limit_by_files) * (72 << 10), total * 3 // 10)
        with_fixed_limit = Budget(limit, total, supply_bytes=shared * 5 // 8, chunks_bytes=shared // 10)
        assert Budget.within(limit, min(connection_limit(limit), limit_by_files)) == with_fixed_limit


@pytest.mark.parametrize("limit_mib", [512, 600, 1024, 1280, 2048, 8192])
@pytest.mark.parametrize("share_of_extra", [0, 0.5, 1])
def test_all_connections_can_stall_with_the_whole_supply_and_none_must_close(limit_mib, share_of_extra):
    most = connection_limit(limit_mib * MIB)
    extra = int(share_of_extra * (most - RESERVED_CONNECTIONS))
    budget = Budget.within(limit_mib * MIB, most).after_opening(extra)
    directions = range(2 * (RESERVED_CONNECTIONS + extra))
    held = budget.supply_bytes + sum(BASE_BYTES + budget.chunk_bytes(each) + HEADERS_BYTES for each in directions)
    assert held <= budget.total_bytes <= (limit_mib - 96) * MIB - extra * STRUCTURES_BYTES
    assert budget.supply_bytes >= 80 * MIB


def test_small_container_still_has_a_supply_and_large_chunks():
    budget = Budget.within(128 * MIB, RESERVED_CONNECTIONS)
    assert 4 * MIB < budget.supply_bytes < budget.total_bytes <= 32 * MIB
    assert budget.chunk_bytes(5) == MAX_CHUNK_BYTES


def test_kernel_may_enlarge_a_buffer_only_as_far_as_the_distance_needs():
    assert not can_use_more(BASE_BYTES, round_trip_us=30)
    assert can_use_more(BASE_BYTES, round_trip_us=200)
    assert not can_use_more(MIB, round_trip_us=200)
    assert can_use_more(32 * MIB, round_trip_us=50_000)


def test_sender_on_the_same_node_gets_a_moderate_buffer_and_only_if_it_is_fast():
    assert least_size(SLOW, round_trip_us=30) == BASE_BYTES
    assert BASE_BYTES < least_size(Rate(100 * MIB, 0), round_trip_us=30) < MIB


def test_trickle_of_messages_keeps_the_small_buffer_at_any_distance():
    assert least_size(Rate(9000, 0), round_trip_us=50_000) == BASE_BYTES < least_size(SLOW, round_trip_us=50_000)


@pytest.mark.parametrize(("count", "size"), [(2000, USUAL_BYTES), (1200, 6 * MIB)])
def test_many_idle_connections_keep_their_windows(count, size):
    assert windows_to_revoke(dict.fromkeys(range(count), size), 80 * MIB, RESERVED_CONNECTIONS - count) == []


def test_oldest_idle_windows_are_revoked_at_the_connection_limit():
    idle = dict.fromkeys("abc", USUAL_BYTES)
    assert windows_to_revoke(idle, available_bytes=USUAL_BYTES, free_slots=0) == ["a", "b"]


def test_rate_follows_the_last_second():
    rate = Rate(0, 0)
    for step in range(500):
        rate = rate.after(1000, step / 100)
    assert rate.bytes_per_s == pytest.approx(100_000, rel=0.05)
    assert rate.after(1000, 60).bytes_per_s == pytest.approx(1000)


def test_buffer_holds_back_only_a_sender_that_uses_its_window():
    assert is_held_back(BASE_BYTES, SLOW, round_trip_us=50_000)
    assert not is_held_back(BASE_BYTES, SLOW, round_trip_us=1000)
    assert not is_held_back(MIB, SLOW, round_trip_us=50_000)


@pytest.mark.parametrize(
    ("chunk_bytes", "bytes_per_s", "are_too_small"),
    [(MIN_CHUNK_BYTES, MIB, True), (MIN_CHUNK_BYTES, MIB - 1, False), (16 << 10, MIB, False)],
)
def test_small_chunks_slow_down_only_a_fast_direction(chunk_bytes, bytes_per_s, are_too_small):
    assert are_chunks_too_small(chunk_bytes, Rate(bytes_per_s, 0)) == are_too_small


def test_senders_that_want_everything_leave_room_for_the_next_ones():
    available, sizes = 80 * MIB, []
    for _ in range(10):
        sizes.append(affordable_size(BASE_BYTES, 32 * MIB, available))
        available -= sizes[-1] - BASE_BYTES
        assert affordable_size(sizes[-1], 32 * MIB, available) == sizes[-1]
    assert min(sizes) > MIB


def test_overdrawn_supply_shrinks_no_buffer():
    assert affordable_size(MIB, 2 * MIB, -10 * MIB) == MIB


@pytest.mark.parametrize(
    ("total_bytes", "closed"),
    [(17, []), (16, ["stalled"]), (12, ["stalled", "small"]), (10, ["stalled", "small", "moving"])],
)
def test_connections_without_progress_are_closed_first_and_only_as_needed(total_bytes, closed):
    blocked = {"moving": Holding(8, 0), "small": Holding(2, 60), "stalled": Holding(4, 2), "slow": Holding(3, 0)}
    assert connections_to_close(blocked, Budget(0, total_bytes, 0, 0)) == closed


@pytest.mark.parametrize(
    ("name", "text", "limit"),
    [
        ("memory.max", "268435456\n", 256 * MIB),
        ("memory.max", "max\n", None),
        ("memory/memory.limit_in_bytes", "268435456\n", 256 * MIB),
        ("memory/memory.limit_in_bytes", "9223372036854771712\n", None),
        ("cpu.max", "1\n", None),
    ],
)
def test_limit_is_read_from_both_versions_of_cgroups(tmp_path, name, text, limit):
    (tmp_path / "memory").mkdir()
    (tmp_path / name).write_text(text)
    assert container_limit_bytes(tmp_path) == limit
