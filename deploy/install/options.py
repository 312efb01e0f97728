"""The variables of `make deploy`, checked before anything is built or changed."""

import re
from collections.abc import Mapping
from typing import NamedTuple, Self

from deploy.commands import Refused, is_set, split_options
from raftq_k8s.release import VERSION
from raftq_k8s.util.text_input import trim

DEFAULT_REPOSITORY = "localhost/raftq"
_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_IMAGE = re.compile(
    rf"(?P<repository>(?:[a-z0-9.-]+(?::[0-9]+)?/)?{_PART}(?:/{_PART})*)(?::(?P<tag>\w[\w.-]{{0,114}}))?", re.ASCII
)
"""Matches an image name. Its tag is limited to 115 characters, because `ImageName.with_id` adds 13 and 128 are allowed.
"""
_NAMESPACE = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_ON, _OFF = ("1", "yes", "on", "true"), ("0", "no", "off", "false")


class ImageName(NamedTuple):
    repository: str
    tag: str

    def __str__(self) -> str:
        return f"{self.repository}:{self.tag}"

    @classmethod
    def parse(cls, typed: str) -> Self:
        """Read `[HOST/]NAME[:TAG]`. The default tag is the version of this source tree. Raises `Refused`."""
        found = _IMAGE.fullmatch(trim(typed) or DEFAULT_REPOSITORY)
        if found is None:
            raise Refused(
                f"IMAGE={typed} is not a valid image name: write it in lower case and without a scheme or digest, "
                "for example IMAGE=registry.example.org/raftq"
            )
        # Add a host to a bare name, which Docker would treat as a Docker Hub image and podman as a local one.
        repository = found["repository"] if "/" in found["repository"] else f"localhost/{found['repository']}"
        return cls(repository, found["tag"] or VERSION)

    @property
    def in_registry(self) -> bool:
        """Whether the nodes can pull the image. `localhost/NAME` must be loaded into them instead."""
        return not self.repository.startswith("localhost/")

    def with_id(self, image_id: str) -> Self:
        """Return a name whose tag is unique to this build.

        Nodes do not pull a tag that they already have, and Kubernetes starts a rollout only if the pod template
        changes.
        """
        return self._replace(tag=f"{self.tag}-{image_id.strip().removeprefix('sha256:')[:12]}")


class Options(NamedTuple):
    image: ImageName
    namespace: str
    helm_options: list[str]
    builder_options: list[str]
    plain_http: bool
    confirmed: bool
    load: bool

    @classmethod
    def read(cls, variables: Mapping[str, str]) -> Self:
        """Read the variables that make exports. Raises `Refused`."""
        namespace = trim(variables.get("NAMESPACE", "")) or "raftq"
        if not _NAMESPACE.fullmatch(namespace):
            raise Refused(
                f"NAMESPACE={namespace} is not a valid namespace: use at most 63 lower-case letters, digits and "
                "hyphens, with no hyphen at either end"
            )
        load = trim(variables.get("LOAD", "")) or "1"
        if load.lower() not in (*_ON, *_OFF):
            raise Refused(f"LOAD={load} is not valid: use LOAD=0 to skip loading the image into the nodes, or LOAD=1")
        return cls(
            image=ImageName.parse(variables.get("IMAGE", "")),
            namespace=namespace,
            helm_options=split_options(variables, "ARGS"),
            builder_options=split_options(variables, "BUILD_ARGS"),
            plain_http=is_set(variables, "PLAIN_HTTP"),
            confirmed=is_set(variables, "YES"),
            load=load.lower() in _ON,
        )
