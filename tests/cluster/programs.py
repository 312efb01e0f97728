"""Installs the cluster's programs. Debian and conda-forge have all of them except the NetworkPolicy controller."""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.cluster.layout import CLIENTS, HOME, PROGRAMS
from tests.cluster.shell import Failure, say, sh, write

CONDA_PACKAGES = (
    "kubernetes-server=1.34.3",
    "kubernetes-client=1.34.3",
    "kubernetes-helm=4",
    "etcd=3.4.16",
    "coredns=1.8.4",
    "crane=0.21",
    "traefik=3",
)
_INSTALLED = PROGRAMS.parent / "packages.txt"

SOURCE = Path(__file__).parent / "policies"
_SOURCE_FILES = ("go.mod", "go.sum", "main.go")


def install_debian_packages(packages: Sequence[str]) -> None:
    if packages:
        say(f"installing {', '.join(packages)}")
        sh("apt-get", "--quiet", "update", check=False)  # a source that we do not need may be broken
        options = "--quiet", "--yes", "--no-install-recommends", "--option=DPkg::Lock::Timeout=300"
        sh("apt-get", "install", *options, *packages, env={"DEBIAN_FRONTEND": "noninteractive"})


def conda() -> str | None:
    return shutil.which("micromamba") or shutil.which("mamba") or shutil.which("conda")


def create_environment(prefix: Path, *packages: str) -> None:
    if (program := conda()) is None:
        raise Failure(f"installing {packages[0]} needs micromamba, mamba or conda on the PATH")
    shutil.rmtree(prefix, ignore_errors=True)
    sh(program, "create", "--yes", "--prefix", prefix, "--override-channels", "--channel", "conda-forge", *packages)


def has_conda_packages() -> bool:
    return _INSTALLED.exists() and tuple(_INSTALLED.read_text().split()) == CONDA_PACKAGES


def install_conda_packages() -> None:
    if has_conda_packages():
        return
    say("downloading Kubernetes from conda-forge")
    create_environment(PROGRAMS.parent, *CONDA_PACKAGES)
    CLIENTS.mkdir(exist_ok=True)
    for name in ("kubectl", "helm", "traefik"):
        (CLIENTS / name).unlink(missing_ok=True)
        (CLIENTS / name).symlink_to(PROGRAMS / name)
    write(_INSTALLED, "\n".join(CONDA_PACKAGES))


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def policies() -> Path:
    """Return the path of the NetworkPolicy controller. Its name changes with its source code."""
    version = hashlib.sha256("".join(_digest(SOURCE / name) for name in _SOURCE_FILES).encode()).hexdigest()
    return HOME / "built" / f"policies-{version[:12]}"


def has_policies() -> bool:
    return policies().exists()


def install_policies() -> None:
    if has_policies():
        return
    with tempfile.TemporaryDirectory(dir=HOME) as folder:
        program = Path(folder, "policies")
        _build(program)
        policies().parent.mkdir(exist_ok=True)
        program.rename(policies())


def _build(program: Path) -> None:
    say("building the NetworkPolicy controller, which takes about 2 minutes on two cores")
    caches = {"GOCACHE": f"{program.parent}/cache", "GOMODCACHE": f"{program.parent}/mod"}
    # The user's PATH selects the Go that `requirements` has checked.
    variables = {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOGC": "400", "PATH": os.environ["PATH"], **caches}
    # The tests need no fast controller, and optimizing it would make the build slower.
    options = "-trimpath", "-buildvcs=false", "-modcacherw", "-ldflags=-s -w", "-gcflags=all=-N -l -dwarf=false"
    sh("go", "build", *options, "-o", program, ".", cwd=SOURCE, env=variables)
