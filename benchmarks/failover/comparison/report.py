"""The result of a run, as JSON and as Markdown tables that fit 80 columns."""

import textwrap
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median

import msgspec

from benchmarks.failover.comparison.contender import LOCAL_ROUTE, MAIN_ROUTE, RAFTQ_ROUTES
from benchmarks.failover.comparison.installation import LOCAL_SERVICE
from benchmarks.failover.comparison.outcomes import Cost, Round
from tests.support.cluster.raftq_release import BY_LABEL, NAME

_WIDTH = 80
_COLUMNS = 3
"""The number of contenders that fit into one table."""
_LEGEND = "Cells give the median and the worst round. 1x has one figure, and 2x has both."


class Spread(msgspec.Struct):
    median: float
    worst: float
    values: list[float]


class Summary(msgspec.Struct):
    """The figures of all rounds on one route. `Outcome`, `Crash` and `Round` describe the fields."""

    moved_s: Spread
    failing_s: Spread
    failed: Spread
    disrupted_s: Spread
    successor_s: Spread | None = None
    failed_later: Spread | None = None
    disconnections: Spread | None = None
    instance_changes: Spread | None = None
    open_wait_s: Spread | None = None
    """The wait of the long-lived client, in those rounds of a lost node in which it reached the successor."""
    still_hangs_after_s: list[float] = []
    """The time for which that client was watched, in each of the other rounds."""


class EventResult(msgspec.Struct):
    title: str
    first_figure: str
    """The meaning of `moved_s`."""
    contenders: dict[str, Summary] = {}
    left_out: str | None = None
    """The reason why the event was not measured."""
    routes: dict[str, Summary] = {}
    """raftq's figures on each of its routes, from the same rounds."""
    no_such_event: list[str] = []
    """The contenders to which the event cannot happen."""
    leader_changes: dict[str, int] | None = None
    """The number of raftq's leader changes by cause. Only the busy day has this figure."""
    note: str | None = None
    """The conditions under which the event was measured."""
    error: str | None = None
    """The reason why some rounds are missing."""

    def add(self, rounds: Mapping[str, Sequence[Mapping[str, Round]]]) -> None:
        """Add the rounds of some contenders, each of which has the figures by route."""
        for name, found in rounds.items():
            self.contenders[name] = summary([each[MAIN_ROUTE] for each in found])
            if name == NAME:
                self.routes = {route: summary([each[route] for each in found]) for route in found[0]}
                causes = [each[MAIN_ROUTE].leader_changes for each in found]
                if None not in causes:
                    self.leader_changes = dict(Counter(cause for each in causes for cause in each or ()))


class Report(msgspec.Struct):
    image: str
    kubernetes: str
    contenders: dict[str, str]
    """The heading of each contender's column."""
    events: dict[str, EventResult] = {}
    idle: dict[str, dict[str, float]] = {}
    """The fields of `Cost` by contender."""
    idle_error: str | None = None
    """The reason why `idle` is empty, if its measurement failed."""

    def add_idle(self, costs: Mapping[str, Cost]) -> None:
        for name, cost in costs.items():
            self.idle[name] = {field: round(value, 1) for field, value in cost._asdict().items()}


def summary(rounds: Sequence[Round]) -> Summary:
    moved_s, failing_s, failed, disrupted_s = map(_spread, zip(*(each.outcome for each in rounds), strict=True))
    found = Summary(moved_s, failing_s, failed, disrupted_s)
    if crashes := [each.crash for each in rounds if each.crash]:
        found.successor_s, found.failed_later = map(_spread, zip(*crashes, strict=True))
    found.disconnections = _spread(each.disconnections for each in rounds)
    found.instance_changes = _spread(each.instance_changes for each in rounds)
    waits = [each.open_wait for each in rounds if each.open_wait]
    if ended := [each.seconds for each in waits if not each.still_hangs]:
        found.open_wait_s = _spread(ended)
    found.still_hangs_after_s = [round(each.seconds, 3) for each in waits if each.still_hangs]
    return found


def _spread(column: Iterable[float]) -> Spread:
    values = [round(value, 3) for value in column]
    return Spread(round(median(values), 3), max(values), values)


def table(report: Report) -> str:
    """Return the comparison of the contenders, those of the routes after a crash and a lost node, and notes."""
    names = list(report.contenders)
    groups = [names[first : first + _COLUMNS] for first in range(0, len(names), _COLUMNS)]
    tables = [*(_contender_rows(report, group) for group in groups), _route_rows(report), _lost_node_rows(report)]
    notes = "\n".join(textwrap.fill(each, _WIDTH, subsequent_indent="  ") for each in _notes(report))
    return "\n\n".join(filter(None, [_LEGEND, *map(_markdown, tables), notes]))


def _notes(report: Report) -> list[str]:
    notes = [f"Idle: failed ({report.idle_error})"] if report.idle_error else []
    for event in report.events.values():
        if event.left_out:
            notes.append(f"{event.title}: left out ({event.left_out})")
        if event.note and event.contenders:
            notes.append(f"{event.title}: {event.note}")
        if event.leader_changes is not None:
            causes = ", ".join(f"{count}x {cause}" for cause, count in event.leader_changes.items())
            notes.append(f"{event.title}: raftq's leader changes: {causes or 'none'}")
        if event.error:
            notes.append(f"{event.title}: incomplete ({event.error})")
    return notes


def _event_rows(event: EventResult, names: Sequence[str]) -> list[list[str]]:
    def rounds(name: str) -> str:
        if name in event.contenders:
            return f"{len(event.contenders[name].failed.values)}x"
        return "no such event" if name in event.no_such_event else "not measured"

    def row(title: str, cell: Callable[[Summary], str]) -> list[str]:
        return [f"- {title}", *(cell(event.contenders[name]) if name in event.contenders else "" for name in names)]

    heading = [event.title, *map(rounds, names)]
    if not any(name in event.contenders for name in names):
        return [heading]
    return [
        heading,
        row("requests fail or wait for", lambda each: _seconds(each.disrupted_s)),
        row("failed requests", lambda each: _count(each.failed)),
        row(event.first_figure, lambda each: _seconds(each.moved_s)),
        row("disconnections", lambda each: _count(each.disconnections)),
        row("changes of instance", lambda each: _count(each.instance_changes)),
    ]


def _contender_rows(report: Report, names: Sequence[str]) -> list[list[str]]:
    rows, blank = [["Event", *(report.contenders[name] for name in names)]], [""] * len(names)
    for event in report.events.values():
        if not event.left_out:
            rows += _event_rows(event, names)
    if report.idle:
        rows.append(["Idle", *blank])
        for title, field, unit in (
            ("API requests a minute", "requests_per_minute", ""),
            ("of which writes", "writes_per_minute", ""),
            ("memory in each pod", "memory_mib", " MiB"),
            ("of which the proxy", "proxy_memory_mib", " MiB"),
        ):
            rows.append([f"- {title}", *(f"{report.idle[name][field]:.0f}{unit}" for name in names)])
    return rows


def _route_rows(report: Report) -> list[list[str]]:
    rows = [["Routes of raftq", *RAFTQ_ROUTES.values()]]
    for event in report.events.values():
        found = [each for route, each in event.routes.items() if route in RAFTQ_ROUTES]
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


def _lost_node_rows(report: Report) -> list[list[str]]:
    event = report.events.get("node", EventResult("", ""))
    services = {BY_LABEL: MAIN_ROUTE, LOCAL_SERVICE: LOCAL_ROUTE}
    found = {service: event.routes[route] for service, route in services.items() if route in event.routes}
    found |= {
        heading: event.contenders[name]
        for name, heading in report.contenders.items()
        if name != NAME and name in event.contenders
    }
    rows = [[event.title, "New and open connections"]]
    for heading, each in found.items():
        rows += [[heading, f"{len(each.failed.values)}x"], ["- new ones fail or wait for", _seconds(each.disrupted_s)]]
        if each.open_wait_s:
            rows.append(["- an open one waits for", f"{_seconds(each.open_wait_s)} ({len(each.open_wait_s.values)}x)"])
        if hangs := each.still_hangs_after_s:
            bounds = " to ".join(map(str, sorted({int(min(hangs)), int(max(hangs))})))
            rows.append(["- an open one still hangs after", f"{bounds} s ({len(hangs)}x)"])
        rows.append(["- disconnections", _count(each.disconnections)])
    return rows


def _markdown(rows: Sequence[Sequence[str]]) -> str:
    """Return a table whose heading is the first row, or nothing if there is no other row."""
    heading, *body = rows
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = heading, ["-" * width for width in widths], *body
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths, strict=True))} |" for line in lines) if body else ""


def _seconds(spread: Spread, digits: int = 1) -> str:
    return f"{_figures(spread, f'.{digits}f')} s"


def _count(spread: Spread | None) -> str:
    return _figures(spread, "g") if spread else ""


def _figures(spread: Spread, form: str) -> str:
    """Return the median and the worst round, or each round if they are too few for a median."""
    if len(spread.values) <= 2:
        return "/".join(format(value, form) for value in spread.values)
    return f"{spread.median:{form}}, {spread.worst:{form}}"
