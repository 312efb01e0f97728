"""Measures the request rate of `raftq proxy` beside HAProxy, and how the proxy behaves at its limits.

Run `python -m benchmarks.proxy_speed`. It takes about five minutes, and needs user namespaces and Debian's packages
haproxy, iproute2, redis-server and redis-tools. The proxy has the options of the sidecar, and follows three agents.
Everything runs in a new network namespace.

Goals: 60% of the rate of HAProxy on one thread with a new connection for each request, and 85% otherwise. No failure
among 1,500 new connections a second. At most 45 MiB when idle, and less than the chart's 512 MiB with stalled clients.
"""

import argparse
import csv
import os
import socket
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import cycle, islice
from pathlib import Path
from statistics import median

import msgspec
import uvloop

from benchmarks import proxy_setup
from benchmarks.proxy_limits import ShortConnections, StalledMemory, open_short_connections, rss_mib, stall_clients
from benchmarks.proxy_setup import DIRECT, ENTRY_HOSTS, HAPROXY, HOST, RAFTQ, REDIS_PING, Listener, output
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.proxy.server import MAX_CONNECTIONS

PARTS = "speed", "short", "stalled"
SHORT_PER_SECOND, SHORT_SECONDS = 1500, 150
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


def measure(agent_url: str, parts: Sequence[str], rounds: int, scale: float) -> ProxyResults:
    redis, haproxy, proxy, metrics, bulk, bulk_entry = free_ports(6)
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder, ExitStack() as stack:
        commands = {
            DIRECT: (proxy_setup.redis_command(Path(folder), redis), redis),
            HAPROXY: (proxy_setup.haproxy_command(Path(folder), {haproxy: redis}), haproxy),
            RAFTQ: (proxy_setup.sidecar_command(agent_url, {proxy: redis, bulk_entry: bulk}, metrics), proxy),
        }
        routes = {name: stack.enter_context(proxy_setup.serving(*each, REDIS_PING)) for name, each in commands.items()}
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
            before, seconds = _cpu_s(pid), round(SHORT_SECONDS * scale)
            results.short = uvloop.run(open_short_connections(ENTRY_HOSTS, proxy, SHORT_PER_SECOND, seconds))
            results.short.cpu_us = round(1e6 * (_cpu_s(pid) - before) / (SHORT_PER_SECOND * seconds), 1)
        if "stalled" in parts:
            with socket.create_server((HOST, bulk)) as application:
                results.stalled = stall_clients(application, (HOST, bulk_entry), pid, MAX_CONNECTIONS)
    return results


def _compare(workload: str, routes: dict[str, Listener], rounds: int, scale: float) -> Iterator[RouteSpeed]:
    """Measure the routes in turns, so that a change in the machine's load affects all of them."""
    requests, arguments = WORKLOADS[workload]
    requests = max(CLIENTS, round(requests * scale))
    samples: dict[str, list[list[float]]] = {name: [] for name in routes}
    for host in islice(cycle(ENTRY_HOSTS), rounds):
        for name, (port, pid) in routes.items():
            before = _cpu_s(pid)
            text = output("redis-benchmark", "-h", host, "-p", port, "-c", CLIENTS, "-n", requests, "--csv", *arguments)
            (row,) = csv.DictReader(text.splitlines()[-2:])
            figures = [float(row[column]) for column in ("rps", "p50_latency_ms", "p99_latency_ms")]
            samples[name].append([*figures, 1e6 * (_cpu_s(pid) - before) / requests])
    for name, rows in samples.items():
        rate, p50, p99, cpu = (round(median(column), 2) for column in zip(*rows, strict=True))
        yield RouteSpeed(workload, name, rate, p50, p99, cpu, [each[0] for each in rows])


def _cpu_s(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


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
    print(f"\n{'memory of the proxy in MiB':48}{'process':>9}{'sockets':>9}\n{'idle':48}{results.idle_rss_mib:9.1f}")
    for memory in results.stalled:
        print(f"{memory.situation:48}{memory.process_mib:9.1f}{memory.sockets_mib:9.1f}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.proxy_speed", description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part (repeatable)")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each workload on each route (default: 5)")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of requests (default: 1)")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args()
    if options.rounds < 1 or not 0.01 <= options.scale <= 10:
        parser.error("--rounds must be at least 1, and --scale must be from 0.01 to 10")
    programs = "haproxy", "ip", "ss", "redis-server", "redis-benchmark", "redis-cli"
    proxy_setup.require_programs(parser, programs, "haproxy iproute2 redis-server redis-tools")
    results = proxy_setup.run_in_pod(lambda url: measure(url, options.only or PARTS, options.rounds, options.scale))
    if options.json:
        print(msgspec.json.encode(results).decode())
    else:
        _print_tables(results)


if __name__ == "__main__":
    main()
