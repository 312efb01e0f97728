"""Compares the figures of the three routes with the goals, and formats them as tables. This module does no I/O."""

from collections.abc import Mapping, Sequence
from statistics import median

import msgspec

from benchmarks.proxy.harness import DIRECT, HAPROXY, RAFTQ, ROUTES

MIN_SHARE_OF_HAPROXY = 0.85
MAX_EXTRA_CATCH_UP_S = 0.5


class Situation(msgspec.Struct):
    traffic: str
    rtt_ms: int
    idle_connections: int


class RateRow(msgspec.Struct):
    situation: Situation
    mb_per_second: dict[str, float]
    """The median of the rounds on each route."""
    rounds_mb_per_second: dict[str, list[float]]
    share_of_haproxy: float
    meets_goal: bool


class CatchUpRow(msgspec.Struct):
    situation: Situation
    slowest_s: dict[str, float | None]
    """The time of the slowest subscriber on each route, or `None` if a subscriber lost messages."""
    subscribers_s: dict[str, list[float | None]]
    extra_s: float | None
    """The time through the proxy minus the direct one."""
    meets_goal: bool


class SlowReaderRow(msgspec.Struct):
    situation: Situation
    kb_per_second: dict[str, float]
    """The sum of the readers' rates on each route."""
    completed: dict[str, list[bool]]
    """Whether each reader got the whole file, from the slowest to the fastest."""
    share_of_haproxy: float
    meets_goal: bool


class TrafficResults(msgspec.Struct):
    rates: list[RateRow] = []
    catch_ups: list[CatchUpRow] = []
    slow_readers: list[SlowReaderRow] = []


def rate_row(situation: Situation, bytes_per_second: Mapping[str, Sequence[float]]) -> RateRow:
    """Evaluate the rounds of each route."""
    medians = {route: median(bytes_per_second[route]) for route in ROUTES}
    share = medians[RAFTQ] / medians[HAPROXY]
    return RateRow(
        situation,
        mb_per_second={route: round(medians[route] / 1e6, 2) for route in ROUTES},
        rounds_mb_per_second={route: [round(each / 1e6, 2) for each in bytes_per_second[route]] for route in ROUTES},
        share_of_haproxy=round(share, 3),
        meets_goal=share >= MIN_SHARE_OF_HAPROXY,
    )


def catch_up_row(situation: Situation, seconds: Mapping[str, Sequence[float | None]]) -> CatchUpRow:
    """Evaluate the subscribers of each route. `None` stands for a subscriber that lost messages."""
    rounded = {route: [None if each is None else round(each, 3) for each in seconds[route]] for route in ROUTES}
    slowest = {route: _slowest(rounded[route]) for route in ROUTES}
    direct_s, proxied_s = slowest[DIRECT], slowest[RAFTQ]
    extra_s = None if direct_s is None or proxied_s is None else round(proxied_s - direct_s, 3)
    meets_goal = extra_s is not None and extra_s <= MAX_EXTRA_CATCH_UP_S
    return CatchUpRow(situation, slowest, rounded, extra_s, meets_goal)


def slow_reader_row(situation: Situation, readers: Mapping[str, Sequence[tuple[float, bool]]]) -> SlowReaderRow:
    """Evaluate the readers of each route, given the bytes per second of each and whether it got the whole file."""
    rates = {route: sum(rate for rate, _ in readers[route]) for route in ROUTES}
    completed = {route: [is_complete for _, is_complete in readers[route]] for route in ROUTES}
    share = rates[RAFTQ] / rates[HAPROXY]
    return SlowReaderRow(
        situation,
        kb_per_second={route: round(rates[route] / 1e3, 1) for route in ROUTES},
        completed=completed,
        share_of_haproxy=round(share, 3),
        meets_goal=share >= MIN_SHARE_OF_HAPROXY and sum(completed[RAFTQ]) >= sum(completed[DIRECT]),
    )


def format_tables(results: TrafficResults) -> str:
    rates, catch_ups, slow_readers = [], [], []
    for rate in results.rates:
        cells = [f"{rate.mb_per_second[route]:,.2f}" for route in ROUTES]
        rates.append(_line(rate, [*cells, f"{rate.share_of_haproxy:.0%}"]))
    for pause in results.catch_ups:
        figures = [*(pause.slowest_s[route] for route in ROUTES), pause.extra_s]
        catch_ups.append(_line(pause, ["failed" if each is None else f"{each:.2f}" for each in figures]))
    for slow in results.slow_readers:
        cells = [
            f"{slow.kb_per_second[route]:.0f}, {slow.completed[route].count(False)}/{len(slow.completed[route])} cut"
            for route in ROUTES
        ]
        slow_readers.append(_line(slow, [*cells, f"{slow.share_of_haproxy:.0%}"]))
    tables = (
        ("MB/s", "of HAProxy", rates),
        ("seconds to catch up", "minus direct", catch_ups),
        ("kB/s of all readers", "of HAProxy", slow_readers),
    )
    return "\n\n".join(
        "\n".join([_columns(title, "RTT ms", "idle", [*ROUTES, comparison]), *lines])
        for title, comparison, lines in tables
        if lines
    )


def _slowest(seconds: Sequence[float | None]) -> float | None:
    finished = [each for each in seconds if each is not None]
    return max(finished) if len(finished) == len(seconds) else None


def _line(row: RateRow | CatchUpRow | SlowReaderRow, cells: Sequence[str]) -> str:
    situation = row.situation
    line = _columns(situation.traffic, str(situation.rtt_ms), f"{situation.idle_connections:,}", cells)
    return line if row.meets_goal else f"{line}  MISSED"


def _columns(traffic: str, rtt_ms: str, idle: str, cells: Sequence[str]) -> str:
    return f"{traffic:22}{rtt_ms:>7}{idle:>7}" + "".join(f"{cell:>14}" for cell in cells)
