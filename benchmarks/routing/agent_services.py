"""Measures the agents' own Services after an installation and during a rolling restart."""

import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support.cluster.cluster_access import CHART, helm
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, Release, namespace
from tests.support.cluster.request_load import RequestLoad
from tests.support.waiting import eventually


def measure_install(stage: Stage) -> Iterator[Figure]:
    seconds = []
    for _ in range(min(3, stage.rounds)):
        with namespace("bench") as name:
            release, start = Release(stage.access, name), time.monotonic()
            helm("install", NAME, CHART, "--namespace", name, *stage.image.settings)
            service = release.services[BY_LABEL]
            eventually(partial(release.json, service, "/leader", 0.5), f"a response through {BY_LABEL}", 90)
            seconds.append(time.monotonic() - start)
    yield figure(f"helm install → first response through {BY_LABEL}", "s", "15", seconds)


def measure_rollout(stage: Stage) -> Iterator[Figure]:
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
