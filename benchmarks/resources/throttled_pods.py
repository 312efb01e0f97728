"""Measures how agents on Kubernetes behave with a low CPU limit on busy nodes."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.waiting import eventually


def measure_throttled(stage: Stage) -> Iterator[Figure]:
    """The profile `fast` with a CPU limit, while a busy pod on each node takes all that it gets."""
    values = ("--set", "profile=fast", "--set", "resources.limits.cpu=200m")
    with _installed(stage.access, stage.image, *values) as release:
        release.kubectl("create", "--filename", "-", feed=msgspec.json.encode(_busy_pods(stage.image)).decode())
        release.kubectl("rollout", "status", "daemonset/busy", "--timeout=60s")
        first, start = release.wait_settled(), time.monotonic()
        with AcknowledgedWrites(release, "throttled-") as writes:
            time.sleep(stage.idle_seconds)
            pause = writes.wait_continued(start, within_s=60)
            last = eventually(release.leading, "a leader", 60)
        release.assert_never_two_leaders()
    where = f"in {stage.idle_seconds:g} s with a CPU limit of 200m and a CPU-bound pod on each node"
    yield figure(f"Raft elections {where}", "", "", [last.term - first.term])
    yield figure(f"longest pause in writes {where}", "s", "", [pause])


@contextmanager
def _installed(access: Access, image: Image, *values: str) -> Iterator[Release]:
    with namespace("bench") as name, Release(access, name) as release:
        release.install(image, *values)
        release.wait_settled()
        yield release


def _busy_pods(image: Image) -> Object:
    labels = {"app": "busy"}
    container = {
        "name": "busy",
        "image": image.name,
        "command": ["python3", "-c", "while True: pass"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    pod = {"terminationGracePeriodSeconds": 0, "securityContext": security, "containers": [container]}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "busy"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }
