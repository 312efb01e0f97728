"""Measures the request rate of `raftq proxy` beside HAProxy, and how the proxy behaves at its limits.

Run `python -m benchmarks.proxy.speed`. It takes about fifteen minutes, and needs user namespaces, /dev/net/tun, and
Debian's packages haproxy, iproute2, redis-server and redis-tools. The proxy has the options of the sidecar, and follows
three agents. Everything runs in new network namespaces.

Goals: 60% of the rate of HAProxy on one thread with a new connection for each request, and 85% otherwise. No failure
among 1,500 new connections a second. At most 45 MiB when idle. With stalled clients, less than the memory limit at
any time, and a further client is still served. No connection is closed while the proxy has only 10% of a core.
"""

import argparse
import csv
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import cycle, islice
from pathlib import Path
from statistics import median

import msgspec
import uvloop

from benchmarks.proxy import harness, pressure
from benchmarks.proxy.harness import DIRECT, ENTRY_HOSTS, HAPROXY, HOST, RAFTQ, REDIS_PING, Listener, output
from benchmarks.proxy.limits import ShortConnections, open_short_connections
from benchmarks.proxy.pressure import PHASES, Stall, StalledMemory, StarvedProxy
from benchmarks.proxy.usage import cpu_s, rss_mib
from raftq_k8s.cli.demo.local_cluster import free_ports

PARTS = "speed", "short", "stalled", "starved"
SHORT_PER_SECOND, SHORT_SECONDS = 1500, 150
STARVED_SECONDS = 120
CLIENTS = 50
SETTLE_S = 3.0
WORKLOADS = {
    "GET": (200_000, ["GET", "small"]),
    "GET, pipelines of 16": (1_000_000, ["-P", "16", "GET", "small"]),
    "GET of 100 kB": (10_000, ["GET", "large"]),
    "GET on a new connection": (10_000, ["-k", "0", "GET", "small"]),
}
"""The number of requests in each round, and the arguments of redis-benchmark."""


class RouteSpeed(msgspec.Struct):
    """The medians of all rounds."""

    workload: str
    route: str
    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    """CPU time for each request in the process that the client connects to."""
    rounds_per_second: list[float]


class ProxyResults(msgspec.Struct):
    idle_rss_mib: float
    speeds: list[RouteSpeed] = []
    share_of_haproxy: dict[str, float] = {}
    short: ShortConnections | None = None
    stalled: list[StalledMemory] = []
    starved: StarvedProxy | None = None


def measure(
    agent_url: str, parts: Sequence[str], rounds: int, scale: float, stalls: Sequence[Stall], limit_mib: int
) -> ProxyResults:
    redis, haproxy, proxy, metrics = free_ports(4)
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder, ExitStack() as stack:
        commands = {
            DIRECT: (harness.redis_command(Path(folder), redis), redis),
            HAPROXY: (harness.haproxy_command(Path(folder), {haproxy: redis}), haproxy),
            RAFTQ: (harness.sidecar_command(agent_url, {proxy: redis}, metrics), proxy),
        }
        routes = {name: stack.enter_context(harness.serving(*each, REDIS_PING)) for name, each in commands.items()}
        for key, size in ("small", 3), ("large", 100_000):
            output("redis-cli", "-h", HOST, "-p", redis, "SET", key, "x" * size)
        time.sleep(SETTLE_S)
        pid = routes[RAFTQ].pid
        results = ProxyResults(rss_mib(pid))
        if "speed" in parts:
            results.speeds = [each for workload in WORKLOADS for each in _compare(workload, routes, rounds, scale)]
            rates = {(each.workload, each.route): each.per_second for each in results.speeds}
            results.share_of_haproxy = {each: round(rates[each, RAFTQ] / rates[each, HAPROXY], 2) for each in WORKLOADS}
        if "short" in parts:
            before, seconds = cpu_s(pid), round(SHORT_SECONDS * scale)
            results.short = uvloop.run(open_short_connections(ENTRY_HOSTS, proxy, SHORT_PER_SECOND, seconds))
            results.short.cpu_us = round(1e6 * (cpu_s(pid) - before) / (SHORT_PER_SECOND * seconds), 1)
    if "stalled" in parts:
        results.stalled = list(pressure.stall_clients(agent_url, stalls, limit_mib))
    if "starved" in parts:
        results.starved = pressure.starve_proxy(agent_url, STARVED_SECONDS * scale)
    return results


def _compare(workload: str, routes: dict[str, Listener], rounds: int, scale: float) -> Iterator[RouteSpeed]:
    """Measure the routes in turns, so that a change in the machine's load affects all of them."""
    requests, arguments = WORKLOADS[workload]
    requests = max(CLIENTS, round(requests * scale))
    samples: dict[str, list[list[float]]] = {name: [] for name in routes}
    for host in islice(cycle(ENTRY_HOSTS), rounds):
        for name, (port, pid) in routes.items():
            before = cpu_s(pid)
            text = output("redis-benchmark", "-h", host, "-p", port, "-c", CLIENTS, "-n", requests, "--csv", *arguments)
            (row,) = csv.DictReader(text.splitlines()[-2:])
            figures = [float(row[column]) for column in ("rps", "p50_latency_ms", "p99_latency_ms")]
            samples[name].append([*figures, 1e6 * (cpu_s(pid) - before) / requests])
    for name, rows in samples.items():
        rate, p50, p99, cpu = (round(median(column), 2) for column in zip(*rows, strict=True))
        yield RouteSpeed(workload, name, rate, p50, p99, cpu, [each[0] for each in rows])


def _print_tables(results: ProxyResults) -> None:
    if results.speeds:
        print(f"{'workload':26}{'route':9}{'requests/s':>11}{'p50 ms':>9}{'p99 ms':>9}{'CPU us':>9}{'of HAProxy':>12}")
    for each in results.speeds:
        share = f"{results.share_of_haproxy[each.workload]:12.0%}" if each.route == RAFTQ else ""
        figures = f"{each.per_second:11,.0f}{each.p50_ms:9.2f}{each.p99_ms:9.2f}{each.cpu_us:9.1f}"
        print(f"{each.workload:26}{each.route:9}{figures}{share}")
    if short := results.short:
        print(
            f"\n{short.per_second:,} new connections a second for {short.seconds} s: {short.served:,} served, ", end=""
        )
        print(f"{short.failed:,} failed, slowest {short.slowest_ms} ms, {short.cpu_us} us of CPU time each")
    print(f"\nThe idle proxy has an RSS of {results.idle_rss_mib} MiB.")
    if results.stalled:
        _print_stalls(results.stalled)
    if starved := results.starved:
        print(
            f"\n{starved.clients} clients for {starved.seconds:g} s with {starved.share_of_core:.0%} of a core: "
            f"{starved.closed} closed, {starved.mb_per_second} MB/s, at least {starved.least_mb} MB in each direction"
        )
        _print_metrics(starved.metrics)


def _print_stalls(stalls: Sequence[StalledMemory]) -> None:
    print(f"\n{'':34}{'peak MiB in each phase':>27}{'MiB at the highest peak':>27}{'':9}{'further MB/s':>18}")
    headings = *PHASES, "process", "sockets", "all TCP", "closed", "down", "up"
    print(f"{'stalled clients':34}" + "".join(f"{each:>9}" for each in headings))
    for stall in stalls:
        cells = [f"{stall.peaks[each].total_mib:.0f}" if each in stall.peaks else "" for each in PHASES]
        cells += [f"{each:.0f}" for each in msgspec.structs.astuple(stall.peak)]
        cells += [f"{stall.closed:,}", *(f"{each:.2f}" for each in stall.further_mb_per_second.values())]
        verdict = "" if stall.meets_goal else "  MISSED"
        print(f"{stall.situation:34}" + "".join(f"{each:>9}" for each in cells) + verdict)
        _print_metrics(stall.metrics)


def _print_metrics(samples: Sequence[str]) -> None:
    for sample in samples:
        if not sample.endswith(" 0"):
            print(f"    {sample}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.proxy.speed", description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part (repeatable)")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each workload on each route (default: 5)")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for requests and durations (default: 1)")
    parser.add_argument("--stalled", type=int, help="stall only this number of clients")
    parser.add_argument(
        "--memory",
        type=int,
        default=pressure.MEMORY_LIMIT_MIB,
        help="the proxy's memory limit with stalled clients, in MiB (default: %(default)s)",
    )
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args()
    if options.rounds < 1 or not 0.01 <= options.scale <= 10:
        parser.error("--rounds must be at least 1, and --scale must be from 0.01 to 10")
    programs = "haproxy", "ip", "ss", "redis-server", "redis-benchmark", "redis-cli"
    harness.require_programs(parser, programs, "haproxy iproute2 redis-server redis-tools")
    known = pressure.stalls_within(options.memory)
    stalls = [each for each in known if options.stalled in (None, each.clients)]
    if not stalls:
        parser.error(f"with this memory limit, --stalled must be one of {sorted({each.clients for each in known})}")
    parts = options.only or PARTS
    if "stalled" in parts:
        harness.require_open_files(parser, max(each.clients for each in stalls) + 1)
    results = harness.run_in_pod(lambda url: measure(url, parts, options.rounds, options.scale, stalls, options.memory))
    if options.json:
        print(msgspec.json.encode(results).decode())
    else:
        _print_tables(results)


if __name__ == "__main__":
    main()
