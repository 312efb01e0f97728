"""Pods as the kubelet describes them, for tests. Times are seconds after noon."""

from datetime import UTC, datetime, timedelta

from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod

POD = "orders-7d9c5b6f4-x2x7k"
UID = "6e2a41f0-58f5-4c3b-9d0e-7a1b2c3d4e5f"
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


def at(seconds):
    """As the kubelet writes a time: in whole seconds, rounded down."""
    return (NOON + timedelta(seconds=seconds // 1)).strftime("%Y-%m-%dT%H:%M:%SZ")


def running(started, container="c1"):
    return {"state": {"running": {"startedAt": at(started)}}, "containerID": f"containerd://{container}"}


def ended(started, finished, container="c1", **fields):
    """`state` of a container that has ended, and the `lastState` of its next instance."""
    record = {
        "containerID": f"containerd://{container}",
        "exitCode": 137,
        "reason": "Error",
        "startedAt": at(started),
        "finishedAt": at(finished),
    }
    return {"terminated": record | fields}


def stopped(*times, **fields):
    return {"state": ended(*times, **fields)}


def restarted(end, state):
    """A container in the state after that end."""
    return {**state, "lastState": end}


WAITING = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}}


def described_pod(containers, *, over=False, sidecars=None, ephemeral=None, metadata=None, status=None, **spec):
    """`containers`, `sidecars`, `ephemeral`: status by name. `over`: the kubelet has ended the pod. The rest: further
    fields."""
    found = {
        "": (containers, {}),
        "init": (sidecars or {}, {"restartPolicy": "Always"}),
        "ephemeral": (ephemeral or {}, {}),
    }
    ready = {"type": "Ready", "status": "False", "reason": "PodFailed" if over else "ContainersNotReady"}
    described, recorded = {}, {"phase": "Failed" if over else "Running", "conditions": [ready]}
    for kind, (states, extra) in found.items():
        described[f"{kind}Containers" if kind else "containers"] = [{"name": each, **extra} for each in states]
        field = f"{kind}ContainerStatuses" if kind else "containerStatuses"
        recorded[field] = [{"name": each, **state} for each, state in states.items()] or None
    known = {"name": POD, "generateName": "orders-7d9c5b6f4-", "uid": UID, "resourceVersion": "7", "labels": {}}
    return {"metadata": known | (metadata or {}), "spec": described | spec, "status": recorded | (status or {})}


def recorded_pod(containers, **fields):
    return go_json.convert(described_pod(containers, **fields), Pod)
