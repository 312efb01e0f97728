"""The command `python -m benchmarks.failover.comparison`, which `make bench-failover` runs."""

import argparse
import os
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.failover.comparison import events, installation, shared_events
from benchmarks.failover.comparison.client import BenchmarkFailed
from benchmarks.failover.comparison.contender import ONE_REPLICA, Contender
from benchmarks.failover.comparison.events import EVENTS, Event
from benchmarks.failover.comparison.installation import CONTENDERS, LEASE_TIMINGS
from benchmarks.failover.comparison.report import EventResult, Report, table
from benchmarks.failover.comparison.rounds import EXPECTED_ERRORS, Incomplete, LeftOut, explain, side_by_side
from benchmarks.failover.comparison.shared_events import BUSY_S, DEFAULT_TOLERATION_S
from benchmarks.shared.progress import say
from tests.support.cluster import cluster_access, cluster_faults, images
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME

_IDLE = "idle"
_ALL_EVENTS = (_IDLE, *EVENTS)


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    options = _parse(arguments)
    headings = {name: _heading(name) for name in options.contenders}
    report = Report("", "", headings)
    try:
        if reason := cluster_access.unreachable():
            raise BenchmarkFailed(reason)
        _run(options, report)
    except KeyboardInterrupt:
        return 130
    except EXPECTED_ERRORS as error:
        print(f"bench-failover: {error}", file=sys.stderr)
        return 1
    finally:  # the figures before an error took long to measure
        if report.events or report.idle or report.idle_error:
            print(msgspec.json.encode(report).decode() if options.json else table(report))
    return 1 if report.idle_error or any(each.error for each in report.events.values()) else 0


def _heading(name: str) -> str:
    if name == ONE_REPLICA:
        return "One replica"
    return f"Lease {'/'.join(map(str, LEASE_TIMINGS[name]))}" if name in LEASE_TIMINGS else name


def _image(given: str | None) -> Image:
    if given:
        return Image.parse(given)
    say("building the raftq image, unless RAFTQ_E2E_IMAGE is set")
    try:
        return images.current()
    except images.CannotBuild:
        raise BenchmarkFailed(
            "images can be loaded only into kind and the test cluster. Build the raftq image (make image IMAGE=NAME), "
            "push it to a registry that the nodes can pull from, and pass --image NAME"
        ) from None


def _run(options: argparse.Namespace, report: Report) -> None:
    image, found = _image(options.image), cluster_faults.find()
    faults = found if isinstance(found, Faults) else None

    def needs_node_proxies(event: str) -> bool:
        """Return whether the event compares the node proxies. All other events measure the chart's default route."""
        return event == "node" and faults is not None and NAME in options.contenders

    with cluster_access.open_access() as access:
        report.image, report.kubernetes = image.name, access.get("/version")["gitVersion"]
        pending = list(options.events or _ALL_EVENTS)
        while pending:  # a failed event can leave broken pods, so the remaining events get a new installation
            has_node_proxies = needs_node_proxies(pending[0])
            with installation.installed(
                access, image, options.contenders, options.toleration_seconds, has_node_proxies
            ) as installed:
                side_by_side(Contender.wait_settled, installed)
                is_intact = True
                while pending and is_intact and needs_node_proxies(pending[0]) == has_node_proxies:
                    is_intact = _measure(pending.pop(0), installed, faults, options, report)
                    if options.output:
                        options.output.write_bytes(msgspec.json.encode(report))


def _measure(
    name: str, contenders: Sequence[Contender], faults: Faults | None, options: argparse.Namespace, report: Report
) -> bool:
    """Measure one event, and add its figures and its error to the report. Return whether there was no error."""
    if name == _IDLE:
        say("Idle (about a minute)")
        try:
            report.add_idle(side_by_side(events.measure_idle, contenders))
        except Exception as failure:
            report.idle_error = explain(failure)
        error = report.idle_error
    else:
        report.events[name] = _measure_event(name, contenders, faults, options)
        error = report.events[name].error
    if error:
        say(f"  failed: {error}")
    return error is None


def _measure_event(
    name: str, contenders: Sequence[Contender], faults: Faults | None, options: argparse.Namespace
) -> EventResult:
    event, note = _configured(name, options, has_faults=faults is not None)
    result = EventResult(event.title, event.first_figure, note=note)
    if event.disturbs_others and faults is None and options.events is None:
        result.left_out = f"it disturbs other workloads; to run it, pass --events {name}"
        return result
    say(event.title)
    result.no_such_event = [each.name for each in contenders if event.needs_election and not each.has_election]
    errors = []
    for group, rounds in _plan(event, [each for each in contenders if each.name not in result.no_such_event], options):
        try:
            result.add(event.measure(group, faults, rounds))
        except LeftOut as reason:
            result.left_out = str(reason)
        except Incomplete as error:
            result.add(error.rounds)
            errors.append(str(error))
    result.error = "\n".join(errors) or None
    return result


def _configured(name: str, options: argparse.Namespace, has_faults: bool) -> tuple[Event, str | None]:
    """Return an event with the options that concern it, and a note for the report that states them."""
    event = EVENTS[name]
    if name == "busy":
        note = shared_events.describe_busy_day(options.busy_seconds, has_faults)
        return event._replace(measure=partial(shared_events.busy_day, seconds=options.busy_seconds)), note
    if name == "node":
        measure = partial(shared_events.lose_node, raftq_rounds=options.raftq_lost_nodes)
        if options.toleration_seconds is None or ONE_REPLICA not in options.contenders:
            return event._replace(measure=measure), None
        measure = partial(measure, toleration_s=options.toleration_seconds)
        return event._replace(measure=measure), f"one replica had tolerationSeconds: {options.toleration_seconds}"
    return event, None


def _plan(
    event: Event, contenders: Sequence[Contender], options: argparse.Namespace
) -> list[tuple[Sequence[Contender], int]]:
    """Return the groups of contenders that run an event together, each with its number of rounds."""
    rounds = 1 if event.runs_once else max(1, options.rounds // event.divisor)
    if not (event.is_crash and options.raftq_crashes):
        return [(contenders, rounds)]
    raftq, others = events.raftq_and_others(contenders)
    return [(raftq, options.raftq_crashes), (others, rounds)]


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.failover.comparison",
        description="Measure what a client pod sees in failovers and on a busy day: with raftq, with one replica in a "
        "Deployment, and with a Kubernetes Lease. The benchmark creates and deletes a namespace in the cluster of "
        "KUBECONFIG, and takes about 25 minutes. If an event fails, the others still run, and the exit code is 1.",
        epilog="For a first figure in about a minute: --contenders raftq --events crash --rounds 3",
    )
    parser.add_argument(
        "--events",
        type=_some_of(_ALL_EVENTS),
        metavar="NAME,NAME",
        help=f"some of {', '.join(_ALL_EVENTS)} (default: all). drain cordons a node and busy uses all its processors, "
        "so outside the test cluster these two run only if you name them",
    )
    parser.add_argument(
        "--contenders",
        type=_some_of(CONTENDERS),
        default=CONTENDERS,
        metavar="NAME,NAME",
        help=f"some of {', '.join(CONTENDERS)} (default: all)",
    )
    parser.add_argument(
        "--rounds",
        type=int,
        default=3,
        metavar="N",
        help="rounds of each event; process, rollout, drain and node run half as many, and api a quarter; "
        "busy runs once, and node at most twice for one replica (default: 3)",
    )
    parser.add_argument(
        "--raftq-crashes",
        type=int,
        metavar="N",
        help="raftq's rounds of crash and process, which also compare its routes (default: as many as the others)",
    )
    parser.add_argument(
        "--raftq-lost-nodes",
        type=int,
        metavar="N",
        help="raftq's rounds of node, with and without nodeProxy (default: as many as the Leases)",
    )
    parser.add_argument(
        "--busy-seconds", type=int, default=BUSY_S, metavar="N", help=f"length of the busy day (default: {BUSY_S})"
    )
    parser.add_argument(
        "--toleration-seconds",
        type=int,
        metavar="N",
        help="time for which one replica stays on a node that Kubernetes has marked as unreachable "
        f"(default: that of the cluster, normally {DEFAULT_TOLERATION_S})",
    )
    parser.add_argument(
        "--image",
        metavar="NAME",
        help="raftq image that the nodes can pull (default: RAFTQ_E2E_IMAGE, or else a build of this checkout, which "
        "works on kind and on the test cluster)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON with the values of all rounds, not a table")
    parser.add_argument("--output", type=Path, metavar="FILE", help="also save that JSON in FILE, after each event")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if options.raftq_crashes is not None and options.raftq_crashes < 1:
        parser.error("--raftq-crashes must be at least 1")
    if options.raftq_lost_nodes is not None and options.raftq_lost_nodes < 1:
        parser.error("--raftq-lost-nodes must be at least 1")
    if options.busy_seconds < 1:
        parser.error("--busy-seconds must be at least 1")
    if options.toleration_seconds is not None and options.toleration_seconds < 0:
        parser.error("--toleration-seconds must not be negative")
    if options.output and not _can_write(options.output):
        parser.error(f"cannot write {options.output}: --output must name a file in an existing, writable folder")
    return options


def _can_write(file: Path) -> bool:
    if os.access(file, os.F_OK):
        return not file.is_dir() and os.access(file, os.W_OK)
    return os.access(file.parent, os.W_OK) and file.parent.is_dir()


def _some_of(choices: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        if unknown := [name for name in names if name not in choices]:
            raise argparse.ArgumentTypeError(f"unknown name: {unknown[0]!r} (choose from {', '.join(choices)})")
        return [name for name in choices if name in names]

    return parse


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):  # delete the namespace and undo any fault, as after Ctrl-C
        signal.signal(number, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
