"""What some tests need beyond Linux, Python and make, and the command that provides it.

A prerequisite's mark moves a test from `make test` to `make test-all` (see `suites.py`). There, the test is skipped if
the prerequisite is missing. `skips.py` prints each reason once, at the end of the run.
"""

import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import ClassVar

import pytest

from tests.support import processes
from tests.support.go_version import GO_VERSION, has_go

# `make tools` links its programs into the virtual environment, which need not be activated.
os.environ["PATH"] = os.pathsep.join((str(Path(sys.executable).parent), os.environ.get("PATH", os.defpath)))


@dataclass
class Prerequisite:
    problem: str
    remedy: str
    check: Callable[[], object]

    is_allowed: ClassVar[bool] = True
    """False in the basic suite, so that a missing mark also shows on a machine that has the prerequisite."""

    @cached_property
    def is_met(self) -> bool:
        return bool(self.check())

    @property
    def reason(self) -> str:
        return f"{self.problem}. Fix: {self.remedy}"

    @property
    def mark(self) -> pytest.MarkDecorator:
        """The decorator of a test that needs this."""
        return pytest.mark.prerequisite(self)

    def require(self) -> None:
        """Skip the running test or fixture unless this prerequisite is met."""
        if not self.is_allowed:
            pytest.fail(f"`make test` must pass even if {self.problem}: add the prerequisite's mark to this test")
        if not self.is_met:
            pytest.skip(self.reason)


def _on_path(*programs: str) -> Callable[[], bool]:
    return lambda: all(map(shutil.which, programs))


def _succeeds(*command: str) -> bool:
    return shutil.which(command[0]) is not None and processes.run(command, capture_output=True).returncode == 0


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def _can_mount_loop_devices() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        image = f"{folder}/image"
        return _succeeds("mkfs.ext4", image, "4M") and _succeeds("unshare", "--mount", "mount", "-oloop", image, folder)


_MAKE_TOOLS = "make tools"
HELM = Prerequisite("helm is not installed", _MAKE_TOOLS, _on_path("helm"))
HELM_3 = Prerequisite("helm3 (Helm 3, to compare it with Helm 4) is not installed", _MAKE_TOOLS, _on_path("helm3"))
KUBECTL = Prerequisite("kubectl is not installed", _MAKE_TOOLS, _on_path("kubectl"))
TRAEFIK = Prerequisite("traefik is not installed", _MAKE_TOOLS, _on_path("traefik"))
GO = Prerequisite(
    f"Go {GO_VERSION} or later is not installed",
    "install it from https://go.dev/dl/, and put go and gofmt first on the PATH",
    lambda: shutil.which("gofmt") and has_go(),
)
WSGI_PACKAGES = Path(sys.prefix, "tools", "wsgi")
GUNICORN = Prerequisite("gunicorn, Flask and Django are not installed", _MAKE_TOOLS, WSGI_PACKAGES.exists)
GIT = Prerequisite("git is not installed", "sudo apt-get install git", _on_path("git"))
CURL = Prerequisite("curl is not installed", "sudo apt-get install curl", _on_path("curl"))
TCPDUMP = Prerequisite("tcpdump is not installed", "sudo apt-get install tcpdump", _on_path("tcpdump"))
C_COMPILER = Prerequisite("cc is not installed", "sudo apt-get install gcc", _on_path("cc"))
CHROMIUM = Prerequisite("chromium is not installed", "sudo apt-get install chromium", _on_path("chromium"))
REDIS = Prerequisite("redis-server is not installed", "sudo apt-get install redis-server", _on_path("redis-server"))
MOSQUITTO = Prerequisite(
    "Mosquitto or its clients are not installed",
    "sudo apt-get install mosquitto mosquitto-clients, and add /usr/sbin to the PATH",
    _on_path("mosquitto", "mosquitto_pub", "mosquitto_sub"),
)
PROMETHEUS = Prerequisite(
    "prometheus or promtool is not installed", "sudo apt-get install prometheus", _on_path("prometheus", "promtool")
)
VICTORIA_METRICS = Prerequisite(
    "victoria-metrics is not installed", "sudo apt-get install victoria-metrics", _on_path("victoria-metrics")
)
SERVERS = Prerequisite(
    "nginx, mosquitto, prometheus or gunicorn is not installed",
    "sudo apt-get install nginx mosquitto prometheus gunicorn",
    _on_path("nginx", "mosquitto", "prometheus", "gunicorn"),
)
S3_PROGRAMS = Prerequisite(
    "rclone or SeaweedFS is not installed",
    "micromamba create --prefix ~/s3 --channel conda-forge rclone seaweedfs, and add ~/s3/bin to the PATH",
    _on_path("rclone", "weed"),
)
HISTORY = Prerequisite(
    "this copy lacks the released commits",
    "git fetch --unshallow (a source archive has no history: use git clone)",
    lambda: _succeeds("git", "-C", str(Path(__file__).parent), "cat-file", "-e", "3bf96830^{commit}"),
)
ROOT_USER = Prerequisite(
    "only root can become another user",
    "sudo .venv/bin/python -B -m pytest -p no:cacheprovider -m needs_root",
    lambda: os.geteuid() == 0,
)
USER_NAMESPACES = Prerequisite(
    "user namespaces are not allowed",
    "sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 (Ubuntu), or run outside of a container",
    lambda: _succeeds("unshare", "-Urpfm", "--mount-proc", "mount", "-t", "tmpfs", "tmpfs", "/dev"),
)
LOOP_MOUNTS = Prerequisite(
    "an ext4 image cannot be created and mounted",
    f"sudo apt-get install e2fsprogs, and outside of a container: {ROOT_USER.remedy}",
    _can_mount_loop_devices,
)
IPV6 = Prerequisite("the address ::1 is missing", "sudo sysctl net.ipv6.conf.lo.disable_ipv6=0", _has_ipv6)


def needs_root(test: Callable[..., object]) -> Callable[..., object]:
    """Skip a test for ordinary users, and mark it so that they need not run all tests as root."""
    return pytest.mark.needs_root(ROOT_USER.mark(test))
