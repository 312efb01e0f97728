"""Measures how soon a Kubernetes Lease gets a new holder after a crash, with and without the agents releasing it.

The test programs in `lease_clients/` use the real client libraries. Building them requires Go 1.27, Maven 3.10
and JDK 25.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from statistics import median

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.optional.unscheduled_pods import unscheduled_pod_spec
from benchmarks.shared.agent_metrics import scrape, total
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage, side_by_side
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import CONTAINER, Held, LeasingWorkload, releasing
from tests.support.cluster.raftq_release import STEADY

_RETRY_S = 2.0
"""Interval at which a candidate polls its Lease."""
_RENEW_S = 5.0
"""Interval at which `holding` renews its Leases."""
_JAVA = ("/opt/java/bin/java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", "/opt:/opt/jars/*", "Candidate")
CLIENTS: Mapping[str, tuple[str, ...]] = {
    "client-go": ("/opt/candidate", "client-go"),
    "controller-runtime": ("/opt/candidate", "controller-runtime"),
    "fabric8": (*_JAVA, "fabric8"),
    "python": ("/opt/python/bin/python", "/opt/candidate.py"),
    "java": (*_JAVA, "java"),
}
"""Commands, by library."""


def build_clients(faults: Faults) -> str:
    """Build an image that contains the test programs, and return its name."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = shutil.copytree(Path(__file__).parent / "lease_clients", Path(temporary) / "clients")
        for command in (
            "go build -o candidate .",
            "mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=jars",
            "javac --release 25 -cp jars/* Candidate.java",
            "jlink --add-modules java.se,jdk.unsupported --output java",
        ):
            subprocess.run(command.split(), cwd=folder, env=os.environ | {"CGO_ENABLED": "0"}, check=True)
        return faults.build(folder, "raftq-lease-clients:1")


def candidate(image: str, client: str, namespace: str) -> Object:
    """Container of `LeasingWorkload`."""
    memory = {"requests": {"memory": "32Mi"}, "limits": {"memory": "256Mi"}}
    return {"image": image, "command": [*CLIENTS[client], namespace], "resources": memory}


Ending = Callable[[LeasingWorkload, Faults], tuple[Held, Callable[[], None]]]
"""A function that waits for a Lease holder, and returns the holder and a function that terminates it."""


def first_crash(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """Prepare to kill a holder that has not crashed before, so that its container restarts immediately."""
    held = _in_new_pod(workload)
    return held, faults.killer(workload.namespace, [held.pod])


def later_crash(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """Prepare to kill a holder whose restart Kubernetes will delay, so that only the other pod can take over."""
    held = workload.wait_settled()
    while not workload.pods()[held.pod].restarts:
        faults.kill(workload.namespace, [held.pod])
        workload.wait_taken(held, 60)
        held = workload.wait_settled()
    return held, faults.killer(workload.namespace, [held.pod])


def oom_kill(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """Prepare to make the holder exceed its memory limit. The measurement includes the time to fill the memory."""
    held = _in_new_pod(workload)
    return held, faults.killer(workload.namespace, [held.pod], by=signal.SIGUSR1)


def eviction(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """Prepare to evict the holder, which exits on SIGTERM without releasing its Lease."""
    held = workload.wait_settled()
    return held, lambda: workload.evict_pod(held.pod)


def _in_new_pod(workload: LeasingWorkload) -> Held:
    held = workload.wait_settled()
    while workload.pods()[held.pod].restarts:
        workload.delete_pod(held.pod)
        workload.wait_taken(held, 60)
        held = workload.wait_settled()
    return held


def time_takeover(ending: Ending, faults: Faults, workload: LeasingWorkload) -> float:
    """Terminate the holder, and return the seconds until the next holder acquires the Lease."""
    before, end = ending(workload, faults)
    time.sleep(random.uniform(0.0, _RETRY_S))
    start = time.monotonic()
    end()
    after = workload.wait_taken(before, 60)
    seconds = time.monotonic() - start
    if after.pod != before.pod and before.pod in workload.pods():  # its next restart would be later still
        workload.delete_pod(before.pod)
    return seconds


@contextmanager
def holding(access: Access, image: Image, namespace: str, names: Sequence[str]) -> Iterator[None]:
    """Create these Leases, each with a pod of its own as the holder, and renew them until the block ends.

    The pods are never scheduled, so that they fit on any cluster. A thread renews the Leases on their behalf.
    """
    spec = unscheduled_pod_spec(CONTAINER, image.name)
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "holder-"}, "spec": spec}
    pods = json.dumps({"apiVersion": "v1", "kind": "List", "items": [pod] * len(names)})
    created = kubectl("--namespace", namespace, "create", "--filename", "-", "--output", "name", feed=pods).split()
    path, stop = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases", threading.Event()
    for name, holder in zip(names, created, strict=True):
        identity = f"{holder.removeprefix('pod/')}_{uuid.uuid4()}"
        taken = {"holderIdentity": identity, "leaseDurationSeconds": 60, "acquireTime": _now(), "renewTime": _now()}
        answer = access.api("POST", path, {"metadata": {"name": name}, "spec": taken})
        assert answer.status == 201, answer

    def renew() -> None:
        while not stop.wait(_RENEW_S):
            for name in names:
                answer = access.api("PATCH", f"{path}/{name}", {"spec": {"renewTime": _now()}})
                assert answer.status == 200, answer

    with ThreadPoolExecutor(1) as thread:
        renewals = thread.submit(renew)
        try:
            yield
        finally:
            stop.set()
        renewals.result()


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="microseconds")


def count_pod_requests(access: Access) -> float:
    """Return how many requests the API server has received from pods outside `kube-system`, including watches."""
    metric = "apiserver_flowcontrol_dispatched_requests_total"
    lines = access.api("GET", "/metrics", timeout_s=30).body.decode().splitlines()
    families = text_string_to_metric_families("\n".join(line for line in lines if line.startswith(metric)))
    return sum(
        each.value for family in families for each in family.samples if each.labels["flow_schema"] == "service-accounts"
    )


def measure_released_leases(stage: Stage) -> Iterator[Figure]:
    """Measure the failover of client-go's Leases, both when the agents release them and when they do not."""
    clients = build_clients(stage.faults)
    listed, unlisted = [f"listed{number}" for number in range(10)], ["unlisted0", "unlisted1"]
    with releasing(stage.access, stage.image, listed) as (_, shop), ThreadPoolExecutor(1) as beside:
        released, plain = ([LeasingWorkload(stage.access, shop, name) for name in each] for each in (listed, unlisted))
        for each in (*released, *plain):
            each.create(candidate(clients, "client-go", shop))
        crash = partial(time_takeover, first_crash, stage.faults)
        waited = beside.submit(side_by_side, crash, plain, stage.few_rounds)
        few = released[:4]  # each of their rounds replaces a pod: ten at once overload two cores
        for what, ending, workloads, goal in (
            ("killed", first_crash, released, "median 1.7"),
            ("killed, with its restart delayed by back-off", later_crash, released, "median 2.5"),
            ("killed for exceeding its memory limit", oom_kill, few, "4"),
            ("evicted", eviction, few, "4"),
        ):
            seconds = side_by_side(partial(time_takeover, ending, stage.faults), workloads, stage.rounds)
            yield figure(f"Lease holder {what} → next holder acquires the Lease", "s", goal, seconds)
        yield figure(
            "Lease holder killed, Lease not released by the agents → next holder acquires the Lease",
            "s",
            "",
            waited.result(),
        )


def measure_lease_clients(stage: Stage) -> Iterator[Figure]:
    """Measure the Lease failover of each client library.

    Fail afterwards if the agents released a Lease of the official Java client, or do not report why they did not.
    """
    clients = build_clients(stage.faults)
    with releasing(stage.access, stage.image, list(CLIENTS), *STEADY) as (release, shop):
        workloads = {name: LeasingWorkload(stage.access, shop, name) for name in CLIENTS}
        for name, workload in workloads.items():
            workload.create(candidate(clients, name, shop))
            workload.wait_settled()

        def measure(workload: LeasingWorkload) -> Figure:
            seconds = [
                time_takeover(eviction if number % 2 else first_crash, stage.faults, workload)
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


def measure_many_leases(stage: Stage) -> Iterator[Figure]:
    """Measure what an agent needs without Leases, and with 50 held Leases. Each has a new Helm release.

    The requests are counted at the API server, because an agent's metrics omit kopf's requests. No other pods may
    therefore use the Kubernetes API, except those of the idle Helm release that all benchmarks share.
    The pods get the profile `steady`, because 50 Leases can overload the machine.
    """
    memory: list[float] = []
    idle_requests = 0.0
    for count in (0, 50):
        names, what = [f"lease{number}" for number in range(count)], f"an agent with {count or 'no'} Leases"
        with ExitStack() as stack:
            release, shop = stack.enter_context(releasing(stage.access, stage.image, names, *STEADY))
            if names:
                stack.enter_context(holding(stage.access, stage.image, shop, names))
            release.wait_settled()
            time.sleep(20)  # until the agents have read each holder's pod for the second time
            before, start = count_pod_requests(stage.access), time.monotonic()
            time.sleep(min(120.0, stage.idle_seconds))
            hourly = 3600 * (count_pod_requests(stage.access) - before) / (time.monotonic() - start)
            if names:
                assert all(each["holder"] and not each["problem"] for each in release.listed("leases").values())
            samples = [scrape(release, name) for name in release.members]
            processes = [stage.faults.processes(release.namespace, name) for name in release.members]
            threads = [sum(len([*each.glob("task/*")]) for each in pod) for pod in processes]
        # Both Helm releases have the same number of agents, and without Leases they send the same requests.
        idle_requests = idle_requests if names else hourly / 2
        resident = [total(each, "process_resident_memory_bytes") / 2**20 for each in samples]
        memory.append(median(resident))
        yield figure(f"threads of {what}", "threads", "14", threads)
        yield figure(f"file descriptors of {what}", "files", "", [total(each, "process_open_fds") for each in samples])
        yield figure(f"memory usage of {what}", "MiB", "", resident)
        requests = (hourly - idle_requests) / len(samples)
        yield figure(f"Kubernetes API requests per hour by {what}", "requests", "", [requests])
    yield figure(f"additional memory usage of {what}", "MiB", "10", [each - memory[0] for each in resident])
