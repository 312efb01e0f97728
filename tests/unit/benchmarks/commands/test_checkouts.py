"""Tests how the benchmark results of two checkouts are compared."""

from benchmarks.commands.checkouts import Comparison, compared, measured


def puts(per_second: int) -> dict[str, object]:
    return {
        "puts": [
            {"server": "raftq", "clients": 16, "per_second": per_second},
            {"server": "etcd", "clients": 16, "per_second": 1},
        ]
    }


def test_best_turn_of_each_checkout_counts() -> None:
    here = [*measured("puts", puts(900)), *measured("puts", puts(800))]
    there = [*measured("puts", puts(500)), *measured("puts", puts(1000))]
    assert compared(here, there) == [Comparison("puts per second, 16 clients", 900, 1000, 0.9)]


def test_lower_is_better_for_times_and_memory() -> None:
    idle = [
        {"profile": "fast", "rss_mib": 50.0},
        {"profile": "fast", "rss_mib": 52.0},
        {"profile": "steady", "rss_mib": 99.0},
    ]
    here = [*measured("failover", {"failover": {"median_s": 0.3}}), *measured("idle", {"idle": idle})]
    there = [
        *measured("failover", {"failover": {"median_s": 0.2}}),
        *measured("failover", {"failover": {"median_s": 0.4}}),
    ]
    assert compared(here, there) == [Comparison("failover median, s", 0.3, 0.2, 1.5)]
