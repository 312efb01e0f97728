"""The result of a run, as JSON and as Markdown tables that fit 80 columns."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median

import msgspec

from benchmarks.cluster_failover.contender import MAIN_ROUTE, RAFTQ_ROUTES
from benchmarks.cluster_failover.outcomes import Cost, Round
from tests.support.cluster.raftq_release import NAME


class Spread(msgspec.Struct):
    median: float
    worst: float
    values: list[float]


class Summary(msgspec.Struct):
    """The fields of `Outcome` over all rounds on one route, and after a crash also those of `Crash`."""

    moved_s: Spread
    failing_s: Spread
    failed: Spread
    disrupted_s: Spread
    successor_s: Spread | None = None
    failed_later: Spread | None = None


class EventResult(msgspec.Struct):
    title: str
    first_figure: str
    """The meaning of `moved_s`."""
    contenders: dict[str, Summary] = {}
    left_out: str | None = None
    """The reason why the event was not measured."""
    routes: dict[str, Summary] = {}
    """raftq's figures on each of its routes, from the same rounds."""

    def add(self, rounds: Mapping[str, Sequence[Mapping[str, Round]]]) -> None:
        """Add the rounds of some contenders, each of which has the figures by route."""
        for name, found in rounds.items():
            self.contenders[name] = summary([each[MAIN_ROUTE] for each in found])
            if name == NAME:
                self.routes = {route: summary([each[route] for each in found]) for route in RAFTQ_ROUTES}


class Report(msgspec.Struct):
    image: str
    kubernetes: str
    contenders: dict[str, str]
    """The heading of each contender's column."""
    events: dict[str, EventResult] = {}
    idle: dict[str, dict[str, float]] = {}
    """The fields of `Cost` by contender."""

    def add_idle(self, costs: Mapping[str, Cost]) -> None:
        for name, cost in costs.items():
            self.idle[name] = {field: round(value, 1) for field, value in cost._asdict().items()}


def summary(rounds: Sequence[Round]) -> Summary:
    figures = [(*each.outcome, *(each.crash or ())) for each in rounds]
    return Summary(*map(_spread, zip(*figures, strict=True)))


def _spread(column: Iterable[float]) -> Spread:
    values = [round(value, 3) for value in column]
    return Spread(round(median(values), 3), max(values), values)


def table(report: Report) -> str:
    """Return the comparison of the contenders, that of raftq's routes after a crash, and notes on missing events."""
    notes = [f"{each.title}: left out ({each.left_out})" for each in report.events.values() if each.left_out]
    parts = _markdown(_contender_rows(report)), _markdown(_route_rows(report)), "\n".join(notes)
    return "\n\n".join(filter(None, parts))


def _contender_rows(report: Report) -> list[list[str]]:
    rows, blank = [["Median, worst", *report.contenders.values()]], [""] * len(report.contenders)
    for event in report.events.values():
        if event.left_out:
            continue
        found = [event.contenders[name] for name in report.contenders]
        rows += [
            [event.title, *(f"{len(each.failed.values)}x" for each in found)],
            ["- requests fail or wait for", *(_seconds(each.disrupted_s) for each in found)],
            ["- failed requests", *(_count(each.failed) for each in found)],
            [f"- {event.first_figure}", *(_seconds(each.moved_s) for each in found)],
        ]
    if report.idle:
        rows.append(["Idle", *blank])
        for title, field, unit in (
            ("API requests a minute", "requests_per_minute", ""),
            ("of which writes", "writes_per_minute", ""),
            ("memory in each pod", "memory_mib", " MiB"),
            ("of which the proxy", "proxy_memory_mib", " MiB"),
        ):
            rows.append([f"- {title}", *(f"{report.idle[name][field]:.0f}{unit}" for name in report.contenders)])
    return rows


def _route_rows(report: Report) -> list[list[str]]:
    rows = [["raftq: median, worst", *RAFTQ_ROUTES.values()]]
    for event in report.events.values():
        found = list(event.routes.values())
        if not any(each.successor_s for each in found):
            continue
        rows += [
            [event.title, *(f"{len(each.failed.values)}x" for each in found)],
            ["- successor answers in", *(_seconds(each.successor_s, 2) for each in found if each.successor_s)],
            ["- requests fail for", *(_seconds(each.failing_s, 2) for each in found)],
            ["- failed requests", *(_count(each.failed) for each in found)],
            ["- of which after exit", *(_count(each.failed_later) for each in found if each.failed_later)],
        ]
    return rows


def _markdown(rows: Sequence[Sequence[str]]) -> str:
    """Return a table whose heading is the first row, or nothing if there is no other row."""
    heading, *body = rows
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = heading, ["-" * width for width in widths], *body
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines) if body else ""


def _seconds(spread: Spread, digits: int = 1) -> str:
    return f"{spread.median:.{digits}f}, {spread.worst:.{digits}f} s"


def _count(spread: Spread) -> str:
    return f"{spread.median:g}, {spread.worst:g}"
