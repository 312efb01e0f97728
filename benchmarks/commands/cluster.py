"""The command `python -m benchmarks cluster`, which measures failover times and resource usage on Kubernetes.

The benchmarks need the fault-injecting test cluster (see "Cluster tests" in `CONTRIBUTING.md`). Those that isolate
nodes or stop the API server disrupt everything else that runs on that cluster.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple, TypeVar

import msgspec
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from benchmarks.failover.comparison import installation
from benchmarks.failover.comparison.contender import MAIN_ROUTE
from benchmarks.failover.comparison.events import EVENTS
from benchmarks.optional import application, in_process, kopf_operators, leader_services, leases
from benchmarks.optional.singletons import elections, lost_nodes, tenants
from benchmarks.optional.singletons.footprint import measure_footprint
from benchmarks.proxy import failover
from benchmarks.routing import routes, web
from benchmarks.shared.connection_outcomes import Outcome, RouteOutcome
from benchmarks.shared.disruptions import Disruption
from benchmarks.shared.progress import say
from tests.support import timeouts
from tests.support.cluster import cluster_access, cluster_faults, web_example
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import CHART, Access, Image, Object, helm
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ElectedWorkload, elected
from tests.support.cluster.hardened_singletons import hardened
from tests.support.cluster.leasing_workload import LeasingWorkload, releasing
from tests.support.cluster.led_workload import LedWorkload
from tests.support.cluster.program_reports import Run
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, STEADY, Release, namespace, serving
from tests.support.cluster.request_load import RequestLoad
from tests.support.cluster.route_history import labelled_at
from tests.support.prerequisites import TRAEFIK
from tests.support.waiting import eventually

_CALM_S = 2.0
"""kube-proxy applies changes once a second. The return of the killed pod must not delay the next round."""

_WITH_OWN_RELEASE = ("web-", "proxy-", "routes")
"""Prefixes of benchmarks that do not need the shared Helm release to be installed."""

Workload = TypeVar("Workload")


class Figure(msgspec.Struct):
    """One row of the result."""

    what: str
    unit: str
    goal: str
    median: float
    worst: float
    values: list[float]

    def __str__(self) -> str:
        many = f" (median of {len(self.values)}, worst {self.worst:g})" if len(self.values) > 1 else ""
        goal = f"; goal: {self.goal}" if self.goal else ""
        return f"{self.what}: {self.median:g} {self.unit}{many}{goal}"


def figure(what: str, unit: str, goal: str, values: Sequence[float]) -> Figure:
    rounded = [round(value, 3) for value in values]
    return Figure(what, unit, goal, round(median(rounded), 3), max(rounded), rounded)


class Stage(NamedTuple):
    """The cluster, Helm release and options that all benchmarks of a run share."""

    access: Access
    faults: Faults
    image: Image
    release: Release
    rounds: int
    """Number of times that a benchmark repeats its fault. Slower benchmarks use `few_rounds`."""
    idle_seconds: float
    """Duration of the benchmarks that observe the agents over a period of time."""
    events: Sequence[str] = tuple(routes.SCENARIOS)
    """The scenarios that the benchmark `routes` runs."""
    chart: Path = CHART
    """The chart that the benchmark `routes` installs."""

    @property
    def few_rounds(self) -> int:
        return max(1, self.rounds // 10)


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


@contextmanager
def _installed(access: Access, image: Image, *values: str) -> Iterator[Release]:
    with namespace("bench") as name, Release(access, name) as release:
        release.install(image, *values)
        release.wait_settled()
        yield release


# ------------------------------------------------------------------------------------------------------------- failover


def _measure_kills(stage: Stage) -> Iterator[Figure]:
    """Measure failovers after a SIGKILL of the leader. Each killed pod is replaced, to avoid restart back-off."""
    release, found = stage.release, []
    for _ in range(stage.rounds):
        release.wait_settled()
        time.sleep(_CALM_S)
        leader = release.wait_settled()
        found.append(release.failover(stage.faults.killer(release.namespace, [leader.name]), watch_s=2.0))
        release.kubectl("delete", "pod", leader.name, "--grace-period=1")
    release.assert_never_two_leaders()
    goals = {BY_LABEL: "median 1.6, slowest 2.5", DIRECT: "median 0.2, slowest 1.3"}
    for service in release.leader_services:
        answers = [each.routes[service].answer_s for each in found]
        yield figure(f"leader killed → new leader responds through {service}", "s", goals[service], answers)
        moves = [each.routes[service].moved_s for each in found]
        yield figure(f"leader killed → last request through {service} misses the new leader", "s", "", moves)
    yield figure("leader killed → new leader elected", "s", "", [each.elected_s for each in found])
    yield figure(
        "leader elected → its pod labelled", "s", "slowest 0.15", [each.labelled_s - each.elected_s for each in found]
    )
    for service in release.leader_services:
        lags = [each.routes[service].endpoint_s - each.elected_s for each in found]
        yield figure(f"leader elected → its pod listed in the EndpointSlice of {service}", "s", "slowest 0.6", lags)


def _measure_plain_lease(event: str, stage: Stage) -> Iterator[Figure]:
    """Measure one event of `make bench-failover`, for a Kubernetes Lease with the usual timings."""
    with installation.installed(stage.access, stage.image, ["lease"]) as contenders:
        rounds = EVENTS[event].measure(contenders, stage.faults, stage.few_rounds)["lease"]
    what = f"without raftq, with a Lease of 15 s: {EVENTS[event].title.lower()} → {EVENTS[event].first_figure}"
    yield figure(what, "s", "", [each[MAIN_ROUTE].outcome.moved_s for each in rounds])


def _measure_released_leases(stage: Stage) -> Iterator[Figure]:
    """Measure the failover of client-go's Leases, both when the agents release them and when they do not."""
    clients = leases.build_clients(stage.faults)
    listed, unlisted = [f"listed{number}" for number in range(10)], ["unlisted0", "unlisted1"]
    with releasing(stage.access, stage.image, listed) as (_, shop), ThreadPoolExecutor(1) as beside:
        released, plain = ([LeasingWorkload(stage.access, shop, name) for name in each] for each in (listed, unlisted))
        for each in (*released, *plain):
            each.create(leases.candidate(clients, "client-go", shop))
        crash = partial(leases.time_takeover, leases.first_crash, stage.faults)
        waited = beside.submit(_side_by_side, crash, plain, stage.few_rounds)
        few = released[:4]  # each of their rounds replaces a pod: ten at once overload two cores
        for what, ending, workloads, goal in (
            ("killed", leases.first_crash, released, "median 1.7"),
            ("killed, with its restart delayed by back-off", leases.later_crash, released, "median 2.5"),
            ("killed for exceeding its memory limit", leases.oom_kill, few, "4"),
            ("evicted", leases.eviction, few, "4"),
        ):
            seconds = _side_by_side(partial(leases.time_takeover, ending, stage.faults), workloads, stage.rounds)
            yield figure(f"Lease holder {what} → next holder acquires the Lease", "s", goal, seconds)
        yield figure(
            "Lease holder killed, Lease not released by the agents → next holder acquires the Lease",
            "s",
            "",
            waited.result(),
        )


def _measure_lease_clients(stage: Stage) -> Iterator[Figure]:
    """Measure the Lease failover of each client library.

    Fail afterwards if the agents released a Lease of the official Java client, or do not report why they did not.
    """
    clients = leases.build_clients(stage.faults)
    with releasing(stage.access, stage.image, list(leases.CLIENTS), *STEADY) as (release, shop):
        workloads = {name: LeasingWorkload(stage.access, shop, name) for name in leases.CLIENTS}
        for name, workload in workloads.items():
            workload.create(leases.candidate(clients, name, shop))
            workload.wait_settled()

        def measure(workload: LeasingWorkload) -> Figure:
            seconds = [
                leases.time_takeover(leases.eviction if number % 2 else leases.first_crash, stage.faults, workload)
                for number in range(stage.few_rounds)
            ]
            return figure(
                f"Lease holder ({workload.name}) killed or evicted → next holder acquires the Lease", "s", "", seconds
            )

        with ThreadPoolExecutor(len(workloads)) as threads:
            yield from threads.map(measure, workloads.values())
        refused = release.listed("leases")["java"]
    assert refused["released"] == 0, refused
    assert "kubernetes-client/java" in refused["problem"], refused


def _measure_many_leases(stage: Stage) -> Iterator[Figure]:
    """Measure what an agent needs without Leases, and with 50 held Leases. Each has a new Helm release.

    The requests are counted at the API server, because an agent's metrics omit kopf's requests. No other pods may
    therefore use the Kubernetes API, except those of the idle Helm release that all benchmarks share.
    The pods get the profile `steady`, because earlier releases overload the machine with 50 Leases.
    """
    memory: list[float] = []
    idle_requests = 0.0
    for count in (0, 50):
        names, what = [f"lease{number}" for number in range(count)], f"an agent with {count or 'no'} Leases"
        with ExitStack() as stack:
            release, shop = stack.enter_context(releasing(stage.access, stage.image, names, *STEADY))
            if names:
                stack.enter_context(leases.holding(stage.access, stage.image, shop, names))
            release.wait_settled()
            time.sleep(20)  # until the agents have read each holder's pod for the second time
            before, start = leases.count_pod_requests(stage.access), time.monotonic()
            time.sleep(min(120.0, stage.idle_seconds))
            hourly = 3600 * (leases.count_pod_requests(stage.access) - before) / (time.monotonic() - start)
            if names:
                assert all(each["holder"] and not each["problem"] for each in release.listed("leases").values())
            samples = [_scrape(release, name) for name in release.members]
            processes = [stage.faults.processes(release.namespace, name) for name in release.members]
            threads = [sum(len([*each.glob("task/*")]) for each in pod) for pod in processes]
        # Both Helm releases have the same number of agents, and without Leases they send the same requests.
        idle_requests = idle_requests if names else hourly / 2
        resident = [_total(each, "process_resident_memory_bytes") / 2**20 for each in samples]
        memory.append(median(resident))
        yield figure(f"threads of {what}", "threads", "14", threads)
        yield figure(f"file descriptors of {what}", "files", "", [_total(each, "process_open_fds") for each in samples])
        yield figure(f"memory usage of {what}", "MiB", "", resident)
        requests = (hourly - idle_requests) / len(samples)
        yield figure(f"Kubernetes API requests per hour by {what}", "requests", "", [requests])
    yield figure(f"additional memory usage of {what}", "MiB", "10", [each - memory[0] for each in resident])


def _side_by_side(measure: Callable[[Workload], float], workloads: Sequence[Workload], rounds: int) -> list[float]:
    """Shares the rounds among the workloads, because most of a round is waiting."""

    def share(number: int) -> list[float]:
        return [measure(workloads[number]) for _ in range(number, rounds, len(workloads))]

    with ThreadPoolExecutor(len(workloads)) as threads:
        return [seconds for found in threads.map(share, range(len(workloads))) for seconds in found]


def _measure_application(crash: application.Crash, stage: Stage) -> Iterator[Figure]:
    """Measure a crash of the application in a new Helm release. Fail afterwards if two instances ran together."""
    pod_address = next(iter(stage.release.pods.values())).address or ""
    with (
        namespace("application") as name,
        Release(stage.access, name) as release,
        application.installed(release, stage.image, stage.faults, pod_address) as beside,
    ):
        seconds = [beside.cause(crash) for _ in range(stage.rounds)]
    yield figure(f"{crash.what} killed → application runs again", "s", f"median {crash.goal}", seconds)
    yield figure("two instances ran at the same time", "times", "0", [len(beside.overlaps)])
    assert not beside.overlaps, "\n".join(beside.overlaps)


def _measure_service_kills(stage: Stage) -> Iterator[Figure]:
    with leader_services.led(stage.access, stage.image) as (_, workload):
        seconds = leader_services.kill_leaders(workload, stage.faults, stage.rounds)
    yield figure(
        "active pod killed → another pod responds through the leader Service", "s", "median 0.35, slowest 1.5", seconds
    )


def _measure_service_nodes(stage: Stage) -> Iterator[Figure]:
    with leader_services.led(stage.access, stage.image) as (release, workload):
        seconds = leader_services.cut_off_nodes(release, workload, stage.faults, stage.few_rounds)
    yield figure("active pod's node isolated → another pod responds through the leader Service", "s", "3", seconds)


def _measure_service_rollout(stage: Stage) -> Iterator[Figure]:
    with leader_services.led(stage.access, stage.image) as (_, workload):
        for what, load in leader_services.replace_pods(stage.access, workload):
            of = f"(of {load.answers.total():,}) through a leader Service during {what}"
            yield figure(f"failed connections {of}", "connections", "0", [len(load.failures)])
            yield figure(f"changes of the active pod during {what}", "changes", "1", [len(load.changes) - 1])


def _measure_many_services(stage: Stage) -> Iterator[Figure]:
    """Two hundred leader Services, half of them for each of two Deployments."""
    count = 200
    with leader_services.led(stage.access, stage.image) as (release, first):
        second = LedWorkload(stage.access, first.namespace, "invoices")
        second.create(stage.image)
        second.wait_ready()
        before = _scrape(release, release.wait_settled().name)
        for half in (first, second):
            half.create_leader_services(count // 2 - 1)
        created = time.monotonic()
        eventually(
            lambda: leader_services.routed_pods(stage.access, first.namespace).total() == count,
            "all leader Services to have an active pod",
            300,
        )
        yield figure(f"{count} leader Services created → all have an active pod", "s", "", [time.monotonic() - created])
        cpu, after = _watch_idle(release, stage)
        yield figure(f"CPU usage of the leader with {count} idle leader Services", "% of a core", "20", [cpu])
        memory = _total(after, "process_resident_memory_bytes") - _total(before, "process_resident_memory_bytes")
        yield figure(
            f"additional memory usage of the leader with {count} leader Services", "MiB", "30", [memory / 2**20]
        )
        seconds = leader_services.cut_off_half(stage.access, (first, second), stage.faults)
        yield figure(
            f"node with the active pod of half of {count} leader Services isolated → none routes to that pod",
            "s",
            "5",
            [seconds],
        )


def _watch_idle(release: Release, stage: Stage) -> tuple[float, list[Sample]]:
    """Return the leader's CPU usage as a percentage of one core, and the leader's metrics."""
    time.sleep(20)  # until what was created has settled
    leader, start = release.wait_settled().name, time.monotonic()
    before = _scrape(release, leader)
    time.sleep(min(60.0, stage.idle_seconds))
    after, passed_s = _scrape(release, leader), time.monotonic() - start
    cpu = _total(after, "process_cpu_seconds_total") - _total(before, "process_cpu_seconds_total")
    return 100 * cpu / passed_s, after


def _measure_many_namespaces(stage: Stage) -> Iterator[Figure]:
    """A thousand leader Services in twenty namespaces, each with a Deployment."""
    count = 20
    with ExitStack() as stack:
        own, *shops = [stack.enter_context(namespace(name)) for name in ("agents", *["shop"] * count)]
        release = stack.enter_context(Release(stage.access, own))
        release.install(stage.image, *STEADY, *serving(*shops))
        for shop in shops:
            workload = LedWorkload(stage.access, shop)
            workload.create(stage.image, 1)
            workload.wait_ready()
            workload.create_leader_services(49)

        def routed() -> int:
            return sum(leader_services.routed_pods(stage.access, shop).total() for shop in shops)

        eventually(lambda: routed() == 50 * count, "all leader Services to have an active pod", 600, every_s=5)
        what = f"{50 * count} leader Services in {count} namespaces"
        term = release.wait_settled().term
        cpu, _ = _watch_idle(release, stage)
        yield figure(f"CPU usage of the leader with {what}", "% of a core", "50", [cpu])
        elections = release.wait_settled().term - term
        yield figure(f"Raft elections with {what}", "elections", "0", [elections])


def _measure_container_kills(stage: Stage, workload: ElectedWorkload, *, tls: bool) -> Iterator[Figure]:
    """Measure the failover after the holder's container is killed, and the size of each holder's wrapper."""
    faults, sizes, how = stage.faults, [], "with TLS" if tls else "without TLS"

    def killed(run: Run) -> Callable[[], None]:
        sizes.append(measure_footprint(faults.processes(workload.namespace, run.pod)))
        say(f"killing a singleton's container {how}: round {len(sizes)} of {stage.rounds}")
        return stage.faults.killer(workload.namespace, [run.pod])

    seconds = elections.time_starts(workload, stage.rounds, killed)
    yield figure(f"singleton's container killed → singleton starts again, {how}", "s", "median 0.9", seconds)
    pss, anonymous, folder = zip(*sizes, strict=True)
    yield figure(f"memory usage of a holder's wrapper {how} (PSS)", "MB", "40" if tls else "32", pss)
    yield figure(f"anonymous memory of a holder's wrapper {how}", "MB", "", anonymous)
    yield figure("size of the wrapper's folder", "MB", "25", folder[:1])


def _measure_tls_crashes(stage: Stage) -> Iterator[Figure]:
    with hardened(stage.access, stage.image) as installed, namespace("jobs") as shop:
        workload = installed.create_singleton(shop, "jobs")
        yield from _measure_container_kills(stage, workload, tls=True)
        overlaps = elections.check_runs(installed.reports, [workload])
        yield figure("two instances ran at the same time", "times", "0", [len(overlaps)])


def _lose_nodes(stage: Stage, lease_s: int, *cases: tuple[bool, int, str]) -> Iterator[Figure]:
    """Each case gives whether Raft's leader is on the lost node, the number of rounds, and the goal."""
    options = ("--lease", str(lease_s))
    with lost_nodes.spread_singletons(stage.access, stage.image, stage.release, stage.faults, *options) as spread:
        for of_leader, rounds, goal in cases:
            losses = [spread.lose_node(of_leader=of_leader) for _ in range(rounds)]
            what = (
                f"node with a Raft {'leader' if of_leader else 'follower'} isolated {rounds} times, lease {lease_s} s"
            )
            seconds = [each for loss in losses for each in loss.seconds]
            yield figure(f"{what} → its singletons run on another node", "s", goal, seconds)
            healthy, attached = sum(loss.healthy for loss in losses), sum(loss.attached for loss in losses)
            yield figure(
                f"{what}: stopped singletons on other nodes",
                f"of {healthy}, of which {attached} used the lost agent",
                "0",
                [sum(len(loss.stopped) for loss in losses)],
            )
        overlaps = elections.check_runs(spread.reports, spread.workloads)
        yield figure("two instances ran at the same time", "times", "0", [len(overlaps)])


def _measure_short_lease_nodes(stage: Stage) -> Iterator[Figure]:
    return _lose_nodes(stage, 5, (True, stage.rounds, "median 6.5"))


def _measure_default_lease_nodes(stage: Stage) -> Iterator[Figure]:
    return _lose_nodes(stage, 10, (True, stage.few_rounds, ""), (False, stage.few_rounds, ""))


def _measure_flood(stage: Stage) -> Iterator[Figure]:
    seconds = min(60.0, stage.idle_seconds)
    found = tenants.measure_flood(stage.access, stage.image, stage.faults, seconds)
    what = f"while another namespace sends {tenants.FACTOR} times its limits for {seconds:g} s"
    yield figure(f"stopped singletons {what}", f"of {tenants.SINGLETONS}", "0", [found.stopped])
    yield figure("failed requests of the simulated singletons", "requests", "", [found.failed_requests])
    yield figure("least time that a simulated singleton had left before a stop", "s", "", [found.least_margin_s])
    yield figure("new Raft terms", "terms", "0", [found.terms])
    yield figure("another agent leads afterwards", "times", "0", [found.has_other_leader])
    yield figure("joins of the flood", "per second", f"{found.wanted_per_s:g}", [found.outcomes.total() / seconds])
    for outcome, count in found.outcomes.most_common():
        yield figure(f"joins of the flood with the outcome {outcome}", "requests", "", [count])
    for usage, unit, (leader, *followers) in (
        ("CPU usage before the flood", "% of a core", found.quiet_cpu),
        ("CPU usage during the flood", "% of a core", found.cpu),
        ("memory usage at the end of the flood", "MiB", found.memory_mib),
    ):
        yield figure(f"leader's {usage}", unit, "", [leader])
        yield figure(f"a follower's {usage}", unit, "", followers)


def _measure_program_crashes(stage: Stage) -> Iterator[Figure]:
    def killed(run: Run) -> Callable[[], None]:
        return stage.faults.killer(workload.namespace, [run.pod], process=run.process)

    with elected(stage.access, stage.image, "jobs") as (release, reports, (workload,)):
        yield from _measure_container_kills(stage, workload, tls=False)
        seconds = elections.time_starts(workload, stage.few_rounds, killed)
        yield figure("singleton's program killed → singleton starts again", "s", "0.2", seconds)

        def moved(run: Run) -> Callable[[], object]:
            leader = release.place(release.pods[release.wait_settled().name])
            path = "/v1/elections/jobs/move"
            return lambda: release.access.ask(leader, "POST", path, {}, 30.0, release.token)

        seconds = elections.time_starts(workload, stage.few_rounds, moved, replaces_pod=False)
        yield figure(
            "singleton move requested → singleton runs in another pod",
            "s",
            "0.2 plus the program's time to stop and start",
            seconds,
        )
        yield figure(
            "two instances ran at the same time", "times", "0", [len(elections.check_runs(reports, [workload]))]
        )


def _measure_second_crashes(stage: Stage) -> Iterator[Figure]:
    with elected(stage.access, stage.image, *(f"jobs{number}" for number in range(4))) as (_, reports, workloads):
        seconds = _side_by_side(partial(elections.time_second_crash, stage.faults), workloads, stage.rounds)
        yield figure(
            "singleton's container killed after earlier crashes in all pods → singleton starts again", "s", "2", seconds
        )
        yield figure(
            "two instances ran at the same time", "times", "0", [len(elections.check_runs(reports, workloads))]
        )


def _measure_program_outages(stage: Stage) -> Iterator[Figure]:
    """Count a singleton's restarts while the API server and DNS are stopped, and then while leaders are killed."""
    with elected(stage.access, stage.image, "jobs") as (release, reports, (workload,)):
        before = workload.wait_running()
        with stage.faults.control_plane("apiserver", "stop"), stage.faults.control_plane("dns", "stop"):
            time.sleep(min(300.0, stage.idle_seconds))
        for _ in range(stage.few_rounds):
            leader = release.wait_settled()
            stage.faults.kill(release.namespace, [leader.name])
            release.wait_elected(leader, timeouts.RECOVERY_S)
        release.wait_settled()
        runs = [run for run in reports.of("jobs") if run.started >= before.started]
        yield figure(
            "singleton restarts during outages of the API server, DNS and the leader", "times", "0", [len(runs) - 1]
        )


def _measure_many_elections(stage: Stage) -> Iterator[Figure]:
    """Measure the leader's CPU usage with simulated candidates, which send a wrapper's requests but run no program."""
    count, release = 200, stage.release
    leader = release.wait_settled().name

    def cpu_seconds() -> float:
        return _total(_scrape(release, leader), "process_cpu_seconds_total")

    place = release.place(release.pods[leader])
    share = elections.load_agents(place, release.token, count, min(60.0, stage.idle_seconds), cpu_seconds)
    wrappers = count * elections.CANDIDATES_PER_ELECTION
    yield figure(
        f"CPU usage of the leader with {wrappers} candidates in {count} elections", "% of a core", "30", [100 * share]
    )


def _measure_in_process_elections(stage: Stage) -> Iterator[Figure]:
    found = in_process.measure(stage.access, stage.faults, stage.release, stage.rounds)
    for case, seconds in sorted(found.seconds.items()):
        event = "holder killed" if case.crashes else "work ended in the holder's deleted pod"
        yield figure(f"{case.library}: {event} → work starts in the standby", "s", case.goal, seconds)
    yield figure("two runs of the work overlapped", "times", "0", [len(found.overlaps)])


def _measure_kopf_operators(stage: Stage) -> Iterator[Figure]:
    found = kopf_operators.measure(stage.access, stage.faults, stage.release, stage.rounds)
    for how, goal, recoveries in (
        ("under raftq run", "3", found.raftq),
        ("with peering and random priorities", "", found.random_priority),
        ("with peering and a fixed identity and priority for each pod", "", found.fixed_priority),
    ):
        what = f"kopf operator {how}"
        yield figure(f"{what}: container killed → timer runs again", "s", goal, [each.seconds for each in recoveries])
        by_standby = sum(each.by_standby for each in recoveries)
        yield figure(f"{what}: rounds in which the other pod took over", f"of {len(recoveries)}", "", [by_standby])


def _measure_lost_node(stage: Stage) -> Iterator[Figure]:
    """Measure the failover after the leader's node is isolated, including the time that isolating the node takes."""
    release, found = stage.release, []
    for _ in range(stage.few_rounds):
        node = release.pods[release.wait_settled().name].node or ""
        with ExitStack() as stack:
            found.append(release.failover(partial(stack.enter_context, stage.faults.isolated_node(node))))
    yield figure("leader's node isolated → new leader's pod labelled", "s", "2", [each.labelled_s for each in found])


def _measure_api_outage(stage: Stage) -> Iterator[Figure]:
    """Stop the API server for 60 s, kill the leader after 20 s, and measure when writes and the label recover."""
    release, pauses, lags = stage.release, [], []
    for number in range(stage.few_rounds):
        old = release.wait_settled()
        kill = stage.faults.killer(release.namespace, [old.name])
        with ThreadPoolExecutor() as observer, AcknowledgedWrites(release, f"outage-{number}-") as writes:
            with stage.faults.control_plane("apiserver", "stop"):
                start = time.monotonic()
                time.sleep(20)
                killed = time.monotonic()
                kill()
                pauses.append(writes.wait_continued(killed))
                time.sleep(max(0.0, start + 60 - time.monotonic()))
                returned = observer.submit(_api_answers_at, stage.access)
            back = returned.result()
            leader = release.wait_correctly_labelled(timeouts.RECOVERY_S)
            labelled = labelled_at(release.watch.pods.history, leader.name, since=killed) or back
            lags.append(max(0.0, labelled - back))
            release.wait_settled()
        writes.assert_complete()
    yield figure("leader killed during an outage of the API server → writes resume", "s", "1", pauses)
    yield figure("API server available again → new leader's pod labelled", "s", "1", lags)


def _api_answers_at(access: Access) -> float:
    eventually(lambda: access.api("GET", "/readyz", timeout_s=1.0).status == 200, "the API server", 60, every_s=0.02)
    return time.monotonic()


# -------------------------------------------------------------------------------------------------------------- rollout


def _measure_rollout(stage: Stage) -> Iterator[Figure]:
    """Count failed requests during a rolling restart, and continue until each Service has served 10,000 requests.

    Do not run this benchmark within two minutes after the benchmark `node`. Connection tracking remembers unanswered
    connections to the isolated node, and sends new connections from the same source port to that node too.
    """
    release = stage.release
    release.wait_settled()
    services = [service for service in (NAME, DIRECT) if service in release.services]
    with ExitStack() as stack:
        loads = {service: stack.enter_context(RequestLoad(release, service)) for service in services}
        release.restart()
        release.wait_settled()
        eventually(
            lambda: min(load.answered for load in loads.values()) >= 10_000,
            "10,000 responses through each Service",
            300,
        )
    for service, load in loads.items():
        what = f"failed requests (of {load.answered + len(load.failures):,}) through {service} during a rolling restart"
        yield figure(what, "requests", "0", [len(load.failures)])


# ---------------------------------------------------------------------------------------------- the user's application


def _web_rounds(
    measure: Callable[[web_example.WebExample, Faults], float], stage: Stage, rounds: int, *values: str
) -> list[float]:
    with web_example.installed(stage.access, stage.image, *values, leader_ports=()) as example:
        return [measure(example, stage.faults) for _ in range(rounds)]


def _measure_web_outage(
    measure: Callable[[web_example.WebExample, Faults], float], what: str, goal: str, stage: Stage
) -> Iterator[Figure]:
    seconds = _web_rounds(measure, stage, stage.rounds)
    yield figure(f"leader's application {what} → last failed connection", "s", f"median {goal}", seconds)


def _failed_connections(what: str, goal: str, counts: Sequence[float]) -> Iterator[Figure]:
    yield figure(f"failed connections {what}", "connections", "", counts)
    yield figure(f"rounds with a failed connection {what}", f"of {len(counts)}", goal, [sum(map(bool, counts))])


def _measure_web_deletion(stage: Stage) -> Iterator[Figure]:
    what = "when the leader's pod is deleted"
    yield from _failed_connections(what, "1 in 20", _web_rounds(web.delete_leader, stage, stage.rounds))
    without_hook = _web_rounds(web.delete_leader, stage, stage.few_rounds, "--set", "drainSeconds=0")
    yield from _failed_connections(f"{what}, with drainSeconds=0", "", without_hook)


def _measure_web_rollout(stage: Stage) -> Iterator[Figure]:
    yield from _failed_connections(
        "during a rolling restart", "1 in 20", _web_rounds(web.roll_out, stage, stage.rounds)
    )


def _measure_web_slow_proxy(stage: Stage) -> Iterator[Figure]:
    with stage.faults.proxy_sync(10):
        counts = _web_rounds(web.roll_out, stage, max(1, stage.rounds // 4), "--set", "drainSeconds=12")
    yield from _failed_connections("during a rolling restart with minSyncPeriod 10 s and drainSeconds=12", "0", counts)


def _measure_web_broken(stage: Stage) -> Iterator[Figure]:
    with web_example.installed(stage.access, stage.image, leader_ports=()) as example:
        count = example.break_all(stage.idle_seconds)
    yield figure(f"Raft elections in {stage.idle_seconds:g} s while no pod's application is ready", "", "1", [count])


def _measure_routes(stage: Stage) -> Iterator[Figure]:
    with routes.installed(stage.access, stage.image, stage.faults, stage.chart) as example:
        for event in stage.events:
            scenario = routes.SCENARIOS[event]
            rounds = example.measure(scenario, max(1, stage.rounds // scenario.divisor))
            for route in routes.RouteName:
                outcomes = [each[route] for each in rounds]
                yield from route_figures(f"{scenario.what}, {route}", scenario.goals.get(route, ""), outcomes)


def route_figures(what: str, goal: str, outcomes: Sequence[RouteOutcome]) -> Iterator[Figure]:
    """Summarize the rounds of one route. A time covers only the rounds in which requests failed or moved."""
    failing = [each.failing_s for each in outcomes if each.failed]
    yield figure(f"{what}: rounds with a failed request", f"of {len(outcomes)}", goal, [len(failing)])
    for name, values in (
        ("time for which requests failed in those rounds", failing),
        ("event → first answer of the successor", [each.successor_s for each in outcomes]),
        ("event → last answer of the former leader", [each.former_s for each in outcomes]),
    ):
        if seconds := [value for value in values if value is not None]:
            yield figure(f"{what}: {name}", "s", "", seconds)


def _measure_proxy(event: Disruption, stage: Stage) -> Iterator[Figure]:
    with failover.installed(stage.access, stage.image, stage.faults) as site:
        rounds = [site.measure(event) for _ in range(stage.rounds)]
    elected = [each.elected_s for each in rounds if each.elected_s is not None]
    yield figure(f"{event.what}: rounds with a change of leader", f"of {len(rounds)}", "", [len(elected)])
    if elected:
        yield figure(f"{event.what} → new leader elected", "s", "", elected)
    yield from _connection_figures(f"{event.what}, with the proxy", [each.proxied for each in rounds])
    yield from _connection_figures(f"{event.what}, direct route and proxy", [each.direct for each in rounds])
    yield from _connection_figures(f"{event.what}, label only", [each.plain for each in rounds])


def _connection_figures(what: str, outcomes: Sequence[Outcome]) -> Iterator[Figure]:
    rounds, opened = len(outcomes), sum(each.opened for each in outcomes)
    for name, total, count in (
        ("rounds with a failed new connection", rounds, sum(each.failed > 0 for each in outcomes)),
        ("failed new connections", opened, sum(each.failed for each in outcomes)),
        ("failed new connections that no pod accepted", opened, sum(each.unconnected for each in outcomes)),
        ("connections that the dying application had accepted", opened, sum(each.accepted for each in outcomes)),
        ("rounds in which an open connection stayed on a former leader", rounds, sum(each.stayed for each in outcomes)),
    ):
        yield figure(f"{what}: {name}", f"of {total}", "", [count])
    for name, values in (
        ("longest wait of a new connection", [each.longest_wait_s for each in outcomes]),
        ("election → last new connection answered by a former leader", [each.stale_s for each in outcomes]),
        ("election → open connections answered by the new leader", [each.moved_s for each in outcomes]),
    ):
        if seconds := [value for value in values if value is not None]:
            yield figure(f"{what}: {name}", "s", "", seconds)
    yield figure(f"{what}: reconnections of the open connection", "times", "", [each.reconnects for each in outcomes])


# -------------------------------------------------------------------------------------------------------------- install


def _measure_install(stage: Stage) -> Iterator[Figure]:
    seconds = []
    for _ in range(min(3, stage.rounds)):
        with namespace("bench") as name:
            release, start = Release(stage.access, name), time.monotonic()
            helm("install", NAME, CHART, "--namespace", name, *stage.image.settings)
            service = release.services[BY_LABEL]
            eventually(partial(release.json, service, "/leader", 0.5), f"a response through {BY_LABEL}", 90)
            seconds.append(time.monotonic() - start)
    yield figure(f"helm install → first response through {BY_LABEL}", "s", "15", seconds)


# ----------------------------------------------------------------------------------------------------------------- idle

_MIN_IDLE_S = 130.0
"""Minimum duration of the benchmark `idle`: about four times the interval at which agents read their pods.

All agents read their pods at about the same time, so a shorter measurement would often count no requests.
"""


def _measure_idle(stage: Stage) -> Iterator[Figure]:
    """Measure the memory, CPU usage and Kubernetes API requests of idle agents. The watch on pods is not counted."""
    release = stage.release
    leader = release.wait_settled()
    time.sleep(30)  # until what earlier rows caused is over
    before, start = {name: _scrape(release, name) for name in release.members}, time.monotonic()
    time.sleep(max(_MIN_IDLE_S, stage.idle_seconds))
    after, passed_s = {name: _scrape(release, name) for name in release.members}, time.monotonic() - start

    def per_second(name: str, metric: str, *methods: str) -> float:
        grown = _total(after[name], metric, methods) - _total(before[name], metric, methods)
        return grown / passed_s

    for kind, methods, goal in ("write", ("PATCH", "POST"), "0"), ("read", ("GET",), "130"):
        hourly = [3600 * per_second(name, "raftq_api_requests_total", *methods) for name in release.members]
        yield figure(f"Kubernetes API {kind}s per hour by an idle agent", "requests", goal, hourly)
    reads = 3600 * per_second(leader.name, "raftq_api_requests_total", "GET")
    yield figure("Kubernetes API reads per hour by an idle leader", "requests", "", [reads])
    memory = [_total(samples, "process_resident_memory_bytes") / 2**20 for samples in after.values()]
    yield figure("memory usage of an idle agent", "MiB", "62", memory)
    cpu = {name: 100 * per_second(name, "process_cpu_seconds_total") for name in release.members}
    yield figure("CPU usage of an idle leader", "% of a core", "1.5", [cpu.pop(leader.name)])
    yield figure("CPU usage of an idle follower", "% of a core", "", list(cpu.values()))


def _scrape(release: Release, member: str) -> list[Sample]:
    body = release.access.ask(release.place(release.pods[member]), "GET", "/metrics", timeout_s=10).body.decode()
    return [sample for family in text_string_to_metric_families(body) for sample in family.samples]


def _total(samples: Sequence[Sample], metric: str, methods: Sequence[str] = ()) -> float:
    """Sum of the series of a metric; with `methods`, only of these."""
    return sum(
        each.value for each in samples if each.name == metric and (not methods or each.labels["method"] in methods)
    )


# ------------------------------------------------------------------------------------------------------------ throttled


def _measure_throttled(stage: Stage) -> Iterator[Figure]:
    """The profile `fast` with a CPU limit, while a busy pod on each node takes all that it gets."""
    values = ("--set", "profile=fast", "--set", "resources.limits.cpu=200m")
    with _installed(stage.access, stage.image, *values) as release:
        release.kubectl("create", "--filename", "-", feed=msgspec.json.encode(_busy_pods(stage.image)).decode())
        release.kubectl("rollout", "status", "daemonset/busy", "--timeout=60s")
        first, start = release.wait_settled(), time.monotonic()
        with AcknowledgedWrites(release, "throttled-") as writes:
            time.sleep(stage.idle_seconds)
            pause = writes.wait_continued(start, within_s=60)
            last = eventually(release.leading, "a leader", 60)
        release.assert_never_two_leaders()
    where = f"in {stage.idle_seconds:g} s with a CPU limit of 200m and a CPU-bound pod on each node"
    yield figure(f"Raft elections {where}", "", "", [last.term - first.term])
    yield figure(f"longest pause in writes {where}", "s", "", [pause])


def _busy_pods(image: Image) -> Object:
    labels = {"app": "busy"}
    container = {
        "name": "busy",
        "image": image.name,
        "command": ["python3", "-c", "while True: pass"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    pod = {"terminationGracePeriodSeconds": 0, "securityContext": security, "containers": [container]}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "busy"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }


ROWS: dict[str, Callable[[Stage], Iterator[Figure]]] = {
    "install": _measure_install,
    "kill": _measure_kills,
    "web-unready": partial(
        _measure_web_outage, web.make_unready, "failing its readiness probe, pod marked not Ready", "2"
    ),
    "web-frozen": partial(_measure_web_outage, web.freeze, "frozen, pod marked not Ready", "2"),
    "web-crash": partial(_measure_web_outage, web.crash_again, "killed, with its restart delayed by back-off", "3"),
    "web-delete": _measure_web_deletion,
    "web-rollout": _measure_web_rollout,
    "web-slow-proxy": _measure_web_slow_proxy,
    "web-broken": _measure_web_broken,
    "routes": _measure_routes,
    **{f"proxy-{name}": partial(_measure_proxy, event) for name, event in failover.EVENTS.items()},
    "lease": partial(_measure_plain_lease, "kill"),
    "lease-release": _measure_released_leases,
    "lease-clients": _measure_lease_clients,
    "lease-many": _measure_many_leases,
    **{f"application-{name}": partial(_measure_application, crash) for name, crash in application.CRASHES.items()},
    "service-kill": _measure_service_kills,
    "service-node": _measure_service_nodes,
    "service-rollout": _measure_service_rollout,
    "service-many": _measure_many_services,
    "service-namespaces": _measure_many_namespaces,
    "program-kill": _measure_program_crashes,
    "program-kill-tls": _measure_tls_crashes,
    "program-kill-again": _measure_second_crashes,
    "program-outage": _measure_program_outages,
    "program-many": _measure_many_elections,
    "program-flood": _measure_flood,
    "lead": _measure_in_process_elections,
    "kopf": _measure_kopf_operators,
    "rollout": _measure_rollout,
    "node": _measure_lost_node,
    "program-node": _measure_default_lease_nodes,
    "program-node-short": _measure_short_lease_nodes,
    "lease-node": partial(_measure_plain_lease, "node"),
    "api": _measure_api_outage,
    "idle": _measure_idle,
    "throttled": _measure_throttled,
}
