"""Which builder builds the image, for which platforms, and where the image's digest comes from.

The builders are replaced by shell scripts that record their arguments and imitate the real output.
"""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from deploy.commands import Refused, find_builder
from tests.support.paths import REPOSITORY
from tools.release.image import platforms_of_docker, published_image
from tools.release.registry import Registry
from tools.release.source import Source

DIGEST = f"sha256:{'0' * 64}"
REGISTRY = Registry("ghcr.io/owner", plain_http=False)
SOURCE = Source(folder=REPOSITORY, version="0.2.0", commit="c0ffee", time=1, address="https://github.com/owner/raftq")

ANSWERS = f"""#!/bin/sh
echo "$*" >> "$0.log"
while [ $# -gt 1 ]; do
    case $1 in
        --metadata-file) echo '{{"containerimage.digest": "{DIGEST}"}}' > "$2" ;;
        --digestfile) printf {DIGEST} > "$2" ;;
    esac
    shift
done
"""
BROKEN = "#!/bin/sh\nexit 1\n"
NO_BUILDX = '#!/bin/sh\n[ "$1" = info ]\n'

Install = Callable[..., Path]


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    """Puts these builders on the PATH, and no others."""

    def installed(**scripts: str) -> Path:
        for name, script in scripts.items():
            (tmp_path / name).write_text(script)
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path))
        return tmp_path

    return installed


@pytest.mark.parametrize(
    ("scripts", "name"),
    [
        ({"docker": ANSWERS, "podman": ANSWERS}, "docker"),
        ({"docker": BROKEN, "podman": ANSWERS}, "podman"),
        ({"docker": NO_BUILDX, "podman": BROKEN, "buildah": ANSWERS}, "buildah"),
    ],
)
def test_first_builder_that_works_is_used(install: Install, scripts: dict[str, str], name: str) -> None:
    install(**scripts)
    assert find_builder(needs_buildx=True) == name


def test_missing_builder_is_named(install: Install) -> None:
    install(docker=BROKEN)
    with pytest.raises(Refused, match="buildx") as refused:
        find_builder(needs_buildx=True)
    assert all(builder in str(refused.value) for builder in ("docker", "podman", "buildah"))


def test_docker_pushes_and_tells_the_digest(install: Install) -> None:
    folder = install(docker=ANSWERS)
    assert published_image(SOURCE, REGISTRY, ["linux/amd64", "linux/arm64"], "--sbom=true") == DIGEST
    build = (folder / "docker.log").read_text().splitlines()[-1]
    assert build.startswith("buildx build --tag ghcr.io/owner/raftq:0.2.0 --output type=registry --metadata-file ")
    assert "--platform linux/amd64,linux/arm64 --build-arg COMMIT=c0ffee " in build
    assert "--label org.opencontainers.image.source=https://github.com/owner/raftq " in build
    assert build.endswith(f" --sbom=true {REPOSITORY}")


def test_others_push_a_list_of_images_and_remove_it_here(install: Install) -> None:
    folder = install(buildah=ANSWERS)
    assert published_image(SOURCE, REGISTRY._replace(plain_http=True), ["linux/arm64"], "") == DIGEST
    build, push, remove = (folder / "buildah.log").read_text().splitlines()[-3:]
    images = build.split()[2]
    assert build.startswith(f"build --manifest {images} --platform linux/arm64 ")
    assert "--tls-verify=false" in push
    assert push.endswith(f" {images} docker://ghcr.io/owner/raftq:0.2.0")
    assert remove == f"manifest rm {images}"


def test_failed_build_is_refused(install: Install, snapshot: Callable[..., None]) -> None:
    install(buildah='#!/bin/sh\n[ "$1" = info ]\n')
    with pytest.raises(Refused, match="buildah") as refused:
        published_image(SOURCE, REGISTRY, ["linux/amd64"], "")
    snapshot(str(refused.value))


SEVERAL = "Name: builder\nDriver: {driver}\n\nNodes:\nName: builder0\nPlatforms: linux/amd64*, linux/amd64/v2, {more}\n"
CONTAINERD = {"Architecture": "x86_64", "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}
CLASSIC = {"Architecture": "x86_64", "DriverStatus": [["Backing Filesystem", "extfs"]]}


@pytest.mark.parametrize(
    ("server", "driver", "more", "platforms"),
    [
        (CLASSIC, "docker-container", "linux/arm64", ["linux/amd64", "linux/arm64"]),
        (CLASSIC, "docker-container", "linux/arm/v7", ["linux/amd64"]),
        (CLASSIC, "docker", "linux/arm64", ["linux/amd64"]),
        (CONTAINERD, "docker", "linux/arm64", ["linux/amd64", "linux/arm64"]),
    ],
)
def test_docker_builds_for_both_processors_where_it_can(
    server: dict[str, object], driver: str, more: str, platforms: list[str]
) -> None:
    info = json.loads(json.dumps(server))
    assert platforms_of_docker(info, SEVERAL.format(driver=driver, more=more)) == platforms
