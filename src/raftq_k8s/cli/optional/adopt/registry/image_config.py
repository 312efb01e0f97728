"""Follows an image's index and manifests to the settings that decide how its containers start and stop."""

from collections.abc import Collection
from contextlib import suppress
from typing import Annotated, Any, Final, TypeVar

import msgspec

from raftq_k8s.cli.optional.adopt.registry.client import NotInRegistry, RegistryClient, RegistryError
from raftq_k8s.cli.optional.adopt.registry.reference import DIGEST, ImageReference
from raftq_k8s.kube import go_json

_MAX_MANIFESTS: Final = 20
"""Number of manifests and indexes that are read for one image at most."""

_Document = TypeVar("_Document")


class ImageConfig(msgspec.Struct, frozen=True, rename="pascal"):
    """An image's ENTRYPOINT, CMD and STOPSIGNAL."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    stop_signal: str = ""


class _ConfigFile(msgspec.Struct, frozen=True):
    rootfs: dict[str, Any]
    """Only an image's configuration has this field. Other artifacts, such as Helm charts, are rejected."""
    config: ImageConfig = ImageConfig()


class _Platform(msgspec.Struct, frozen=True):
    os: str = ""
    architecture: str = ""


class _Descriptor(msgspec.Struct, frozen=True):
    digest: Annotated[str, msgspec.Meta(pattern=rf"^(?:{DIGEST.pattern})\Z")]
    platform: _Platform | None = None

    def runs_on(self, architectures: Collection[str]) -> bool:
        if self.platform is None:
            return True
        return self.platform.os == "linux" and (not architectures or self.platform.architecture in architectures)


class _ManifestOrIndex(msgspec.Struct, frozen=True):
    config: _Descriptor | None = None
    manifests: tuple[_Descriptor, ...] = ()


async def read_configs(
    client: RegistryClient, image: ImageReference, architectures: Collection[str]
) -> set[ImageConfig]:
    """Return the settings of an image, or of each Linux image in a multi-platform index. Raises `RegistryError`.

    Of an index, only the images for `architectures` are read, or all images if `architectures` is empty.
    """
    if image.is_image_id:
        with suppress(NotInRegistry):  # with containerd's image store, Docker's ID is the digest of the manifest
            return {_decode(await client.get_blob(image.version), _ConfigFile).config}
    configs = set()
    versions = [image.version]
    for version in versions:  # the list grows with each index
        found = _decode(await client.get_manifest(version), _ManifestOrIndex)
        if found.config is not None:
            configs.add(_decode(await client.get_blob(found.config.digest), _ConfigFile).config)
        versions += [each.digest for each in found.manifests if each.runs_on(architectures)]
        if len(versions) > _MAX_MANIFESTS:
            raise RegistryError(f"the image has more than {_MAX_MANIFESTS} manifests")
    if not configs:
        raise RegistryError("the image has no OCI or Docker schema 2 manifest for the nodes' platform")
    return configs


def _decode(content: bytes, model: type[_Document]) -> _Document:
    try:
        return go_json.decode(content, model)
    except (ValueError, RecursionError):
        raise RegistryError("the registry's response does not describe a container image") from None
