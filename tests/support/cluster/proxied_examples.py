"""The examples in which an unchanged program runs behind the proxy."""

from pathlib import Path

from tests.support.cluster.cluster_access import Image, Place
from tests.support.cluster.raftq_release import Release
from tests.support.paths import REPOSITORY

NGINX = REPOSITORY / "examples" / "nginx"
REDIS = REPOSITORY / "examples" / "redis"


def install_example(example: Path, release: Release, agents: Image, program: Image, *values: str) -> Place:
    """Install the shipped files of an example with the image `program`, and return the example's Service."""
    release.kubectl("apply", "--filename", str(example / "service.yaml"))
    shipped = ("--values", str(example / "values.yaml"), "--set-string", f"extraContainers[0].image={program.name}")
    release.install(agents, *shipped, *values)
    return release.services[example.name]
