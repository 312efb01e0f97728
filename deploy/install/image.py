"""Builds the image from the working tree, including uncommitted changes, and makes it available to the nodes."""

import platform
from collections.abc import Collection, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from deploy.commands import run
from deploy.install.cluster import LocalCluster
from deploy.install.options import ImageName
from raftq_k8s.release import commit

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""The names that Kubernetes has for those of `uname -m`."""


def platform_options(nodes: Collection[str], machine: str) -> list[str]:
    """Return the options with which a machine builds for nodes that all have another architecture."""
    if len(nodes) != 1 or _ARCHITECTURES.get(machine, machine) in nodes:
        return []
    return ["--platform", f"linux/{next(iter(nodes))}"]


def build(builder: str, folder: Path, name: ImageName, nodes: Collection[str], options: Sequence[str]) -> ImageName:
    """Build the image under `name`, and return its second name, which contains the image ID. Raises `Refused`."""
    defaults = ["--build-arg", f"COMMIT={commit() or ''}", *platform_options(nodes, platform.machine())]
    if builder == "buildah":
        defaults.append("--layers")  # docker and podman cache layers by default
    with TemporaryDirectory() as temporary:
        id_file = Path(temporary, "id")
        run(builder, "build", "--tag", str(name), "--iidfile", id_file, *defaults, *options, folder)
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
    with TemporaryDirectory() as temporary:
        archive = Path(temporary, "raftq.tar")
        if builder == "docker":
            run("docker", "save", "--output", archive, str(name))
        else:
            run(builder, "push", "--quiet", str(name), f"docker-archive:{archive}:{name}")
        cluster.load(archive)
