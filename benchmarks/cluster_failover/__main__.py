"""The command `python -m benchmarks.cluster_failover`, which `make bench-failover` runs."""

import argparse
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from benchmarks.cluster_failover import events, installation
from benchmarks.cluster_failover.client import BenchmarkFailed
from benchmarks.cluster_failover.contender import Contender
from benchmarks.cluster_failover.events import EVENTS, Event
from benchmarks.cluster_failover.installation import CONTENDERS, LEASE_TIMINGS
from benchmarks.cluster_failover.report import EventResult, Report, table
from benchmarks.cluster_failover.rounds import LeftOut, side_by_side
from benchmarks.progress import say
from tests.support.cluster import cluster_access, cluster_faults, images
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.waiting import Unanswered

_IDLE = "idle"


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
    except (BenchmarkFailed, Unanswered, subprocess.TimeoutExpired) as error:
        print(f"bench-failover: {error}", file=sys.stderr)
        return 1
    finally:  # the figures before an error took long to measure
        if report.events or report.idle:
            print(msgspec.json.encode(report).decode() if options.json else table(report))
            if options.output:
                options.output.write_bytes(msgspec.json.encode(report))
    return 0


def _heading(name: str) -> str:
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
    with cluster_access.open_access() as access, installation.installed(access, image, options.contenders) as installed:
        report.image, report.kubernetes = image.name, access.get("/version")["gitVersion"]
        side_by_side(Contender.wait_settled, installed)
        if _IDLE in options.events:
            say("Idle (about a minute)")
            report.add_idle(side_by_side(events.measure_idle, installed))
        for name in (each for each in EVENTS if each in options.events):
            event = EVENTS[name]
            result = EventResult(event.title, event.first_figure)
            say(event.title)
            try:
                for group, rounds in _plan(event, installed, options):
                    result.add(event.measure(group, faults, rounds))
            except LeftOut as reason:
                result.left_out = str(reason)
            report.events[name] = result


def _plan(
    event: Event, contenders: Sequence[Contender], options: argparse.Namespace
) -> list[tuple[Sequence[Contender], int]]:
    """Return the groups of contenders that run an event together, each with its number of rounds."""
    rounds = max(1, options.rounds // event.divisor)
    if not (event.is_crash and options.raftq_crashes):
        return [(contenders, rounds)]
    raftq, leases = events.raftq_and_leases(contenders)
    return [(raftq, options.raftq_crashes), (leases, rounds)]


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.cluster_failover",
        description="Measure what a client pod sees when the leader changes, with raftq and with a Kubernetes Lease. "
        "The benchmark creates and deletes a namespace in the cluster of KUBECONFIG, and takes about 10 minutes.",
        epilog="For a first figure in about a minute: --contenders raftq --events crash --rounds 3",
    )
    for option, choices in (("--events", (_IDLE, *EVENTS)), ("--contenders", CONTENDERS)):
        explanation = f"some of {', '.join(choices)} (default: all)"
        parser.add_argument(option, type=_some_of(choices), default=choices, metavar="NAME,NAME", help=explanation)
    parser.add_argument(
        "--rounds",
        type=int,
        default=3,
        metavar="N",
        help="rounds of each event; process, rollout and node run half as many, and api a quarter (default: 3)",
    )
    parser.add_argument(
        "--raftq-crashes",
        type=int,
        metavar="N",
        help="raftq's rounds of crash and process, which also compare its routes (default: as many as for a Lease)",
    )
    parser.add_argument(
        "--image",
        metavar="NAME",
        help="raftq image that the nodes can pull (default: RAFTQ_E2E_IMAGE, or else a build of this checkout, which "
        "works on kind and on the test cluster)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON with the values of all rounds, not a table")
    parser.add_argument("--output", type=Path, metavar="FILE", help="also save that JSON in FILE")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if options.raftq_crashes is not None and options.raftq_crashes < 1:
        parser.error("--raftq-crashes must be at least 1")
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
