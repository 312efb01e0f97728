"""Finds out in which pod a candidate runs, and where its service account token is."""

import socket
from pathlib import Path

from raftq_k8s.util.service_account import read_namespace

PROJECTED_TOKEN = Path("/var/run/secrets/raftq/token")


def find_projected_token() -> Path | None:
    """Return the file with the pod's service account token for the audience `raftq`, or `None` if none is mounted."""
    return PROJECTED_TOKEN if PROJECTED_TOKEN.exists() else None


def describe_place(container: str) -> dict[str, str]:
    """Return the container identity, pod name and namespace that a candidate sends to the agents."""
    return {"container": container, "pod": socket.gethostname(), "namespace": read_namespace()}
