"""The cgroup `/raftq`, which has a child for each node's pods."""

import os
import time
from contextlib import suppress
from pathlib import Path

from tests.cluster.layout import NODES

ROOT = Path("/sys/fs/cgroup")
_WEIGHT = 10
"""On a real node, pods do not compete with the control plane and the tests. Here, they get this many times the CPU
weight of any other session of the machine."""


def is_version_2() -> bool:
    return (ROOT / "cgroup.controllers").exists()


def _hierarchies() -> list[Path]:
    if is_version_2():
        return [ROOT]
    return [each for each in ROOT.iterdir() if (each / "cgroup.procs").exists() and not each.is_symlink()]


def create() -> None:
    for hierarchy in _hierarchies():
        for group in ("raftq", *(node.cgroup.lstrip("/") for node in NODES.values())):
            _create(hierarchy / group)
    if is_version_2():
        (ROOT / "raftq" / "cpu.weight").write_text(str(100 * _WEIGHT))
    else:
        (ROOT / "cpu" / "raftq" / "cpu.shares").write_text(str(1024 * _WEIGHT))


def _create(group: Path) -> None:
    group.mkdir(exist_ok=True)
    if is_version_2():  # the kubelet needs the controllers in its own cgroup
        controllers = (group.parent / "cgroup.controllers").read_text().split()
        (group.parent / "cgroup.subtree_control").write_text(" ".join(f"+{each}" for each in controllers))
    elif (group / "cpuset.cpus").exists():  # a new cpuset has no processors
        for name in ("cpuset.cpus", "cpuset.mems"):
            (group / name).write_text((group.parent / name).read_text())


def pids(group: str) -> set[int]:
    """Return the processes of a cgroup and its children. A cgroup that is removed meanwhile has none."""
    found: set[int] = set()
    for folder, _, _ in os.walk((ROOT if is_version_2() else ROOT / "pids") / group.lstrip("/")):
        with suppress(OSError):
            found.update(map(int, Path(folder, "cgroup.procs").read_text().split()))
    return found


def existing() -> list[Path]:
    return [each / "raftq" for each in _hierarchies() if (each / "raftq").is_dir()]


def remove() -> None:
    """Remove the cgroups. The kernel needs a moment to release those whose processes have just exited."""
    for _ in range(100):
        for top in existing():
            for folder, _, _ in os.walk(top, topdown=False):
                with suppress(OSError):
                    Path(folder).rmdir()
        if not existing():
            return
        time.sleep(0.05)
