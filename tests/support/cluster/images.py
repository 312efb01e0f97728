"""Build the images that the cluster tests need, and load them into the nodes of the test cluster or of kind."""

import shutil
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from raftq_k8s.release import commit
from tests.support import timeouts
from tests.support.cluster import cluster_faults
from tests.support.cluster.cluster_access import Image, kubectl, run
from tests.support.cluster.cluster_faults import Faults
from tests.support.environment import user_variable
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASE, source_of


class CannotBuild(Exception):
    """There is no way to get an image into the nodes of this cluster."""


@cache
def current() -> Image:
    """Return the image under test: RAFTQ_E2E_IMAGE if it is set, and otherwise a build of this checkout."""
    if given := user_variable("RAFTQ_E2E_IMAGE"):
        return Image.parse(given)
    return _build(REPOSITORY, "raftq:e2e", f"COMMIT={commit() or ''}")


@cache
def released(main: str) -> Image:
    """Return the image of a released commit."""
    return _build(source_of(main), f"raftq:{main}")


@cache
def released_example(folder: Path) -> Image:
    """Return the image of an example as the latest release has it. Its Dockerfile must not need the raftq image."""
    return _build(source_of(RELEASE) / folder.relative_to(REPOSITORY), f"{folder.name}:{RELEASE}")


@cache
def derived(folder: Path) -> Image:
    """Return the image of a Dockerfile that builds on the image under test."""
    return _build(folder, f"{folder.name}:e2e", f"RAFTQ_IMAGE={current().name}")


@cache
def with_program(name: str) -> Image:
    """Return the image under test with a statically linked program from the PATH in its root folder."""
    if not (program := shutil.which(name)):
        raise CannotBuild(f"{name} is not installed")
    with TemporaryDirectory() as temporary:
        folder = Path(temporary)
        shutil.copy(program, folder)
        (folder / "Dockerfile").write_text(f"FROM {current().name}\nCOPY {name} /\n")
        return _build(folder, f"{name}:e2e")


def _build(folder: Path, tag: str, *arguments: str) -> Image:
    options = [word for argument in arguments for word in ("--build-arg", argument)]
    faults = cluster_faults.find()
    if isinstance(faults, Faults):
        return Image.parse(faults.build(folder, tag, *options))
    context = kubectl("config", "current-context").strip()
    if not context.startswith("kind-"):
        raise CannotBuild(
            f"the image {tag} cannot be loaded into the nodes of {context}. Fix: use kind (see tests/README.md)"
        )
    name = f"localhost/{tag}"
    run("docker", "build", "--tag", name, *options, folder, timeout_s=timeouts.IMAGE_BUILD_S)
    run("kind", "load", "docker-image", name, "--name", context.removeprefix("kind-"), timeout_s=timeouts.IMAGE_BUILD_S)
    return Image.parse(name)
