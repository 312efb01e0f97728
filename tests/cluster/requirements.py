"""What the cluster needs of this machine, and what it changes there. Nothing in this module changes anything."""

import os
import platform
import shutil
import textwrap
from functools import partial
from pathlib import Path

from tests.cluster import cgroups, host, images, programs
from tests.cluster.layout import BRIDGE, HOME, NODES
from tests.cluster.shell import PATH
from tests.support.go_version import GO_VERSION, has_go

_ELSEWHERE = 'use a virtual machine, or kind (see "Cluster tests" in tests/README.md)'
_SOCKET_PATH_MAX = 100


def check_root() -> list[str]:
    return ["it needs root: run the command in a root shell (sudo --shell)"] if os.geteuid() else []


def check_folder() -> list[str]:
    """Refuse a folder that has other contents, because the cluster deletes subfolders such as `run` and `programs`."""
    if HOME.exists() and not (HOME / "lifecycle.lock").exists() and (not HOME.is_dir() or any(HOME.iterdir())):
        return [f"{HOME} has contents that are not the cluster's: set TEST_CLUSTER_HOME to a new or empty folder"]
    return []


def obstacles() -> list[str]:
    """Return each reason why the cluster cannot start on this machine, with its remedy."""
    system = platform.freedesktop_os_release() if platform.system() == "Linux" else {"PRETTY_NAME": platform.system()}
    if (system.get("ID"), system.get("VERSION_ID"), platform.machine()) != ("debian", "12", "x86_64"):
        return [f"it needs Debian 12 on x86_64, not {system['PRETTY_NAME']} on {platform.machine()}: {_ELSEWHERE}"]
    if found := check_root() or check_folder():
        return found
    if not os.access(cgroups.ROOT, os.W_OK):
        found.append(f"{cgroups.ROOT} is read-only, as in an unprivileged container: {_ELSEWHERE}")
    if programs.conda() is None and not (programs.has_conda_packages() and images.PYTHON_ARCHIVE.exists()):
        found.append("it needs micromamba, mamba or conda on the PATH, to get Kubernetes and Python from conda-forge")
    if not programs.has_policies() and not has_go():
        found.append(f"it needs Go {GO_VERSION} or later on the PATH: install it from https://go.dev/dl/")
    longest = max(len(bytes(node.socket)) for node in NODES.values())
    if longest > _SOCKET_PATH_MAX or not str(HOME).isascii() or any(each in str(HOME) for each in " \t\"'\\:,"):
        found.append(f"containerd cannot use the folder {HOME}: set TEST_CLUSTER_HOME to a short path without spaces")
    if Path("/sys/class/net", BRIDGE).exists() and not host.may_have_cluster():
        found.append(
            f"a cluster with another folder already uses the bridge {BRIDGE}: stop it first, with the "
            "TEST_CLUSTER_HOME with which it was started, or reboot if that folder is gone"
        )
    return found


def missing_packages() -> list[str]:
    """Return the Debian packages that must be installed."""
    providers = {
        "/usr/lib/cni/ptp": "containernetworking-plugins",
        "ip": "iproute2",
        "nsenter": "util-linux",
        "ctr": "containerd",
        "strip": "binutils",
        **{name: name for name in ("buildah", "catatonit", "debootstrap", "ipset", "iptables", "openssl", "runc")},
    }
    return sorted(package for program, package in providers.items() if shutil.which(program, path=PATH) is None)


def plan(starts: bool) -> str:
    """Describe what `up` will install and change, or only what `prepare` will if `starts` is false."""
    kept = []
    if packages := missing_packages():
        kept.append(f"Install these Debian packages, with their dependencies: {', '.join(packages)}.")
    if "containerd" in packages:
        kept.append("Debian starts containerd.service, now and at every boot. The cluster does not need that service.")
    if not programs.has_conda_packages():
        kept.append(f"Download from conda-forge: {', '.join(programs.CONDA_PACKAGES)}.")
    if not programs.has_policies():
        kept.append("Download Go modules, and build the NetworkPolicy controller.")
    if not images.PYTHON_ARCHIVE.exists():
        kept.append("Build a Python base image from Debian's packages and conda-forge's Python.")
    undone = [
        f"Create the bridge {BRIDGE}, four network namespaces, and routes to 198.18.0.0/15. All firewall rules stay "
        "inside the namespaces.",
        "Run Kubernetes as root, with its pods in the cgroup /raftq. Its etcd accepts any local user.",
        "Create files in /run/containerd, /var/lib/cni, /var/lib/kubelet and /var/log/containers.",
        "Raise the inotify limits, and exempt bridges from iptables. The kubelets also set vm.overcommit_memory, "
        "vm.panic_on_oom, kernel.panic, kernel.panic_on_oops and the key quotas.",
    ]
    sections = {
        f"These steps are needed once. Downloads and images go to {HOME} and to conda's package cache.": kept,
        "These changes last until `make cluster-down`:": undone if starts else [],
    }
    lines, wrap = [], partial(textwrap.fill, width=79, break_on_hyphens=False)
    for title, steps in sections.items():
        if steps:
            lines.append(wrap(title))
            lines += [wrap(each, initial_indent="  - ", subsequent_indent="    ") for each in steps]
    if starts and cgroups.is_version_2():
        lines.append("This machine uses cgroup v2. The cluster has been tested only with cgroup v1.")
    return "\n".join(lines)
