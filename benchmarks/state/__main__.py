"""Measures what a large document costs, with real agents on loopback. It needs Linux."""

import argparse
import asyncio
import sys
from collections.abc import Iterable, Sequence

import msgspec

from benchmarks.shared.peers import INSTALL, installed_peers
from benchmarks.shared.progress import say
from benchmarks.state.bursts import KINDS, BurstFigures, compare_bursts
from benchmarks.state.etcd import etcd_mib
from benchmarks.state.expiry import ExpiryFigures, measure_large_document, measure_steady_writes
from benchmarks.state.large_events import SITUATIONS, LargeEvents, measure_large_events
from benchmarks.state.restart import compare_restarts
from benchmarks.state.sizes import MeasuredSize, measure_size
from benchmarks.state.workload import fitting, ticket_keys
from benchmarks.state.writes import ComparedFigure, compare_patches, compare_small_writes
from raftq_k8s.cli.bench import LoadFailed
from raftq_k8s.cli.demo.local_cluster import ClusterFailed
from raftq_k8s.client import ClientError

_SIZES = ("10000", "100000", "1000000", "full")
_MIN_KEYS = 10_000


def _key_count(text: str) -> int:
    if text == "full":
        return sum(1 for _ in fitting(ticket_keys()))
    if not text.isdecimal() or int(text) < _MIN_KEYS:
        raise argparse.ArgumentTypeError(f"must be full, or a number of at least {_MIN_KEYS}")
    return int(text)


def _parse(words: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.state", description=__doc__)
    parts = parser.add_subparsers(dest="part", required=True)
    sizes = parts.add_parser("sizes", help="memory, restart time and stalls for each number of keys (15 minutes)")
    sizes.add_argument("--keys", nargs="+", type=_key_count, help=f"numbers of keys (default: {' '.join(_SIZES)})")
    sizes.add_argument("--no-etcd", action="store_true", help="leave out etcd")
    writes = parts.add_parser("writes", help="writes and patches beside the latest release (5 minutes)")
    writes.add_argument("--keys", type=_key_count, default=500_000, help="keys to patch among (default: %(default)s)")
    writes.add_argument("--rounds", type=int, default=9, help="rounds of patches (default: %(default)s)")
    restart = parts.add_parser("restart", help="a restart beside the latest release (5 minutes)")
    restart.add_argument("--keys", type=_key_count, default="full", help="keys to load (default: %(default)s)")
    restart.add_argument("--rounds", type=int, default=3, help="restarts of each version (default: %(default)s)")
    events = parts.add_parser("events", help="memory of an agent that sends 1 MB to 1,000 clients (4 minutes)")
    events.add_argument("--situations", nargs="+", choices=SITUATIONS, default=SITUATIONS, help="(default: all)")
    bursts = parts.add_parser("bursts", help="elections in bursts of 1 MB writes, beside the release (20 minutes)")
    bursts.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, help="(default: all)")
    bursts.add_argument("--rounds", type=int, default=10, help="bursts of each kind (default: %(default)s)")
    expiry = parts.add_parser("expiry", help="expiring keys under steady writes, and in a large document (6 minutes)")
    expiry.add_argument("--rate", type=int, default=1000, help="new keys per second (default: %(default)s)")
    expiry.add_argument("--keys", type=_key_count, default=1_000_000, help="keys to search (default: %(default)s)")
    for part in bursts, events, expiry, sizes, writes, restart:
        part.add_argument("--json", action="store_true", help="print all figures as JSON")
    options = parser.parse_args(words)
    if "rounds" in options and options.rounds < 1:
        parts.choices[options.part].error("--rounds must be at least 1")
    if options.part == "sizes" and not options.no_etcd and "etcd" not in installed_peers():
        sizes.error(f"etcd is not installed; run `{INSTALL['etcd']}`, or pass --no-etcd")
    return options


def _table(heading: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (heading, ["---"] * len(heading), *rows))


def _size_column(size: MeasuredSize) -> dict[str, str]:
    phases = size.phases
    return {
        "Memory at rest, MiB": f"{phases['fill'].rest_mib:.0f}",
        "Peak memory, MiB": f"{max(phase.peak_mib for phase in phases.values()):.0f}",
        "Memory after that peak, MiB": f"{phases['snapshot'].rest_mib:.0f}",
        "etcd's memory at rest, MiB": "-" if size.etcd_mib is None else f"{size.etcd_mib:.0f}",
        "Restart, s": f"{phases['restart'].seconds}",
        "Longest stall, ms": f"{max(phase.stall_ms for phase in phases.values())}",
        "Elections": f"{sum(phase.elections for phase in phases.values())}",
        "Prefix with ten keys, ms": f"{size.prefix_ms:.0f}",
    }


async def _sizes(options: argparse.Namespace) -> tuple[list[MeasuredSize], str]:
    sizes = []
    for keys in options.keys or map(_key_count, _SIZES):
        say(f"storing {keys:,} keys")
        size = await measure_size(keys)
        if not options.no_etcd:
            say(f"storing {keys:,} keys in etcd")
            size.etcd_mib = await etcd_mib(keys)
        sizes.append(size)
    columns = [_size_column(size) for size in sizes]
    rows = ([name, *(column[name] for column in columns)] for name in columns[0])
    return sizes, _table(["Keys", *(f"{size.keys:,}" for size in sizes)], rows)


async def _writes(options: argparse.Namespace) -> tuple[dict[str, ComparedFigure], str]:
    figures = await compare_small_writes(4 * options.rounds)  # these rounds are shorter, and vary more
    figures |= await compare_patches(options.rounds, options.keys)
    rows = ([name, f"{one.released:,.0f}", f"{one.current:,.0f}", f"{one.ratio:.2f}"] for name, one in figures.items())
    return figures, _table(["", "Released", "Current", "Ratio"], rows)


async def _restart(options: argparse.Namespace) -> tuple[dict[str, ComparedFigure], str]:
    figures = await compare_restarts(options.rounds, options.keys)
    rows = ([name, f"{one.released:.1f}", f"{one.current:.1f}", f"{one.ratio:.2f}"] for name, one in figures.items())
    return figures, _table(["", "Released", "Current", "Ratio"], rows)


async def _events(options: argparse.Namespace) -> tuple[dict[str, LargeEvents], str]:
    figures = {}
    for name in options.situations:
        say(f"serving the situation {name}")
        figures[name] = await measure_large_events(SITUATIONS[name], 1000)
    rows = ([name, *map(str, msgspec.structs.astuple(one))] for name, one in figures.items())
    return figures, _table(["Situation", "Served", "Reconnections", "Peak memory, MiB", "CPU s", "Elections"], rows)


async def _bursts(options: argparse.Namespace) -> tuple[dict[str, dict[str, BurstFigures]], str]:
    figures = await compare_bursts(options.kinds, options.rounds)
    rows = (
        [kind, version, *map(str, msgspec.structs.astuple(one))]
        for kind, versions in figures.items()
        for version, one in versions.items()
    )
    heading = ["Kind", "Version", "Bursts with elections", "Failed writes", "Longest stall, ms", "Longest burst, s"]
    return figures, _table(heading, rows)


async def _expiry(options: argparse.Namespace) -> tuple[dict[str, ExpiryFigures], str]:
    figures = {
        "writes without a rule": await measure_steady_writes(options.rate, 40, has_rule=False),
        "writes with a rule": await measure_steady_writes(options.rate, 40, has_rule=True),
    }
    figures |= await measure_large_document(options.keys)
    rows = ([name, *(f"{each:,}" for each in msgspec.structs.astuple(one))] for name, one in figures.items())
    return figures, _table(["Part", "Seconds", "Keys written", "Most keys stored", "Longest stall, ms"], rows)


def main(words: Sequence[str] | None = None) -> None:
    options = _parse(words)
    parts = {
        "bursts": _bursts,
        "events": _events,
        "expiry": _expiry,
        "sizes": _sizes,
        "writes": _writes,
        "restart": _restart,
    }
    try:
        figures, table = asyncio.run(parts[options.part](options))
    except (ClientError, ClusterFailed, LoadFailed) as error:
        sys.exit(f"the benchmark failed: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
    print(msgspec.json.encode(figures).decode() if options.json else table)


if __name__ == "__main__":
    main()
