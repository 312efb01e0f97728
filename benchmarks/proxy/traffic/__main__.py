"""Sends the same traffic directly, through HAProxy and through `raftq proxy`, and compares the results.

Run `python -m benchmarks.proxy.traffic`. It takes about five minutes, and needs user namespaces, /dev/net/tun, and
Debian's packages haproxy, iproute2, mosquitto, nginx and redis-server. The clients are 0 and 50 ms away, in network
namespaces with the default sysctls. Each kind of traffic runs alone, and then beside 2,000 idle connections on each
route that have each fetched 40 kB.

Goals: the proxy reaches 85% of the rate of HAProxy on one thread. A subscriber that has paused catches up at most 0.5 s
later than directly. nginx cuts off no more slow readers than directly. A row that misses a goal is marked MISSED.
"""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from socket import socket
from typing import NamedTuple

import msgspec

import raftq_k8s
from benchmarks.proxy import harness
from benchmarks.proxy.harness import ROUTES
from benchmarks.proxy.network import ClientHost, client_host
from benchmarks.proxy.traffic import pod, results, subscribers, web_clients
from benchmarks.proxy.traffic.results import CatchUpRow, RateRow, Situation, SlowReaderRow, TrafficResults
from benchmarks.shared.progress import say

TRANSFERS: dict[str, Callable[[socket], web_clients.Transfer]] = {
    "upload": web_clients.upload,
    "download": web_clients.download,
}
PARTS = *TRANSFERS, "pause", "slow"
RTTS_MS = 0, 50
IDLE_COUNTS = 0, 2000


class Scene(NamedTuple):
    hosts: Sequence[ClientHost]
    ports: Mapping[str, pod.Ports]
    idle_connections: int


def measure(
    agent_url: str, parts: Sequence[str], rtts_ms: Sequence[int], idle_counts: Sequence[int], rounds: int
) -> TrafficResults:
    congestion_control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    say(f"measuring the proxy in {Path(raftq_k8s.__file__).parent}, with the congestion control {congestion_control}")
    found = TrafficResults()
    with ExitStack() as stack:
        ports = stack.enter_context(pod.applications(agent_url))
        idle_host, *hosts = (stack.enter_context(client_host(*each)) for each in enumerate([0, *rtts_ms], start=1))
        for count in idle_counts:
            scene = Scene(hosts, ports, count)
            say(f"{count:,} idle connections on each route")
            with web_clients.idle_connections(idle_host, ports[pod.NGINX], count):
                for traffic in TRANSFERS:
                    if traffic in parts:
                        found.rates += [_compare_rates(scene, traffic, host, rounds) for host in hosts]
                if "pause" in parts:
                    found.catch_ups += _compare_catch_ups(scene)
                if "slow" in parts:
                    found.slow_readers += _compare_slow_readers(scene)
    return found


def _compare_rates(scene: Scene, traffic: str, host: ClientHost, rounds: int) -> RateRow:
    """Measure the routes in turns, so that a change in the machine's load affects all of them."""
    samples: dict[str, list[float]] = {route: [] for route in ROUTES}
    for number in range(1, rounds + 1):
        for route, port in scene.ports[pod.NGINX].items():
            samples[route].append(web_clients.sample_rate(TRANSFERS[traffic], host, port))
        rates = ", ".join(f"{route} {samples[route][-1] / 1e6:,.1f}" for route in ROUTES)
        say(f"{traffic} at {host.rtt_ms} ms, round {number} of {rounds}: {rates} MB/s")
    return results.rate_row(Situation(traffic, host.rtt_ms, scene.idle_connections), samples)


def _compare_catch_ups(scene: Scene) -> Iterator[CatchUpRow]:
    say(f"the subscribers pause for {subscribers.PAUSE_S:.0f} s")
    times = subscribers.catch_up_times(scene.hosts, scene.ports)
    for broker, host in product(subscribers.BROKERS, scene.hosts):
        seconds = {route: times[subscribers.SubscriberGroup(broker, host, route)] for route in ROUTES}
        yield results.catch_up_row(
            Situation(f"{broker.name} subscribers", host.rtt_ms, scene.idle_connections), seconds
        )


def _compare_slow_readers(scene: Scene) -> Iterator[SlowReaderRow]:
    say(f"the slow readers read for {web_clients.SLOW_FOR_S:.0f} s")
    paces = web_clients.SLOW_BYTES_PER_SECOND
    with ThreadPoolExecutor(len(scene.hosts) * len(ROUTES) * len(paces)) as threads:
        readers = {
            (host, route): [threads.submit(web_clients.download_slowly, host, port, pace) for pace in paces]
            for host, (route, port) in product(scene.hosts, scene.ports[pod.NGINX].items())
        }
    for host in scene.hosts:
        downloads = {route: [each.result() for each in readers[host, route]] for route in ROUTES}
        yield results.slow_reader_row(Situation("slow readers", host.rtt_ms, scene.idle_connections), downloads)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.proxy.traffic", description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this traffic (repeatable)")
    parser.add_argument("--rtt", type=int, choices=RTTS_MS, help="use only this round-trip time, in ms")
    parser.add_argument("--idle", type=int, choices=IDLE_COUNTS, help="use only this number of idle connections")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each upload and download (default: 5)")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    programs = "haproxy", "ip", "mosquitto", "nginx", "redis-server"
    harness.require_programs(parser, programs, "haproxy iproute2 mosquitto nginx redis-server")
    rtts_ms = RTTS_MS if options.rtt is None else [options.rtt]
    idle_counts = IDLE_COUNTS if options.idle is None else [options.idle]
    found = harness.run_in_pod(lambda url: measure(url, options.only or PARTS, rtts_ms, idle_counts, options.rounds))
    print(msgspec.json.encode(found).decode() if options.json else results.format_tables(found))


if __name__ == "__main__":
    main()
