"""The result of a run, as JSON and as a Markdown table that fits 80 columns."""

from collections.abc import Mapping, Sequence
from statistics import median

import msgspec

from benchmarks.cluster_failover.outcomes import Cost, Outcome


class Spread(msgspec.Struct):
    median: float
    worst: float
    values: list[float]


class Summary(msgspec.Struct):
    """The fields of `Outcome` over all rounds of one contender."""

    moved_s: Spread
    failing_s: Spread
    failed: Spread


class EventResult(msgspec.Struct):
    title: str
    first_figure: str
    """The meaning of `moved_s`."""
    contenders: dict[str, Summary] = {}
    left_out: str | None = None
    """The reason why the event was not measured."""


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


def summary(rounds: Sequence[Outcome]) -> Summary:
    columns = ([round(value, 3) for value in column] for column in zip(*rounds, strict=True))
    return Summary(*(Spread(round(median(values), 3), max(values), values) for values in columns))


def table(report: Report) -> str:
    rows, blank = [["Median, worst", *report.contenders.values()]], [""] * len(report.contenders)
    for event in report.events.values():
        if event.left_out:
            continue
        found = [event.contenders[name] for name in report.contenders]
        rows += [
            [f"{event.title} ({len(found[0].failed.values)}x)", *blank],
            [f"- {event.first_figure}", *(_seconds(each.moved_s) for each in found)],
            ["- requests fail for", *(_seconds(each.failing_s) for each in found)],
            ["- failed requests", *(f"{each.failed.median:g}, {each.failed.worst:g}" for each in found)],
        ]
    if report.idle:
        rows.append(["Idle", *blank])
        for title, field, unit in (
            ("API requests a minute", "requests_per_minute", ""),
            ("of which writes", "writes_per_minute", ""),
            ("memory of one elector", "memory_mib", " MiB"),
        ):
            rows.append([f"- {title}", *(f"{report.idle[name][field]:.0f}{unit}" for name in report.contenders)])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    notes = [f"{each.title}: left out ({each.left_out})" for each in report.events.values() if each.left_out]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _seconds(spread: Spread) -> str:
    return f"{spread.median:.1f}, {spread.worst:.1f} s"
