"""The command `python -m benchmarks cluster`, which measures failover times and resource usage on Kubernetes.

The benchmarks need the fault-injecting test cluster (see "Cluster tests" in `tests/README.md`). Those that isolate
nodes or stop the API server disrupt everything else that runs on that cluster.
"""

import argparse
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.failover import agent_pods, plain_lease
from benchmarks.optional import application, in_process, kopf_operators, leader_services, leases
from benchmarks.optional.singletons import elections, lost_nodes, tenants
from benchmarks.proxy import failover as proxy_failover
from benchmarks.resources import idle_pods, throttled_pods
from benchmarks.routing import agent_services, routes, web
from benchmarks.shared.figures import Figure
from benchmarks.shared.stage import Stage
from tests.support.cluster import cluster_access, cluster_faults
from tests.support.cluster.cluster_access import CHART, Image
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.prerequisites import TRAEFIK

_WITH_OWN_RELEASE = ("web-", "proxy-", "routes")
"""Prefixes of benchmarks that do not need the shared Helm release to be installed."""


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    options = _parse(arguments)
    faults = cluster_access.missing() or cluster_faults.find()
    if isinstance(faults, str):
        print(f"benchmarks: {faults}", file=sys.stderr)
        return 1
    if "routes" in (options.rows or ROWS) and not TRAEFIK.is_met:
        print(f"benchmarks: {TRAEFIK.reason}", file=sys.stderr)
        return 1
    image = Image.parse(os.environ["RAFTQ_E2E_IMAGE"])
    figures = []
    try:
        with cluster_access.open_access() as access, namespace("bench") as name, Release(access, name) as release:
            if not all(row.startswith(_WITH_OWN_RELEASE) for row in options.rows or ROWS):
                release.install(image)
                release.wait_settled()
            stage = Stage(
                access, faults, image, release, options.rounds, options.idle_seconds, options.events, options.chart
            )
            for row in options.rows or ROWS:
                for each in ROWS[row](stage):
                    figures.append(each)
                    if options.output:
                        options.output.write_bytes(msgspec.json.encode(figures))
                    if not options.json:
                        print(each, flush=True)
    except KeyboardInterrupt:
        return 130
    finally:  # the figures before an error took long to measure
        if options.json:
            print(msgspec.json.encode(figures).decode())
    return 0


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks cluster",
        description="Benchmark the image in RAFTQ_E2E_IMAGE on the fault-injecting test cluster in KUBECONFIG. A full "
        "run takes about 4 hours. The goals in the output are the project's targets for that test cluster.",
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"benchmarks to run: {', '.join(ROWS)} (default: all)")
    parser.add_argument(
        "--json",
        action="store_true",
        help="print all results, with the value of each round, as a JSON array at the end",
    )
    parser.add_argument("--output", type=Path, metavar="FILE", help="save that array in FILE after each benchmark")
    parser.add_argument(
        "--rounds",
        type=int,
        default=50,
        metavar="N",
        help="number of times that each benchmark repeats its fault; slower benchmarks run fewer rounds, usually N/10 "
        "(default: 50)",
    )
    parser.add_argument(
        "--idle-seconds",
        type=float,
        default=600.0,
        metavar="S",
        help="duration in seconds of the benchmarks that observe the agents over time, such as idle (default: 600)",
    )
    parser.add_argument(
        "--events",
        type=lambda text: text.split(","),
        default=tuple(routes.SCENARIOS),
        metavar="NAME,NAME",
        help=f"events that the benchmark routes measures: {', '.join(routes.SCENARIOS)} (default: all)",
    )
    parser.add_argument(
        "--chart",
        type=Path,
        default=CHART,
        metavar="DIR",
        help="chart that the benchmark routes installs, to measure the image of another version (default: this "
        "checkout's)",
    )
    options = parser.parse_args(arguments)
    if unknown := [row for row in options.rows if row not in ROWS]:
        parser.error(f"unknown benchmark: {unknown[0]} (choose from {', '.join(ROWS)})")
    if unknown := [event for event in options.events if event not in routes.SCENARIOS]:
        parser.error(f"unknown event: {unknown[0]} (choose from {', '.join(routes.SCENARIOS)})")
    if options.chart != CHART and options.rows != ["routes"]:
        parser.error("--chart applies only to the benchmark routes, so run that benchmark alone")
    if not (options.chart / "Chart.yaml").is_file():
        parser.error(f"--chart: {options.chart} is not a folder with a Chart.yaml")
    if min(options.rounds, options.idle_seconds) < 1:
        parser.error("--rounds and --idle-seconds must be at least 1")
    if options.output and (options.output.is_dir() or not os.access(options.output.parent, os.W_OK)):
        parser.error(f"cannot write {options.output}: --output must name a file in an existing, writable folder")
    return options


ROWS: dict[str, Callable[[Stage], Iterator[Figure]]] = {
    "install": agent_services.measure_install,
    "kill": agent_pods.measure_kills,
    "web-unready": partial(
        web.measure_web_outage, web.make_unready, "failing its readiness probe, pod marked not Ready", "2"
    ),
    "web-frozen": partial(web.measure_web_outage, web.freeze, "frozen, pod marked not Ready", "2"),
    "web-crash": partial(web.measure_web_outage, web.crash_again, "killed, with its restart delayed by back-off", "3"),
    "web-delete": web.measure_web_deletion,
    "web-rollout": web.measure_web_rollout,
    "web-slow-proxy": web.measure_web_slow_proxy,
    "web-broken": web.measure_web_broken,
    "routes": routes.measure_routes,
    **{f"proxy-{name}": partial(proxy_failover.measure_proxy, event) for name, event in proxy_failover.EVENTS.items()},
    "lease": partial(plain_lease.measure_plain_lease, "kill"),
    "lease-release": leases.measure_released_leases,
    "lease-clients": leases.measure_lease_clients,
    "lease-many": leases.measure_many_leases,
    **{
        f"application-{name}": partial(application.measure_application, crash)
        for name, crash in application.CRASHES.items()
    },
    "service-kill": leader_services.measure_service_kills,
    "service-node": leader_services.measure_service_nodes,
    "service-rollout": leader_services.measure_service_rollout,
    "service-many": leader_services.measure_many_services,
    "service-namespaces": leader_services.measure_many_namespaces,
    "program-kill": elections.measure_program_crashes,
    "program-kill-tls": elections.measure_tls_crashes,
    "program-kill-again": elections.measure_second_crashes,
    "program-outage": elections.measure_program_outages,
    "program-many": elections.measure_many_elections,
    "program-flood": tenants.measure_flooded_agents,
    "lead": in_process.measure_in_process_elections,
    "kopf": kopf_operators.measure_kopf_operators,
    "rollout": agent_services.measure_rollout,
    "node": agent_pods.measure_lost_node,
    "program-node": lost_nodes.measure_default_lease_nodes,
    "program-node-short": lost_nodes.measure_short_lease_nodes,
    "lease-node": partial(plain_lease.measure_plain_lease, "node"),
    "api": agent_pods.measure_api_outage,
    "idle": idle_pods.measure_idle,
    "throttled": throttled_pods.measure_throttled,
}
