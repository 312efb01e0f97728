"""Commands that run as process 1 of a container, as far as a process can see: namespaces of its own, and the mount by
which the kubelet names pod and container."""

import uuid
from collections.abc import Sequence
from pathlib import Path

_NAMESPACES = ("unshare", "-Urpfm", "--mount-proc", "--kill-child")
_MOUNT = """
mkdir -p "$1" && touch "$1/0" && mount -t tmpfs tmpfs /dev && touch /dev/null /dev/termination-log &&
mount --bind "$1/0" /dev/termination-log && shift && exec "$@"
"""


def pod_uid(folder: Path) -> str:
    """Of the pod whose kubelet has this folder. Each has its own: containers hold their names on the whole machine."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, str(folder)))


def prefix(folder: Path, first: Sequence[str] = ("setsid",)) -> list[str]:
    """Words before a command. `first` becomes process 1, and is replaced by the command unless it is a shell.

    `folder` stands for the kubelet's, and names the container.
    """
    container = folder / "pods" / pod_uid(folder) / "containers" / "worker"
    return [*_NAMESPACES, "sh", "-c", _MOUNT, "sh", str(container), *first]
