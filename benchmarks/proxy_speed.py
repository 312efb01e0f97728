"""Measures the request rate of `raftq proxy` beside HAProxy, and the proxy's memory. Everything runs on loopback.

Run `python -m benchmarks.proxy_speed`. It takes about two minutes, and needs Debian's packages haproxy, redis-server
and redis-tools. The proxy has the options of the sidecar, and follows three real agents.

Goals: at least half of the request rate of HAProxy on one thread, and at most 45 MiB when idle.
"""

import argparse
import asyncio
import csv
import os
import resource
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from benchmarks.agents import running_agents
from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from raftq_k8s.util.open_files import raise_open_file_limit

CLIENTS = 50
MANY_CONNECTIONS = 4000
TIMEOUT_S = 120
SETTLE_S = 3.0
WORKLOADS = {
    "GET": (200_000, ["GET", "small"]),
    "GET, pipelines of 16": (1_000_000, ["-P", "16", "GET", "small"]),
    "GET of 100 kB": (10_000, ["GET", "large"]),
    "GET on a new connection": (4_000, ["-k", "0", "GET", "small"]),
}
"""The number of requests in each round, and the arguments of redis-benchmark."""

_PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin"
_HAPROXY_CONFIG = """\
global
    nbthread 1
    maxconn 1000
listen redis
    mode tcp
    timeout connect 10s
    timeout client 1m
    timeout server 1m
    bind {host}:{port}
    server redis {host}:{redis}
"""


class Listener(NamedTuple):
    port: int
    pid: int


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
    speeds: list[RouteSpeed]
    share_of_haproxy: dict[str, float]
    rss_mib: dict[str, float]


def measure(agent_url: str, rounds: int, scale: float) -> ProxyResults:
    redis, haproxy, proxy, metrics = free_ports(4)
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder, ExitStack() as stack:
        config = Path(folder, "haproxy.cfg")
        config.write_text(_HAPROXY_CONFIG.format(host=HOST, port=haproxy, redis=redis))
        sidecar = [sys.executable, "-m", "raftq_k8s.cli.main", "proxy", f"--server={agent_url}", "--close-after=1"]
        sidecar += [f"--listen={HOST}:{proxy}", f"--port={redis}", f"--metrics-listen={HOST}:{metrics}"]
        commands = {
            "direct": (redis, ["redis-server", "--bind", HOST, "--port", str(redis), "--save", "", "--dir", folder]),
            "HAProxy": (haproxy, ["haproxy", "-db", "-f", str(config)]),
            "raftq": (proxy, sidecar),
        }
        routes = {name: stack.enter_context(_serving(*command)) for name, command in commands.items()}
        for key, size in ("small", 3), ("large", 100_000):
            _output("redis-cli", "-h", HOST, "-p", redis, "SET", key, "x" * size)
        memory = {"idle": _settled_rss_mib(routes["raftq"])}
        speeds = [each for workload in WORKLOADS for each in _compare(workload, routes, rounds, scale)]
        memory.update(_memory_under_load(routes["raftq"]))
    rates = {(each.workload, each.route): each.per_second for each in speeds}
    shares = {each: round(rates[each, "raftq"] / rates[each, "HAProxy"], 2) for each in WORKLOADS}
    return ProxyResults(speeds, shares, memory)


def _compare(workload: str, routes: dict[str, Listener], rounds: int, scale: float) -> Iterator[RouteSpeed]:
    """Measure the routes in turns, so that a change in the machine's load affects all of them."""
    requests, arguments = WORKLOADS[workload]
    requests = max(CLIENTS, round(requests * scale))
    samples: dict[str, list[list[float]]] = {name: [] for name in routes}
    for _ in range(rounds):
        for name, (port, pid) in routes.items():
            before = _cpu_s(pid)
            text = _output(
                "redis-benchmark", "-h", HOST, "-p", port, "-c", CLIENTS, "-n", requests, "--csv", *arguments
            )
            (row,) = csv.DictReader(text.splitlines()[-2:])
            figures = [float(row[column]) for column in ("rps", "p50_latency_ms", "p99_latency_ms")]
            samples[name].append([*figures, 1e6 * (_cpu_s(pid) - before) / requests])
    for name, rows in samples.items():
        rate, p50, p99, cpu = (round(median(column), 2) for column in zip(*rows, strict=True))
        yield RouteSpeed(workload, name, rate, p50, p99, cpu, [each[0] for each in rows])


def _memory_under_load(proxy: Listener) -> Iterator[tuple[str, float]]:
    yield "after the requests", _settled_rss_mib(proxy)
    with _connected(proxy.port) as client:
        client.sendall(b"GET large\r\n" * 2000)
        yield "a client does not read 200 MB", _settled_rss_mib(proxy)
    with ExitStack() as clients:
        for _ in range(MANY_CONNECTIONS):
            clients.enter_context(_connected(proxy.port))
        yield f"{MANY_CONNECTIONS:,} connections", _settled_rss_mib(proxy)


@contextmanager
def _connected(port: int) -> Iterator[socket.socket]:
    """Yield a connection on which Redis has responded."""
    with socket.create_connection((HOST, port), TIMEOUT_S) as client:
        client.sendall(b"PING\r\n")
        if client.recv(16) != b"+PONG\r\n":
            raise ConnectionError(f"Redis did not respond through port {port}")
        yield client


@contextmanager
def _serving(port: int, command: list[str]) -> Iterator[Listener]:
    """Run a program, and yield when Redis responds on its port."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env={"PATH": _PATH}) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while process.poll() is None and time.monotonic() < deadline:
                with suppress(ConnectionError), _connected(port):
                    break
                time.sleep(0.1)
            else:
                raise RuntimeError(f"this command did not start to serve: {' '.join(command)}")
            yield Listener(port, process.pid)
        finally:
            process.kill()


def _output(*command: object) -> str:
    return subprocess.run([*map(str, command)], capture_output=True, text=True, check=True, timeout=TIMEOUT_S).stdout


def _cpu_s(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _settled_rss_mib(process: Listener) -> float:
    time.sleep(SETTLE_S)
    pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    return round(pages * resource.getpagesize() / 2**20, 1)


async def _measure_with_agents(rounds: int, scale: float) -> ProxyResults:
    async with running_agents("steady") as cluster:
        return await asyncio.to_thread(measure, cluster.agents[0].url, rounds, scale)


def _print_tables(results: ProxyResults) -> None:
    print(f"{'workload':26}{'route':9}{'requests/s':>11}{'p50 ms':>9}{'p99 ms':>9}{'CPU us':>9}{'of HAProxy':>12}")
    for each in results.speeds:
        share = f"{results.share_of_haproxy[each.workload]:12.0%}" if each.route == "raftq" else ""
        figures = f"{each.per_second:11,.0f}{each.p50_ms:9.2f}{each.p99_ms:9.2f}{each.cpu_us:9.1f}"
        print(f"{each.workload:26}{each.route:9}{figures}{share}")
    print("\nresident memory of the proxy")
    for situation, mib in results.rss_mib.items():
        print(f"{situation:35}{mib:7.1f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.proxy_speed", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each workload on each route (default: 5)")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of requests (default: 1)")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args()
    if options.rounds < 1 or not 0.01 <= options.scale <= 10:
        parser.error("--rounds must be at least 1, and --scale must be from 0.01 to 10")
    for program in ("haproxy", "redis-server", "redis-benchmark", "redis-cli"):
        if shutil.which(program, path=_PATH) is None:
            parser.error(f"{program} is missing: run apt-get install haproxy redis-server redis-tools")
    raise_open_file_limit()
    results = asyncio.run(_measure_with_agents(options.rounds, options.scale))
    if options.json:
        print(msgspec.json.encode(results).decode())
    else:
        _print_tables(results)


if __name__ == "__main__":
    main()
