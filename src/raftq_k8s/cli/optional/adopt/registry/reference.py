"""Parses the names of images, and the image IDs that container runtimes report."""

import re
from typing import Final, NamedTuple

DOCKER_HUB: Final = "docker.io"
DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}")

_HUB_ALIASES: Final = ("index.docker.io", "registry-1.docker.io")
_HOST: Final = re.compile(r"(?:[a-z0-9][a-z0-9.-]*|\[[0-9a-f:]+\])(?::[0-9]{1,5})?")
_PATH: Final = re.compile(r"(?P<path>[a-z0-9][a-z0-9._-]*(?:/[a-z0-9][a-z0-9._-]*)*)(?::(?P<tag>\w[\w.-]*))?", re.ASCII)


class Repository(NamedTuple):
    registry: str
    """The registry's host, with its port if the image's name has one."""
    path: str


class ImageReference(NamedTuple):
    repository: Repository
    version: str
    """A tag or a digest."""
    is_image_id: bool = False
    """Whether `version` is a runtime's own ID of the image, which is usually the digest of the configuration."""


def parse_image(name: str) -> ImageReference | None:
    """Parse a container's `image`, or return `None` if it is invalid. A name without a registry means Docker Hub."""
    named, at, digest = name.partition("@")
    host, slash, rest = named.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost" or host != host.lower()):
        host, rest = DOCKER_HUB, named
    registry = canonical_registry(host)
    found = _PATH.fullmatch(rest)
    if found is None or not _HOST.fullmatch(registry) or (at and not DIGEST.fullmatch(digest)):
        return None
    path = f"library/{found['path']}" if registry == DOCKER_HUB and "/" not in found["path"] else found["path"]
    return ImageReference(Repository(registry, path), digest or found["tag"] or "latest")


def canonical_registry(host: str) -> str:
    """Return a registry's host in lower case, and `docker.io` for every name of Docker Hub."""
    return DOCKER_HUB if host.lower() in _HUB_ALIASES else host.lower()


def locate_image_id(image_id: str, repository: Repository) -> tuple[ImageReference, ...]:
    """Return where to look for the image with a container status's `imageID`, or `()` if the ID contains no digest.

    containerd and CRI-O report `NAME@DIGEST`, and Docker adds the prefix `docker-pullable://`. That name can be any
    name under which the node knows the image, so `repository`, which the manifest names, comes first. For an image
    without such a name, the runtimes report their own ID, with the prefix `sha256:`, `docker://sha256:` or none.
    """
    name, at, digest = image_id.rpartition("://")[2].rpartition("@")
    digest = digest if ":" in digest else f"sha256:{digest}"
    if not DIGEST.fullmatch(digest):
        return ()
    first = ImageReference(repository, digest, is_image_id=not at)
    reported = parse_image(f"{name}@{digest}")
    return (first,) if reported is None or reported == first else (first, reported)
