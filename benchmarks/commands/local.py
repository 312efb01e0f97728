"""The command `python -m benchmarks [NAME…] [--json]`, which runs all or the given benchmarks on this machine."""

import argparse
import asyncio
import platform
import sys
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from rich.console import Console
from rich.table import Table

from benchmarks.commands.checkouts import COMPARED, ComparisonFailed, compare
from benchmarks.failover.false_evidence import measure_false_evidence
from benchmarks.failover.killed_leader import measure_failover
from benchmarks.failover.transfer import measure_transfer
from benchmarks.optional.singletons.programs import measure_programs
from benchmarks.resources.cpu import measure_core, measure_log, measure_simulator
from benchmarks.resources.local_agents import measure_idle, measure_memory, measure_restart, measure_scrape
from benchmarks.shared.peers import INSTALL, installed_peers
from benchmarks.state.streams import measure_streams
from benchmarks.state.throughput import measure
from benchmarks.state.transactions import measure_transactions
from raftq_k8s.cli.bench import LoadFailed
from raftq_k8s.cli.demo.local_cluster import ClusterFailed

_PIPE_WIDTH = 140
_TEXT_COLUMNS = ("server", "member", "role", "profile", "workload", "load tool", "measurement", "killed")


class _Measurement(NamedTuple):
    title: str
    columns: tuple[str, ...]
    measure: Callable[[argparse.Namespace], Coroutine[Any, Any, Any] | Any]


_LOAD_COLUMNS = ("server", "clients", "per second", "p50 ms", "p99 ms", "failed", "load tool")
MEASUREMENTS = {
    "core": _Measurement(
        "throughput and heartbeat cost of the consensus core (in memory, all members on one CPU core)",
        (
            "voters",
            "learners",
            "commands/s, unbatched",
            "commands/s, batches of 64",
            "leader µs per heartbeat and peer",
            "follower µs per heartbeat",
        ),
        lambda _: measure_core(),
    ),
    "log": _Measurement(
        "cost of operations on the in-memory Raft log",
        ("entries", "term lookup µs", "append µs", "truncate µs", "longest compaction ms", "longest trim ms"),
        lambda _: measure_log(),
    ),
    "simulator": _Measurement(
        "speed of the simulator, with all invariant checks",
        ("workload", "seeds", "simulated min", "CPU s", "simulated min per CPU s"),
        lambda _: measure_simulator(),
    ),
    "puts": _Measurement(
        "durable puts of 256 bytes",
        _LOAD_COLUMNS,
        lambda options: measure("puts", options.clients, options.seconds, options.peers),
    ),
    "gets": _Measurement(
        "linearizable gets of 256 bytes",
        _LOAD_COLUMNS,
        lambda options: measure("gets", options.clients[-1:], options.seconds, options.peers),
    ),
    "transactions": _Measurement(
        "durable transactions that put 256 bytes, with and without a check of leadership",
        ("workload", "clients", "per second", "% of no term", "slowest round", "fastest round", "p99 ms", "load tool"),
        lambda options: measure_transactions(options.clients, options.seconds, options.peers),
    ),
    "failover": _Measurement(
        "failover: seconds from killing the leader until another member accepts a write",
        ("workload", "rounds", "median", "p90", "slowest"),
        lambda options: measure_failover(options.rounds),
    ),
    "false-evidence": _Measurement(
        "Raft elections when one of two followers wrongly concludes that the leader has crashed",
        ("rounds", "rounds in which the follower noticed its mistake", "elections"),
        lambda options: measure_false_evidence(options.rounds),
    ),
    "transfer": _Measurement(
        "leadership transfer under load: longest time without an acknowledged write (ms)",
        ("transfers", "median", "slowest", "puts", "failed"),
        lambda options: measure_transfer(max(1, options.rounds // 5)),
    ),
    "programs": _Measurement(
        "singleton failover: seconds from a kill until the next instance runs",
        ("server", "killed", "rounds", "median", "slowest", "rounds with two instances"),
        lambda options: measure_programs(options.rounds, options.peers),
    ),
    "idle": _Measurement(
        "memory and CPU usage of idle agents",
        ("member", "role", "profile", "RSS MiB", "PSS MiB", "CPU %"),
        lambda options: measure_idle(options.idle_seconds),
    ),
    "scrape": _Measurement(
        "cost of one scrape of the leader's /metrics",
        ("members", "routes used", "kB", "CPU ms", "p50 ms", "p99 ms"),
        lambda options: measure_scrape(options.seconds),
    ),
    "memory": _Measurement(
        "memory usage after many puts to 1,000 keys",
        ("member", "role", "puts", "RSS MiB", "log compacted up to", "failed"),
        lambda options: measure_memory(options.entries),
    ),
    "restart": _Measurement(
        "start of a follower with a long log and no snapshot",
        (
            "member",
            "role",
            "entries",
            "first response s",
            "CPU s by then",
            "ready s",
            "RSS MiB at first response",
            "log applied s",
            "peak RSS MiB",
        ),
        lambda options: measure_restart(options.entries),
    ),
    "streams": _Measurement(
        "responsiveness of a leader that serves event streams while a client writes",
        ("streams", "events", "loop lag p99 ms", "/livez p99 ms", "elections"),
        lambda options: measure_streams(options.streams, options.seconds),
    ),
}


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    options = _parse(arguments)
    try:
        if options.against is not None:
            return _compare(options)
        return _measure(options)
    except (ClusterFailed, LoadFailed, ComparisonFailed) as failure:
        print(f"benchmarks: {failure}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description="Run the benchmarks of this checkout on this machine. A full run takes about 25 minutes.",
        epilog="To list all benchmarks, including those that run on Kubernetes, run python -m benchmarks list",
    )
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"benchmarks to run: {', '.join(MEASUREMENTS)} (default: all)"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of tables")
    parser.add_argument(
        "--clients",
        type=_numbers,
        default=(1, 16, 64),
        metavar="N,N",
        help="numbers of concurrent clients for puts and transactions; gets uses only the last (default: 1,16,64)",
    )
    parser.add_argument(
        "--seconds", type=float, default=10.0, metavar="S", help="duration of each load test in seconds (default: 10)"
    )
    parser.add_argument(
        "--rounds",
        type=int,
        default=100,
        metavar="N",
        help="rounds of the failover benchmarks; slower benchmarks run fewer rounds (default: 100)",
    )
    parser.add_argument(
        "--idle-seconds",
        type=float,
        default=60.0,
        metavar="S",
        help="seconds for which idle agents are measured (default: 60)",
    )
    parser.add_argument(
        "--entries",
        type=int,
        default=1_000_000,
        metavar="N",
        help="number of puts for the benchmark memory, and of log entries for restart (default: 1000000)",
    )
    parser.add_argument(
        "--streams",
        type=int,
        default=1000,
        metavar="N",
        help="number of event streams for the benchmark streams (default: 1000)",
    )
    parser.add_argument(
        "--peers",
        type=_peers,
        default=None,
        metavar="NAME,NAME",
        help="systems to compare raftq with: etcd, pysyncobj or none (default: all that are installed)",
    )
    parser.add_argument(
        "--against",
        type=Path,
        metavar="DIR",
        help="compare this checkout with the raftq checkout in DIR, running them alternately (supports "
        f"{', '.join(COMPARED)}; ignores --peers)",
    )
    parser.add_argument(
        "--turns",
        type=int,
        default=2,
        metavar="N",
        help="with --against, run each benchmark N times in each checkout and use the best result (default: 2)",
    )
    options = parser.parse_args(arguments)
    known = MEASUREMENTS if options.against is None else COMPARED
    if unknown := [each for each in options.names if each not in known]:
        parser.error(f"unknown benchmark: {unknown[0]} (choose from {', '.join(known)})")
    numbers = (options.rounds, options.seconds, options.idle_seconds, options.entries, options.streams, options.turns)
    if min(numbers) < 1:
        parser.error("--rounds, --seconds, --idle-seconds, --entries, --streams and --turns must be at least 1")
    if options.against is not None and not (options.against / "benchmarks").is_dir():
        parser.error(f"--against: {options.against} is not a raftq checkout with a benchmarks directory")
    if options.peers is None:
        options.peers = installed_peers()
    return options


def _numbers(text: str) -> tuple[int, ...]:
    numbers = tuple(int(each) if each.isdecimal() else 0 for each in text.split(","))
    if not all(1 <= number <= 1000 for number in numbers):
        raise argparse.ArgumentTypeError("must be numbers from 1 to 1000, separated by commas")
    return numbers


def _peers(text: str) -> tuple[str, ...]:
    names = () if text == "none" else tuple(filter(None, text.split(",")))
    for name in names:
        if name not in INSTALL:
            raise argparse.ArgumentTypeError(f"unknown peer: {name} (choose from {', '.join(INSTALL)}, none)")
        if name not in installed_peers():
            raise argparse.ArgumentTypeError(f"{name} is not installed; install it with: {INSTALL[name]}")
    return names


def _measure(options: argparse.Namespace) -> int:
    interpreter = f"Python {platform.python_version()}, {platform.python_compiler()}"
    results: dict[str, Any] = {"interpreter": interpreter}
    if not options.json:
        print(interpreter, end="\n\n")
    for name in options.names or MEASUREMENTS:
        measurement = MEASUREMENTS[name]
        found = measurement.measure(options)
        # Inside the event loop, a measurement that only computes would not stop at Ctrl-C.
        results[name] = asyncio.run(found) if isinstance(found, Coroutine) else found
        if not options.json:
            _show(measurement.title, measurement.columns, results[name])
    if options.json:
        print(msgspec.json.encode(results).decode())
    return 0


def _compare(options: argparse.Namespace) -> int:
    arguments = [
        *("--clients", ",".join(map(str, options.clients)), "--seconds", str(options.seconds), "--peers", "none"),
        *("--rounds", str(options.rounds), "--idle-seconds", str(options.idle_seconds)),
    ]
    rows = compare(options.against.resolve(), options.names or COMPARED, options.turns, arguments)
    if options.json:
        print(msgspec.json.encode(rows).decode())
    else:
        _show(
            f"this checkout compared with {options.against}",
            ("measurement", "this checkout", "other checkout", "this / other"),
            rows,
        )
    return 0


def _show(title: str, columns: Sequence[str], found: Any) -> None:
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="dim")
    for column in columns:
        table.add_column(column, justify="left" if column in _TEXT_COLUMNS else "right")
    for row in found if isinstance(found, list) else [found]:
        table.add_row(*map(str, msgspec.structs.astuple(row)[: len(columns)]))
    console = Console(highlight=False, width=None if sys.stdout.isatty() else _PIPE_WIDTH)
    console.print(title, style="bold")
    console.print(table, end="\n\n")
