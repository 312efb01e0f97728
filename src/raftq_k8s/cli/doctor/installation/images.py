"""Diagnoses images that a node cannot pull.

The registry's error message is read from the container's status, or else from the pod's Events. The Events are needed
before Kubernetes 1.32, where the status omits that message during ImagePullBackOff.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.doctor.installation.issue import Issue, quote
from raftq_k8s.kube.objects import ContainerStatus, Event

UNUSABLE_IMAGE = frozenset(
    {
        "ErrImageNeverPull",
        "ErrImagePull",
        "ImageInspectError",
        "ImagePullBackOff",
        "InvalidImageName",
        "RegistryUnavailable",
        "SignatureValidationFailed",
    }
)
"""The values of a container's `state.waiting.reason` for an image that the node cannot use.

They are from the kubelet's pkg/kubelet/images/types.go, and from pkg/errors/errors.go in k8s.io/cri-api.
"""

_PREFIX = re.compile(
    r'^(?:(?:Back-off pulling|Failed to (?:pull|inspect)|failed to pull and unpack) image "[^"]*"(?:: |$)'
    r'|failed to resolve (?:reference|image) "[^"]*": |failed to (?:do request|authorize|copy): '
    r"|ErrImagePull: |rpc error: code = \w+ desc = |Error response from daemon: "
    r"|unable to pull image or OCI artifact: |pull image err: |initializing source \w+://\S+: "
    r"|[\w.-]+(?::\d+)?/\S+: )"
)
"""Matches the prefixes that the kubelet, containerd, CRI-O and Docker put before the registry's response."""
_MISSING_SECRETS = re.compile(r"image pull secrets \(([^)]+)\)")
"""Captures the names of the Secrets in the kubelet's Event `FailedToRetrieveImagePullSecret`."""


class _Cure(NamedTuple):
    advice: str
    values: tuple[str, ...] = ()
    may_need_login: bool = False
    """Whether missing credentials can cause this error."""


_NAME = ("image.repository=REPOSITORY", 'image.tag="TAG"')
_REGISTRY = _NAME[:1]
_LOGIN = ("imagePullSecrets=[{name: SECRET}]",)

_CURES = {
    r"short[- ]name": _Cure("begin image.repository with the host name of its registry", _REGISTRY),
    r"no match for platform": _Cure("build the image for the CPU architecture of your nodes"),
    r"toomanyrequests|\b429\b": _Cure(
        "wait until the registry's rate limit resets, or add a Secret with credentials to imagePullSecrets",
        _LOGIN,
        may_need_login=True,
    ),
    r"x509|certificate|HTTP response to HTTPS client": _Cure(
        "configure the nodes' container runtime to trust this registry, or set image.repository to another registry",
        _REGISTRY,
    ),
    r"no such host|connection refused|timeout|no route to host|deadline exceeded|connection reset|EOF": _Cure(
        "check the nodes' connection to the registry, or set image.repository to a registry that the nodes can reach",
        _REGISTRY,
    ),
    r"authoriz|authentication|denied|forbidden|\b40[13]\b": _Cure(
        "check image.repository, and add a Secret with credentials for this registry to imagePullSecrets",
        _LOGIN,
        may_need_login=True,
    ),
    r"not found|unknown|\b404\b": _Cure(
        "set image.repository and image.tag to an image that exists in the registry", _NAME, may_need_login=True
    ),
}
"""Advice for image pull errors, keyed by a regular expression for the registry's response. The first match wins.

Many registries respond with "denied" for an image that does not exist. The advice for "denied" therefore covers both a
wrong image name and missing credentials.
"""
_OTHERWISE = _Cure("check image.repository and image.tag", _NAME, may_need_login=True)
_LOCAL = _Cure(
    "load the image into every node (with kind, use its load docker-image command). Alternatively, push the image to "
    "a registry, and set image.repository and image.tag. For a loaded image, image.pullPolicy must not be Always. "
    "For an image in a registry, it must not be Never",
    _NAME,
)
"""Advice for an image that must be loaded into the nodes: it is named `localhost/…`, or its pull policy is Never."""


def check_image(container: ContainerStatus, events: Sequence[Event]) -> Issue | None:
    """Return why a container's image is unavailable, or `None` if the image is not the problem.

    `events` are the pod's Events, newest first.
    """
    waiting, image = container.state.waiting, container.image
    if waiting is None or waiting.reason not in UNUSABLE_IMAGE:
        return None
    if waiting.reason == "InvalidImageName":
        found, cure = f"{image!r} is not a valid image name", _Cure("correct image.repository and image.tag", _NAME)
    elif waiting.reason == "ErrImageNeverPull":
        found, cure = f"the image {image} is not on the node, and its pull policy is Never", _LOCAL
    else:
        failures = [each.message for each in events if each.reason == "Failed" and image in each.message]
        answer = next(filter(None, map(_shorten, [waiting.message, *failures])), "")
        found = f"the image {image} cannot be pulled{f': {answer}' if answer else ''}"
        known = next((cure for pattern, cure in _CURES.items() if re.search(pattern, answer, re.I)), _OTHERWISE)
        cure = _LOCAL if image.startswith("localhost/") else known
    if cure.may_need_login and (secrets := _find_missing_secrets(events)):
        return Issue(
            "image",
            f"{found}. The kubelet did not find these imagePullSecrets in the pod's namespace: {secrets}",
            "create each missing Secret in this namespace, because a pod cannot use a Secret of another namespace. "
            "The kubelet then retries the pull. If you have created the Secret since, check its credentials and the "
            "image's name",
        )
    if container.name == AGENT:
        advice = cure.advice
        if cure.values == _NAME and "@" in image:
            advice += ". If you have set image.digest, it overrides image.tag"
        elif cure.values == _LOGIN:
            advice += ". Keep any Secrets that this list already has"
        return Issue("image", found, advice, cure.values)
    advice = (
        f"check the image of the container {container.name} and imagePullSecrets in your Helm values, and check that "
        "the nodes can pull from the registry"
    )
    return Issue("image", found, advice)


def _find_missing_secrets(events: Sequence[Event]) -> str:
    """Return the names of the pull secrets that the kubelet last reported as missing, or an empty string."""
    message = next((each.message for each in events if each.reason == "FailedToRetrieveImagePullSecret"), "")
    return found[1] if (found := _MISSING_SECRETS.search(message)) else ""


def _shorten(message: str) -> str:
    """Extract the registry's response from an image pull error. Return an empty string if it contains none."""
    while message != (rest := _PREFIX.sub("", message, count=1)):
        message = rest
    return quote(message)
