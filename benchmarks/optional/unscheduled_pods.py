"""Pods that exist in the Kubernetes API but never run, so that any number of them fits on the test cluster."""

from typing import Any


def unscheduled_pod_spec(container: str, image: str) -> dict[str, Any]:
    """Return the spec of a pod that is never scheduled, and that meets the Pod Security Standard `restricted`."""
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    return {
        "schedulingGates": [{"name": "raftq.io/benchmark"}],
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": container, "image": image, "securityContext": restricted}],
    }
