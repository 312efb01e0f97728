"""Builds the image from the working tree, including uncommitted changes, and makes it available to the nodes."""

import os
import platform
from collections.abc import Collection, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from deploy.commands import run
from deploy.install.cluster import LocalCluster
from deploy.install.options import ImageName
from raftq_k8s.release import commit

REPOSITORY = Path(__file__).parents[2]
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""The Kubernetes name for each architecture that `uname -m` reports."""


def _temporary_folder() -> TemporaryDirectory[str]:
    """Create a temporary folder inside the clone, because Docker cannot access /tmp if it is installed as a snap."""
    (REPOSITORY / "build").mkdir(exist_ok=True)
    return TemporaryDirectory(prefix="deploy-", dir=REPOSITORY / "build")


def platform_options(nodes: Collection[str], machine: str) -> list[str]:
    """Return the builder's `--platform` option if all nodes share an architecture that differs from `machine`."""
    if len(nodes) != 1 or _ARCHITECTURES.get(machine, machine) in nodes:
        return []
    return ["--platform", f"linux/{next(iter(nodes))}"]


def build(builder: str, name: ImageName, nodes: Collection[str], options: Sequence[str]) -> ImageName:
    """Build the image under `name`, and return a unique name that contains the image ID. Raises `Refused`."""
    if len(nodes) != 1 and not any(option.startswith("--platform") for option in options):
        print(
            "The architecture of the nodes is unknown or mixed, so the image is built for this machine's. "
            'To choose another one, add for example BUILD_ARGS="--platform linux/amd64".',
            flush=True,
        )
    # An attestation contains the time, so Docker would give unchanged code a new image ID.
    os.environ.setdefault("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
    defaults = ["--build-arg", f"COMMIT={commit() or ''}", *platform_options(nodes, platform.machine())]
    if builder == "buildah":
        defaults.append("--layers")  # docker and podman cache layers by default
    with _temporary_folder() as temporary:
        id_file = Path(temporary, "id")
        run(builder, "build", "--tag", str(name), "--iidfile", id_file, *defaults, *options, REPOSITORY)
        unique = name.with_id(id_file.read_text())
    run(builder, "tag", str(name), str(unique))
    return unique


def push(builder: str, name: ImageName, *, plain_http: bool) -> None:
    """Push the image to its registry. Raises `Refused`."""
    insecure = ["--tls-verify=false"] if plain_http and builder != "docker" else []
    without_tls = "add it to the Docker daemon's insecure-registries" if builder == "docker" else "add PLAIN_HTTP=1"
    remedy = f"check IMAGE and log in with `{builder} login`; if the registry has no TLS, {without_tls}"
    run(builder, "push", *insecure, str(name), remedy=remedy)


def load(builder: str, name: ImageName, cluster: LocalCluster) -> None:
    """Load the image into the nodes through an archive, which works with every builder. Raises `Refused`."""
    with _temporary_folder() as temporary:
        archive = Path(temporary, "raftq.tar")
        if builder == "buildah":
            run("buildah", "push", "--quiet", str(name), f"docker-archive:{archive}:{name}")
        else:
            run(builder, "save", "--output", archive, str(name))
        cluster.load(archive)
