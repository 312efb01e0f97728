"""The image of a release: built and pushed by docker buildx, podman or buildah, whichever works here.

All three can build for other processors if the kernel can run their programs, and docker only with a builder that keeps
several images under one name.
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
from deploy.release.registry import Registry
from deploy.release.source import Source

WANTED = ("linux/amd64", "linux/arm64")
_EMULATORS = {"linux/amd64": "qemu-x86_64", "linux/arm64": "qemu-aarch64"}
_OWN = {"x86_64": "linux/amd64", "amd64": "linux/amd64", "aarch64": "linux/arm64", "arm64": "linux/arm64"}


def published_image(source: Source, registry: Registry, platforms: Sequence[str], options: str) -> str:
    """Build and push the image. Returns its digest.

    `platforms`: default is what the builder can do of `WANTED`. `options`: further options of the builder.
    """
    builder = find_builder(needs_buildx=True)
    chosen = platforms or (_platforms_of_docker() if builder == "docker" else _emulated())
    print(f"image for {' and '.join(chosen)}, by {builder}", flush=True)
    labels = {"org.opencontainers.image.version": source.version, "org.opencontainers.image.revision": source.commit}
    if source.address:  # GitHub shows the image on the page of this repository
        labels["org.opencontainers.image.source"] = source.address
    build = ["--platform", ",".join(chosen), "--build-arg", f"COMMIT={source.commit}"]
    build += [word for label in labels.items() for word in ("--label", "=".join(label))]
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
        # A list of images, which may be one. Its name is new, because a build adds to a list that is there.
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
    """What a builder can do of `WANTED`, from `docker info` and `docker buildx inspect`."""
    own = _OWN[str(server["Architecture"])]
    keeps_several = "io.containerd.snapshotter" in json.dumps(server.get("DriverStatus"))
    if re.search(r"^Driver:\s+docker$", builder, re.MULTILINE) and not keeps_several:
        return [own]
    named = set(re.findall(r"linux/\w+", " ".join(re.findall(r"^Platforms:(.*)", builder, re.MULTILINE))))
    return [each for each in WANTED if each in named] or [own]


def _emulated() -> list[str]:
    """What this kernel can run of `WANTED`."""
    own = _OWN[platform.machine()]
    handlers = Path("/proc/sys/fs/binfmt_misc")
    return [each for each in WANTED if each == own or (handlers / _EMULATORS[each]).exists()]


def _output(*words: str) -> str:
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout
