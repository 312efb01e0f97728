"""Measures the failover of agents on Kubernetes: after a kill, after the loss of a node, and without the API server."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support import timeouts
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Access
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT
from tests.support.cluster.route_history import labelled_at
from tests.support.waiting import eventually

_CALM_S = 2.0
"""kube-proxy applies changes once a second. The return of the killed pod must not delay the next round."""


def measure_kills(stage: Stage) -> Iterator[Figure]:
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


def measure_lost_node(stage: Stage) -> Iterator[Figure]:
    """Measure the failover after the leader's node is isolated, including the time that isolating the node takes."""
    release, found = stage.release, []
    for _ in range(stage.few_rounds):
        node = release.pods[release.wait_settled().name].node or ""
        with ExitStack() as stack:
            found.append(release.failover(partial(stack.enter_context, stage.faults.isolated_node(node))))
    yield figure("leader's node isolated → new leader's pod labelled", "s", "2", [each.labelled_s for each in found])


def measure_api_outage(stage: Stage) -> Iterator[Figure]:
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
