"""Builds and pushes the image of a release with docker buildx, podman or buildah, whichever is available.

All three can build for another CPU architecture if the kernel can emulate it. Docker also needs a builder that supports
multi-platform images.
"""

import json
import platform
import re
import secrets
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from deploy.commands import find_builder, run
from tools.release.registry import Registry
from tools.release.source import Source

WANTED = ("linux/amd64", "linux/arm64")
_EMULATORS = {"linux/amd64": "qemu-x86_64", "linux/arm64": "qemu-aarch64"}
_OWN = {"x86_64": "linux/amd64", "amd64": "linux/amd64", "aarch64": "linux/arm64", "arm64": "linux/arm64"}


def published_image(source: Source, registry: Registry, platforms: Sequence[str], options: str) -> str:
    """Build and push the image, and return its digest.

    If `platforms` is empty, the image is built for all platforms in `WANTED` that the builder supports. `options` are
    additional options for the builder.
    """
    builder = find_builder(needs_buildx=True)
    chosen = platforms or (_platforms_of_docker() if builder == "docker" else _emulated())
    print(f"building the image for {' and '.join(chosen)} with {builder}", flush=True)
    labels = {"org.opencontainers.image.version": source.version, "org.opencontainers.image.revision": source.commit}
    if source.address:  # GitHub shows the image on the page of this repository
        labels["org.opencontainers.image.source"] = source.address
    build = ["--platform", ",".join(chosen), "--build-arg", f"COMMIT={source.commit}"]
    build += [*("--label", "=".join(label)) for label in labels.items()]
    build += [*shlex.split(options), str(source.folder)]
    reference = f"{registry.image}:{source.version}"
    with TemporaryDirectory() as folder:
        answer = Path(folder, "answer")
        if builder == "docker":
            output = f"type=registry{',registry.insecure=true' if registry.plain_http else ''}"
            push = ["--tag", reference, "--output", output, "--metadata-file", str(answer)]
            run("docker", "buildx", "build", *push, *build)
            digest: str = json.loads(answer.read_text())["containerimage.digest"]
            return digest
        # The manifest list needs a new name each time, because a build would add its images to an existing list.
        images = f"localhost/raftq-release:{secrets.token_hex(8)}"
        run(builder, "build", "--manifest", images, *build)
        try:
            push = ["--all", "--digestfile", str(answer), *(["--tls-verify=false"] if registry.plain_http else [])]
            run(builder, "manifest", "push", *push, images, f"docker://{reference}")
        finally:
            run(builder, "manifest", "rm", images)
        return answer.read_text().strip()


def _platforms_of_docker() -> list[str]:
    server = _output("docker", "info", "--format", "{{json .}}")
    return platforms_of_docker(json.loads(server), _output("docker", "buildx", "inspect", "--bootstrap"))


def platforms_of_docker(server: Mapping[str, object], builder: str) -> list[str]:
    """Return the platforms in `WANTED` that Docker can build, based on `docker info` and `docker buildx inspect`."""
    own = _OWN[str(server["Architecture"])]
    keeps_several = "io.containerd.snapshotter" in json.dumps(server.get("DriverStatus"))
    if re.search(r"^Driver:\s+docker$", builder, re.MULTILINE) and not keeps_several:
        return [own]
    named = set(re.findall(r"linux/\w+", " ".join(re.findall(r"^Platforms:(.*)", builder, re.MULTILINE))))
    return [each for each in WANTED if each in named] or [own]


def _emulated() -> list[str]:
    """Return the platforms in `WANTED` that this kernel can run, natively or through emulation."""
    own = _OWN[platform.machine()]
    handlers = Path("/proc/sys/fs/binfmt_misc")
    return [each for each in WANTED if each == own or (handlers / _EMULATORS[each]).exists()]


def _output(*words: str) -> str:
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout
