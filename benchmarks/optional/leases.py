"""Measures how soon a Kubernetes Lease gets a new holder after a crash, with and without the agents releasing it.

The test programs in `lease_clients/` use the real client libraries. Building them requires Go, Maven and a JDK.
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
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.optional.unscheduled_pods import unscheduled_pod_spec
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import CONTAINER, Held, LeasingWorkload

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
            "javac -cp jars/* Candidate.java",
            "jlink --add-modules java.se,jdk.crypto.ec,jdk.unsupported --output java",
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
