"""Benchmarks of singletons on Kubernetes: failover times, and the agents' CPU usage with hundreds of candidates.

The module also checks that two instances of a singleton never run at the same time.
"""

import asyncio
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise

import aiohttp

from benchmarks.optional.singletons.footprint import measure_footprint
from benchmarks.shared.agent_metrics import scrape, total
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage, side_by_side
from tests.support import timeouts
from tests.support.cluster.cluster_access import Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.deployed_pods import Pod
from tests.support.cluster.elected_workload import ElectedWorkload, elected
from tests.support.cluster.hardened_singletons import hardened
from tests.support.cluster.program_reports import Reports, Run, overlaps
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.waiting import eventually

CANDIDATES_PER_ELECTION = 3
_HOLD_MS = {"renew": 1000.0, "join": 5000.0}
"""The `hold_ms` values that `raftq run --election` sends with its default lease of 10 s."""


def check_runs(reports: Reports, workloads: Sequence[ElectedWorkload]) -> list[str]:
    """Describe the instances that ran simultaneously, or whose fencing token was not higher than the previous one."""
    found = []
    for workload in workloads:
        runs = reports.of(workload.name)
        found += overlaps(runs)
        tokens = [run.term for run in sorted(runs, key=lambda run: run.started)]
        found += [
            f"{workload.name}: fencing token {b} is not higher than the previous fencing token {a}"
            for a, b in pairwise(tokens)
            if a >= b
        ]
    return found


def time_starts(
    workload: ElectedWorkload, rounds: int, cause: Callable[[Run], Callable[[], object]], *, replaces_pod: bool = True
) -> list[float]:
    """Return the seconds from each fault until the next instance of the singleton starts.

    `cause` prepares the fault, and returns a function that injects it. With `replaces_pod`, the pod is deleted after
    each round, because the kubelet would delay its further restarts.
    """
    seconds = []
    for _ in range(rounds):
        workload.wait_ready()
        time.sleep(1)  # until the other pod waits
        before = workload.wait_running()
        seconds.append(workload.time_next_start(cause(before))[1])
        if replaces_pod:
            workload.delete_pod(before.pod)
    return seconds


def time_second_crash(faults: Faults, workload: ElectedWorkload) -> float:
    """Return the failover time in seconds when every container has crashed before, so restarts are delayed by 10 s."""
    workload.wait_ready()
    while True:
        time.sleep(2)  # until the other pod waits
        run = workload.wait_running()
        pods = workload.pods()
        _, seconds = workload.time_next_start(faults.killer(workload.namespace, [run.pod]))
        if all(pod.restarts and pod.ready for pod in pods.values()):
            break
        eventually(
            partial(_is_back, workload, pods[run.pod]), "the killed container to be ready again", 120, every_s=0.2
        )
    for pod in pods:
        workload.delete_pod(pod)
    time.sleep(2)
    return seconds


def _is_back(workload: ElectedWorkload, killed: Pod) -> bool:
    pod = workload.pods()[killed.name]
    return pod.ready and pod.restarts > killed.restarts


def load_agents(release: Release, place: Place, elections: int, seconds: float, measure: Callable[[], float]) -> float:
    """Run `elections` elections with three candidates each, and return the increase of `measure()` per second."""

    async def candidate(session: aiohttp.ClientSession, election: int, number: int) -> None:
        path = f"https://{place.address}:{place.port}/v1/elections/load-{election}"
        key, held = f"{election:016}-{number}", None
        while True:
            action = "join" if held is None else "renew"
            body = {"key": key, "hold_ms": _HOLD_MS[action]} | ({"token": held} if held else {"pod": f"load-{number}"})
            body["namespace"] = f"load-{election // 50}"  # the chart limits the singletons of one namespace
            async with session.post(f"{path}/{action}", json=body, server_hostname=release.server_name) as response:
                answer = await response.json(content_type=None)
                if response.status != 200:
                    raise RuntimeError(str(answer))
            held = answer["token"] if action == "join" else held

    async def load() -> float:
        connector = aiohttp.TCPConnector(limit=0, ssl=ssl.create_default_context(cadata=release.ca))
        headers = {"Authorization": f"Bearer {release.token}"}
        async with aiohttp.ClientSession(connector=connector, headers=headers) as session:
            tasks = [
                asyncio.create_task(candidate(session, election, number))
                for election in range(elections)
                for number in range(CANDIDATES_PER_ELECTION)
            ]
            await asyncio.sleep(10)
            before, start = await asyncio.to_thread(measure), time.monotonic()
            await asyncio.sleep(seconds)
            after, passed = await asyncio.to_thread(measure), time.monotonic() - start
            for task in tasks:
                if task.done():
                    task.result()
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            return (after - before) / passed

    return asyncio.run(load())


def measure_program_crashes(stage: Stage) -> Iterator[Figure]:
    def killed(run: Run) -> Callable[[], None]:
        return stage.faults.killer(workload.namespace, [run.pod], process=run.process)

    with elected(stage.access, stage.image, "jobs", has_tls=False) as (release, reports, (workload,)):
        yield from _measure_container_kills(stage, workload, tls=False)
        seconds = time_starts(workload, stage.few_rounds, killed)
        yield figure("singleton's program killed → singleton starts again", "s", "0.2", seconds)

        def moved(run: Run) -> Callable[[], object]:
            leader = release.place(release.pods[release.wait_settled().name])
            path = "/v1/elections/jobs/move"
            return lambda: release.ask(leader, "POST", path, {}, 30.0)

        seconds = time_starts(workload, stage.few_rounds, moved, replaces_pod=False)
        yield figure(
            "singleton move requested → singleton runs in another pod",
            "s",
            "0.2 plus the program's time to stop and start",
            seconds,
        )
        yield figure("two instances ran at the same time", "times", "0", [len(check_runs(reports, [workload]))])


def measure_tls_crashes(stage: Stage) -> Iterator[Figure]:
    with hardened(stage.access, stage.image) as installed, namespace("jobs") as shop:
        workload = installed.create_singleton(shop, "jobs")
        yield from _measure_container_kills(stage, workload, tls=True)
        overlaps = check_runs(installed.reports, [workload])
        yield figure("two instances ran at the same time", "times", "0", [len(overlaps)])


def _measure_container_kills(stage: Stage, workload: ElectedWorkload, *, tls: bool) -> Iterator[Figure]:
    """Measure the failover after the holder's container is killed, and the size of each holder's wrapper."""
    faults, sizes, how = stage.faults, [], "with TLS" if tls else "without TLS"

    def killed(run: Run) -> Callable[[], None]:
        sizes.append(measure_footprint(faults.processes(workload.namespace, run.pod)))
        say(f"killing a singleton's container {how}: round {len(sizes)} of {stage.rounds}")
        return stage.faults.killer(workload.namespace, [run.pod])

    seconds = time_starts(workload, stage.rounds, killed)
    yield figure(f"singleton's container killed → singleton starts again, {how}", "s", "median 0.9", seconds)
    pss, anonymous, folder = zip(*sizes, strict=True)
    yield figure(f"memory usage of a holder's wrapper {how} (PSS)", "MB", "40" if tls else "32", pss)
    yield figure(f"anonymous memory of a holder's wrapper {how}", "MB", "", anonymous)
    yield figure("size of the wrapper's folder", "MB", "25", folder[:1])


def measure_second_crashes(stage: Stage) -> Iterator[Figure]:
    with elected(stage.access, stage.image, *(f"jobs{number}" for number in range(4))) as (_, reports, workloads):
        seconds = side_by_side(partial(time_second_crash, stage.faults), workloads, stage.rounds)
        yield figure(
            "singleton's container killed after earlier crashes in all pods → singleton starts again", "s", "2", seconds
        )
        yield figure("two instances ran at the same time", "times", "0", [len(check_runs(reports, workloads))])


def measure_program_outages(stage: Stage) -> Iterator[Figure]:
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


def measure_many_elections(stage: Stage) -> Iterator[Figure]:
    """Measure the leader's CPU usage with simulated candidates, which send a wrapper's requests but run no program."""
    count, release = 200, stage.release
    leader = release.wait_settled().name

    def cpu_seconds() -> float:
        return total(scrape(release, leader), "process_cpu_seconds_total")

    place = release.place(release.pods[leader])
    share = load_agents(release, place, count, min(60.0, stage.idle_seconds), cpu_seconds)
    wrappers = count * CANDIDATES_PER_ELECTION
    yield figure(
        f"CPU usage of the leader with {wrappers} candidates in {count} elections", "% of a core", "30", [100 * share]
    )
