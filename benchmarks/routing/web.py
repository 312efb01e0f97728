"""Measures for how long new connections to the web server of `examples/web` fail when the leader's pod breaks.

Each function runs one round. The broken pod is replaced afterwards, so that the back-off for repeated handovers never
applies.
"""

import signal
import time
from collections.abc import Callable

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
