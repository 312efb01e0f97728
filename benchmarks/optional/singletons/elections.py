"""Benchmarks of singletons on Kubernetes: failover times, and the agents' CPU usage with hundreds of candidates.

The module also checks that two instances of a singleton never run at the same time.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise

import aiohttp

from tests.support.cluster.cluster_access import Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.deployed_pods import Pod
from tests.support.cluster.elected_workload import ElectedWorkload
from tests.support.cluster.program_reports import Reports, Run, overlaps
from tests.support.waiting import eventually

CANDIDATES_PER_ELECTION = 3
_FROZEN = "wrapper frozen"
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


def load_agents(place: Place, token: str, elections: int, seconds: float, measure: Callable[[], float]) -> float:
    """Run `elections` elections with three candidates each, and return the increase of `measure()` per second."""

    async def candidate(session: aiohttp.ClientSession, election: int, number: int) -> None:
        path = f"http://{place.address}:{place.port}/v1/elections/load-{election}"
        key, held = f"{election:016}-{number}", None
        while True:
            action = "join" if held is None else "renew"
            body = {"key": key, "hold_ms": _HOLD_MS[action]} | ({"token": held} if held else {"pod": f"load-{number}"})
            async with session.post(f"{path}/{action}", json=body) as response:
                answer = await response.json(content_type=None)
                if response.status != 200:
                    raise RuntimeError(str(answer))
            held = answer["token"] if action == "join" else held

    async def load() -> float:
        connector = aiohttp.TCPConnector(limit=0)
        headers = {"Authorization": f"Bearer {token}"}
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
