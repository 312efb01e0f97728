"""Measures how soon the application runs again after a crash, and checks that two instances never run simultaneously.

The benchmark installs the Helm release of `examples/kubernetes`, with a test program as the application. That program
reports to the benchmark while it runs (see `program_reports.py`).
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.program_reports import PROGRAM, Reports, overlaps
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

_EXAMPLE = REPOSITORY / "examples" / "kubernetes"


class Crash(NamedTuple):
    """What is killed in the pod where the program runs."""

    what: str
    goal: str
    """Seconds until the program runs again, as the median."""
    container: str = ""
    """Container in which to kill a process. If empty, the first process of every container is killed."""
    program_only: bool = False


CRASHES = {
    "program": Crash("application's process", "1", "worker", program_only=True),
    "container": Crash("application's container", "3", "worker"),
    "agent": Crash("agent's container", "3", "agent"),
    "pod": Crash("all containers of the pod", "4"),
}


class Application:
    """A Helm release that runs the test program as its application."""

    def __init__(self, release: Release, faults: Faults, reports: Reports) -> None:
        self._release = release
        self._faults = faults
        self._reports = reports
        self.overlaps: list[str] = []
        """Descriptions of all times that two instances ran simultaneously, with the pods' state and Events."""

    def cause(self, crash: Crash) -> float:
        """Cause the crash, and return the seconds until the application runs again in any pod."""
        try:
            eventually(
                self._is_prepared, "a Helm release without restarted containers", timeouts.RECOVERY_S, every_s=0.1
            )
            before = eventually(lambda: self._reports.current(NAME), "the application to run", timeouts.RECOVERY_S)
            process = before.process if crash.program_only else 1
            kill = self._faults.killer(self._release.namespace, [before.pod], crash.container, process)
            start = time.monotonic()
            kill()
            after = eventually(
                lambda: self._reports.next_after(start, NAME),
                f"the application to start again after {before}",
                timeouts.RECOVERY_S,
            )
            # Wait for the old pod's container to restart, to check that it does not start a second instance.
            eventually(
                lambda: self._release.pods[before.pod].restarts, "the killed container to restart", timeouts.RECOVERY_S
            )
            self._release.wait_settled()
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self._release.evidence()}") from None
        if new := overlaps(self._reports.runs)[len(self.overlaps) :]:
            self.overlaps += new
            self.overlaps[-1] += f"\n{self._release.evidence()}"
        return after.started - start

    def _is_prepared(self) -> bool:
        """Replaces the pods in which something has crashed, because the kubelet delays further restarts there."""
        if not self._release.settled():
            return False
        if crashed := [pod for pod in self._release.pods.values() if pod.restarts]:
            for pod in crashed:
                path = f"/api/v1/namespaces/{self._release.namespace}/pods/{pod.name}"
                options = {"gracePeriodSeconds": 1, "preconditions": {"uid": pod.uid}}
                self._release.access.api("DELETE", path, options)  # kubectl takes half a second of a busy machine
            return False
        return all(self._is_asked(self._release.place(pod)) for pod in self._release.pods.values())

    def _is_asked(self, agent: Place) -> bool:
        """Return whether the wrapper in this agent's pod has queried the agent's `/v1/application`."""
        metrics = self._release.access.ask(agent, "GET", "/metrics").body.decode()
        asked = {"route": "/v1/application", "method": "GET", "code": "200"}
        families = text_string_to_metric_families(metrics)
        return any(sample.labels == asked for family in families for sample in family.samples)


@contextmanager
def installed(release: Release, image: Image, faults: Faults, pod_address: str) -> Iterator[Application]:
    """Install the example with this image, which must have been built on this machine. `pod_address`: see `Reports`."""
    base = f"RAFTQ_IMAGE={image.repository}:{image.tag}"
    options = ("--file", _EXAMPLE / "Dockerfile", "--build-arg", base)
    worker = faults.build(PROGRAM.parent, f"raftq-worker:{image.tag}", *options)
    with Reports(pod_address) as reports:
        environment = f"extraContainers[0].env[0].name=LISTENER,extraContainers[0].env[0].value={reports.listener}"
        values = f"extraContainers[0].image={worker},{environment}"
        release.install(image, "--values", str(_EXAMPLE / "values.yaml"), "--set-string", values)
        yield Application(release, faults, reports)


def measure_application(crash: Crash, stage: Stage) -> Iterator[Figure]:
    """Measure a crash of the application in a new Helm release. Fail afterwards if two instances ran together."""
    pod_address = next(iter(stage.release.pods.values())).address or ""
    with (
        namespace("application") as name,
        Release(stage.access, name) as release,
        installed(release, stage.image, stage.faults, pod_address) as beside,
    ):
        seconds = [beside.cause(crash) for _ in range(stage.rounds)]
    yield figure(f"{crash.what} killed → application runs again", "s", f"median {crash.goal}", seconds)
    yield figure("two instances ran at the same time", "times", "0", [len(beside.overlaps)])
    assert not beside.overlaps, "\n".join(beside.overlaps)
