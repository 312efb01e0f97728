"""Leases of other programs: how long the next one waits after a crash, with and without a release.

The programs of `lease_clients/` use the real libraries. Building them needs Go, Maven and a JDK.
"""

import os
import random
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support.cluster.cluster_access import Object
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import Held, LeasingWorkload

_RETRY_S = 2.0
"""Between two looks of a program at its Lease."""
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
    """Returns the name of their image."""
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
"""Waits for a holder, and prepares its end."""


def first_crash(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """The container starts again at once."""
    held = _in_new_pod(workload)
    return held, faults.killer(workload.namespace, [held.pod])


def later_crash(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """Kubernetes delays the restart of the container, so only the other pod can take over."""
    held = workload.wait_settled()
    while not workload.pods()[held.pod].restarts:
        faults.kill(workload.namespace, [held.pod])
        workload.wait_taken(held, 60)
        held = workload.wait_settled()
    return held, faults.killer(workload.namespace, [held.pod])


def oom_kill(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """With the time that the program needs to fill its memory."""
    held = _in_new_pod(workload)
    return held, faults.killer(workload.namespace, [held.pod], by=signal.SIGUSR1)


def eviction(workload: LeasingWorkload, faults: Faults) -> tuple[Held, Callable[[], None]]:
    """The program ends at SIGTERM, and does not give its Lease back."""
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
    """Seconds from the end of the holder to the next one."""
    before, end = ending(workload, faults)
    time.sleep(random.uniform(0.0, _RETRY_S))
    start = time.monotonic()
    end()
    after = workload.wait_taken(before, 60)
    seconds = time.monotonic() - start
    if after.pod != before.pod and before.pod in workload.pods():  # its next restart would be later still
        workload.delete_pod(before.pod)
    return seconds
