"""Mounts, kernel settings and files outside the cluster's folder, which the kubelets and containerd also change."""

import ctypes
import json
import os
import shutil
from pathlib import Path

from tests.cluster.layout import RUN
from tests.cluster.shell import write

_BEFORE = RUN / "host.json"
_SYSCTLS = Path("/proc/sys")
_AT_LEAST = {"fs/inotify/max_user_instances": 1024, "fs/inotify/max_user_watches": 262144}
_FILTERS_BRIDGES = "net/bridge/bridge-nf-call-iptables"
_SET_BY_KUBELET = (
    *("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"),
    *("kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes"),
)
_FIXED_FOLDERS = ("/var/lib/kubelet", "/run/containerd", "/var/lib/cni", "/var/log/containers")
"""No setting of the kubelet or of containerd moves these folders."""
_NETNS = Path("/run/netns")
_MNT_DETACH = 2


def prepare() -> None:
    """Record the machine's state for `restore`, and then change the kernel settings."""
    names = [each for each in (*_AT_LEAST, _FILTERS_BRIDGES, *_SET_BY_KUBELET) if (_SYSCTLS / each).exists()]
    sysctls = {name: int((_SYSCTLS / name).read_text()) for name in names}
    write(_BEFORE, {"sysctls": sysctls, "absent": [each for each in _FIXED_FOLDERS if not Path(each).exists()]})
    for name, least in _AT_LEAST.items():
        (_SYSCTLS / name).write_text(str(max(least, sysctls[name])))
    if _FILTERS_BRIDGES in sysctls:  # the machine's firewall must not drop the packets between nodes
        (_SYSCTLS / _FILTERS_BRIDGES).write_text("0")


def restore() -> None:
    if not _BEFORE.exists():
        return
    before = json.loads(_BEFORE.read_text())
    for name, value in before["sysctls"].items():
        if (_SYSCTLS / name).exists():
            (_SYSCTLS / name).write_text(str(value))
    for folder in before["absent"]:
        shutil.rmtree(folder, ignore_errors=True)
    for path in Path("/var/lib/cni/results").glob("raftq-node*"):
        path.unlink()
    for path in Path("/var/log/containers").glob("*.log"):
        if path.is_symlink() and path.readlink().is_relative_to(RUN):
            path.unlink()
    if _NETNS.is_dir() and not any(_NETNS.iterdir()):  # `ip netns add` has made it a mount point
        _unmount(_NETNS)


def mounts() -> list[tuple[str, Path]]:
    """Return each mount's folder within its file system, and its mount point."""
    rows = [line.split()[3:5] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    return [(source, Path(point.encode().decode("unicode_escape"))) for source, point in rows]


def mounts_below(folder: Path) -> list[Path]:
    return [point for _, point in mounts() if folder in point.parents]


def unmount_below(folder: Path) -> None:
    for point in reversed(mounts_below(folder)):
        _unmount(point)


def _unmount(point: Path) -> None:
    ctypes.CDLL(None).umount2(os.fsencode(point), _MNT_DETACH)
