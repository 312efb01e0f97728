"""Measures for how long new connections to the web server of `examples/web` fail when the leader's pod breaks.

The functions that take a `WebExample` run one round, and those that take a `Stage` repeat it. The broken pod is
replaced after a round, so that the back-off for repeated handovers never applies.
"""

import signal
import time
from collections.abc import Callable, Iterator, Sequence

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support.cluster import web_example
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.web_example import CONTAINER, Visitors, WebExample

_CALM_S = 2.0
"""Time for kube-proxy to apply earlier changes, with its default `minSyncPeriod` of one second."""


def make_unready(example: WebExample, faults: Faults) -> float:
    """Return the seconds from when Kubernetes marks the pod as not Ready until the last failed connection."""
    leader = _calm_leader(example)
    return _time_after_mark(example, leader, lambda: example.set_ready(leader, False))


def freeze(example: WebExample, faults: Faults) -> float:
    """Return the seconds from when Kubernetes marks the pod as not Ready until the last failed connection."""
    leader = _calm_leader(example)
    stop = faults.killer(example.release.namespace, [leader], CONTAINER, by=signal.SIGSTOP)
    return _time_after_mark(example, leader, stop)


def crash_again(example: WebExample, faults: Faults) -> float:
    """Kill a server whose restart the kubelet will delay. Return the seconds until the last failed connection."""
    release = example.release
    leader = release.wait_settled().name
    crashed = next(pod for pod in release.pods.values() if pod.name != leader)
    faults.killer(release.namespace, [crashed.name], CONTAINER)()
    release.wait_started_again(crashed)
    release.wait_settled()
    release.wait_transferred(crashed.name)
    leader = _calm_leader(example)
    start, visitors = _break_leader(example, leader, faults.killer(release.namespace, [leader], CONTAINER))
    example.replace(leader)
    return _outage_s(visitors, start)


def delete_leader(example: WebExample, faults: Faults) -> int:
    """Return the number of failed connections."""
    leader = _calm_leader(example)
    return _count_failures(example, lambda: example.release.kubectl("delete", "pod", leader))


def roll_out(example: WebExample, faults: Faults) -> int:
    """Return the number of failed connections."""
    _calm_leader(example)
    return _count_failures(example, example.release.restart)


def _calm_leader(example: WebExample) -> str:
    example.release.wait_settled()
    time.sleep(_CALM_S)
    return example.wait_routed()


def _break_leader(example: WebExample, leader: str, fault: Callable[[], object]) -> tuple[float, Visitors]:
    with Visitors(example.release.access, example.service) as visitors:
        start = time.monotonic()
        fault()
        example.wait_routed(away_from=leader)
        time.sleep(_CALM_S / 2)
    return start, visitors


def _time_after_mark(example: WebExample, leader: str, fault: Callable[[], object]) -> float:
    start, visitors = _break_leader(example, leader, fault)
    marked_at = example.wait_marked_unready(leader, since=start)
    example.replace(leader)
    return _outage_s(visitors, marked_at)


def _outage_s(visitors: Visitors, since: float) -> float:
    return max([0.0, *(at + Visitors.INTERVAL_S - since for at in visitors.failed_at)])


def _count_failures(example: WebExample, change: Callable[[], object]) -> int:
    with Visitors(example.release.access, example.service) as visitors:
        change()
        example.release.wait_settled()
        example.wait_routed()
    return len(visitors.failed_at)


def measure_web_outage(
    measure: Callable[[web_example.WebExample, Faults], float], what: str, goal: str, stage: Stage
) -> Iterator[Figure]:
    seconds = _web_rounds(measure, stage, stage.rounds)
    yield figure(f"leader's application {what} → last failed connection", "s", f"median {goal}", seconds)


def measure_web_deletion(stage: Stage) -> Iterator[Figure]:
    what = "when the leader's pod is deleted"
    yield from _failed_connections(what, "1 in 20", _web_rounds(delete_leader, stage, stage.rounds))
    without_hook = _web_rounds(delete_leader, stage, stage.few_rounds, "--set", "drainSeconds=0")
    yield from _failed_connections(f"{what}, with drainSeconds=0", "", without_hook)


def measure_web_rollout(stage: Stage) -> Iterator[Figure]:
    yield from _failed_connections("during a rolling restart", "1 in 20", _web_rounds(roll_out, stage, stage.rounds))


def measure_web_slow_proxy(stage: Stage) -> Iterator[Figure]:
    with stage.faults.proxy_sync(10):
        counts = _web_rounds(roll_out, stage, max(1, stage.rounds // 4), "--set", "drainSeconds=12")
    yield from _failed_connections("during a rolling restart with minSyncPeriod 10 s and drainSeconds=12", "0", counts)


def measure_web_broken(stage: Stage) -> Iterator[Figure]:
    with web_example.installed(stage.access, stage.image, leader_ports=()) as example:
        count = example.break_all(stage.idle_seconds)
    yield figure(f"Raft elections in {stage.idle_seconds:g} s while no pod's application is ready", "", "1", [count])


def _web_rounds(
    measure: Callable[[web_example.WebExample, Faults], float], stage: Stage, rounds: int, *values: str
) -> list[float]:
    with web_example.installed(stage.access, stage.image, *values, leader_ports=()) as example:
        return [measure(example, stage.faults) for _ in range(rounds)]


def _failed_connections(what: str, goal: str, counts: Sequence[float]) -> Iterator[Figure]:
    yield figure(f"failed connections {what}", "connections", "", counts)
    yield figure(f"rounds with a failed connection {what}", f"of {len(counts)}", goal, [sum(map(bool, counts))])
