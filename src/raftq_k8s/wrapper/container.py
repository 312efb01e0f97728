"""Identifies the container of `raftq run`, so that a container restart can prove that the program has exited.

This is one of the proofs in rule 5 of `features/lease.py`. When PID 1 of a container exits, the kernel kills all other
processes in it, and only then does the kubelet start the next instance. A watchdog that is PID 1 therefore knows, as
soon as it runs, that no process of the previous instance is left. This does not hold for any other process, because its
container may keep running along with the processes that it started. If the pod shares its PID namespace, or uses the
host's, no watchdog is PID 1.

The identity comes from the termination log, which the kubelet mounts from the node. Its path on the node contains the
pod's UID and the container's name. This pair is unique, and cannot be misconfigured. It is not stored on the volume, so
members that run on copies of one volume have different identities.

The kubelet may lose track of an instance that the runtime started too late, and start a second one alongside it. To
detect this, PID 1 binds an abstract socket name and holds it until it exits. Such names belong to a network namespace,
which the instances of a container share as long as the pod keeps its sandbox. If the name is taken, an earlier instance
is still running. This instance then gets no identity: it proves no exit, and no later instance proves its exit. A free
name alone is not proof, because the kernel frees it before it has killed the rest of the container, and because a new
sandbox has its own names.
"""

import contextlib
import errno
import os
import re
import socket
from pathlib import Path

from raftq_k8s.util.nonblocking_output import print_unless_full

PROGRAM_HEADER = "Raftq-Program"
"""HTTP header in which `raftq run --server` identifies its program.

The value is a JSON object with the fields of `ProgramIdentity` (`features/application/program_claim.py`).
"""
IDENTITY_VARIABLE = "_RAFTQ_CONTAINER"
"""Environment variable with the container's identity. The controller (see `watchdog.py`) gets it, but not COMMAND."""
_MOUNTS = Path("/proc/self/mountinfo")
_NETWORK = Path("/proc/self/ns/net")
_TERMINATION_LOG = re.compile(r"^\d+ \d+ \S+ \S*/pods/([^/\s]+)/containers/([^/\s]+)/[^/\s]+ (/[^\\\s]+) ", re.M)
"""Matches the termination log's line in `/proc/self/mountinfo`. Captures the pod UID, container name and path."""


def container_of_watchdog() -> str | None:
    """Return the container identity that `raftq run` passed to this subprocess.

    Return `None` if there is none. A container restart then does not prove that the program has exited.
    """
    return os.environ.get(IDENTITY_VARIABLE) or None


def claim_container() -> str:
    """Return this container's ID (`POD-UID/CONTAINER/NETWORK-NAMESPACE`). Also bind its abstract socket name.

    Return an empty string unless this process is PID 1 of a container that a kubelet started, and no other instance of
    that container is running.

    The process must also be a session leader, as PID 1 of a container is. This rules out PID 1 of a nested PID
    namespace that has not started its own session; one container can have several of those.
    """
    if os.getpid() != 1 or os.getsid(0) != 1:
        return ""
    try:
        container = container_in(_MOUNTS.read_text())
        if container is None:
            return ""
        identity = f"{container}/{_NETWORK.stat().st_ino}"
        if _hold_name(f"raftq {container}"):
            return identity
    except OSError:
        return ""
    print_unless_full(
        "raftq run: another instance of this container is still running. After a crash, failover may therefore have "
        "to wait for the lease to expire. Delete the pod to fix this"
    )
    return ""


def container_in(mounts: str) -> str | None:
    """Extract `POD-UID/CONTAINER` from `/proc/self/mountinfo` text. Return `None` if no termination log is mounted."""
    found = _TERMINATION_LOG.search(mounts)
    return None if found is None else f"{found[1]}/{found[2]}"


def find_termination_log() -> Path | None:
    """Return the path of this container's termination log (`terminationMessagePath`), or `None` if it has none."""
    with contextlib.suppress(OSError):
        if found := _TERMINATION_LOG.search(_MOUNTS.read_text()):
            return Path(found[3])
    return None


def _hold_name(name: str) -> bool:
    """Acquire a lock by binding an abstract Unix socket. The lock is held until this process exits, even across `exec`.

    Return whether the name was free. Raise `OSError` on any other failure, including a name longer than 107 bytes.

    Such a name needs no file system and disappears with the process. `subprocess` does not pass it on to children.
    """
    holder = socket.socket(socket.AF_UNIX)
    try:
        holder.bind(f"\0{name}")
    except OSError as error:
        holder.close()
        if error.errno == errno.EADDRINUSE:
            return False
        raise
    os.set_inheritable(holder.detach(), True)
    return True
