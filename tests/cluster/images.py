"""Builds images with buildah, loads them into the nodes, and runs the cluster's registry."""

import os
import shutil
import subprocess
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from tests.cluster.components import Component
from tests.cluster.layout import CONF, HOME, HOST_IP, IMAGES, NODES, PROGRAMS
from tests.cluster.shell import PATH, Failure, is_listening, lock, sh, together, wait, write

PYTHON_VERSION = "3.15"
PYTHON_IMAGE = f"localhost/python:{PYTHON_VERSION}"
PYTHON_ARCHIVE = IMAGES / f"python-{PYTHON_VERSION}.tar"
REGISTRY_HOSTS = CONF / "registries"
_REGISTRY_PORT = 5000
_REGISTRY = f"{HOST_IP}:{_REGISTRY_PORT}"
STORAGE = HOME / "buildah"


def buildah_command() -> list[str]:
    """Return the start of a buildah command that uses the cluster's base images and cached layers."""
    program = shutil.which("buildah", path=PATH) or "buildah"
    return [program, f"--root={STORAGE}/storage", f"--runroot={STORAGE}/run", "--storage-driver=overlay"]


def buildah(*words: object) -> str:
    return sh(*buildah_command(), *words)


def build_options() -> list[str]:
    """Return the options with which `buildah build` needs no image registry, and uses this machine's pip settings."""
    options = ["--isolation", "chroot", "--network", "host", "--pull=false"]
    for path in ("/etc/ssl/certs", "/etc/pip.conf", os.environ.get("PIP_FIND_LINKS", "")):
        options += ["--volume", f"{path}:{path}:ro"] if path and Path(path).exists() else []
    for name, value in os.environ.items():
        options += ["--env", f"{name}={value}", "--unsetenv", name] if name.startswith("PIP_") else []
    return [*options, "--build-arg", f"PYTHON_IMAGE={PYTHON_IMAGE}"]


def debian_mirror() -> str:
    """Return the address from which this machine's apt gets Debian."""
    columns = "$(RELEASE) $(COMPONENT) $(REPO_URI)"
    for attempt in range(2):
        if attempt:  # apt knows its sources only after an update
            sh("apt-get", "--quiet", "update", check=False)
        for line in sh("apt-get", "indextargets", "--format", columns, "Created-By: Packages").splitlines():
            # Cloud images name a list of mirrors, which debootstrap cannot read. An installation DVD has no Debian 13.
            if line.startswith("bookworm main ") and "cdrom:" not in line:
                return "http://deb.debian.org/debian" if "mirror+" in line else line.split()[2]
    raise Failure("apt has no source for Debian 12: add `bookworm main` to /etc/apt/sources.list")


def _local_name(tag: str) -> str:
    """Put a name without a registry under `localhost/`. Add a tag, because Kubernetes would always pull `latest`."""
    tag = tag if ":" in tag.rpartition("/")[2] else f"{tag}:test"
    host, slash, _ = tag.partition("/")
    return tag if slash and (host == "localhost" or "." in host or ":" in host) else f"localhost/{tag}"


def build(context: Path, tag: str, dockerfile: Path | None, arguments: Iterable[str], quiet: bool) -> str:
    """Build an image, load it into every node, and return its name."""
    name, dockerfile = _local_name(tag), dockerfile or context / "Dockerfile"
    if not dockerfile.is_file():
        raise Failure(f"{dockerfile} does not exist")
    options = [*build_options(), *(f"--build-arg={each}" for each in arguments)]
    with lock("build"):
        if "apt-get" in dockerfile.read_text():  # the base image has no package sources
            sources = write(STORAGE / "sources.list", f"deb {debian_mirror()} trixie main\n")
            options += ["--volume", f"{sources}:/etc/apt/sources.list:ro"]
        command = *buildah_command(), "build", "--layers", *options, "--file", dockerfile.resolve(), "--tag", name
        sh(*command, context.resolve(), stdout=subprocess.PIPE if quiet else 2)
        archive = IMAGES / "built.tar"
        try:
            export(name, archive)
            load(archive)
        finally:
            archive.unlink(missing_ok=True)
    return name


def export(name: str, archive: Path) -> None:
    temporary = archive.with_suffix(".new")
    temporary.parent.mkdir(exist_ok=True)
    temporary.unlink(missing_ok=True)
    buildah("push", name, f"docker-archive:{temporary}:{name}")
    temporary.rename(archive)


def import_archive(socket: Path, archive: Path) -> None:
    sh("ctr", "--address", socket, "--namespace", "k8s.io", "images", "import", archive)


def load(archive: Path) -> None:
    together(*(partial(import_archive, node.socket, archive) for node in NODES.values()))


def start_registry() -> str:
    """Start a registry, and return its address. The nodes pull every missing image from it, whatever its host name."""
    mirror = f'[host."http://{_REGISTRY}"]\n  capabilities = ["pull", "resolve"]\n'
    write(REGISTRY_HOSTS / "_default" / "hosts.toml", mirror)
    registry = Component("registry")
    if registry.pid is None:
        registry.launch(PROGRAMS / "crane", "registry", "serve", "--address", _REGISTRY)
        wait("the registry", lambda: is_listening(HOST_IP, _REGISTRY_PORT), 30)
    return _REGISTRY


def push(image: str, name: str) -> str:
    """Push an image that `build` has made to the registry, and return its name there."""
    target = f"{start_registry()}/{name}"
    buildah("push", "--tls-verify=false", _local_name(image), f"docker://{target}")
    return target
