"""The registry to which a release is pushed: the image as HOST/OWNER/raftq, and the chart as HOST/OWNER/charts/raftq.

The image and the chart need different names, because both use the version as their tag.

Most registries let a push replace a tag, so a tag counts as new only if the registry has answered the request for its
manifest with status 404. A denial proves nothing, although some registries answer so for a repository that does not
exist yet. Helm makes the requests for the image too, because its output does not depend on which builder is installed.
"""

import io
import re
import subprocess
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import yaml

from deploy.commands import Refused

HELM_TIMEOUT_S = 120.0
_DOCKER_HUB = re.compile(r"(.+\.)?docker\.(io|com)(:\d+)?")
_NO_CHART = re.compile(r"could not load config with mediatype|does not contain minimum number of descriptors")
"""Matches Helm's errors for a tag that exists but is not a chart. It only selects the wording of a refusal."""


def registry_address(text: str) -> str:
    """Normalize `text` to HOST/OWNER in lower case and without a scheme. Raises `Refused` if it is not valid."""
    typed = text.strip()
    cleaned = re.sub(r"^[a-z]+://", "", typed.lower()).strip("/")
    host, _, owner = cleaned.partition("/")
    if not cleaned:
        raise Refused("no registry is specified: run make release REGISTRY=ghcr.io/OWNER")
    if not re.search(r"[.:]|^localhost$", host):
        raise Refused(f"REGISTRY={typed} has no host: write, for example, REGISTRY=ghcr.io/{cleaned}")
    if not owner:
        raise Refused(f"REGISTRY={typed} has no owner: write, for example, REGISTRY={host}/OWNER")
    if not re.fullmatch(r"[a-z0-9.-]+(:\d+)?(/[a-z0-9]+([._-]+[a-z0-9]+)*)+", cleaned):
        raise Refused(f"REGISTRY={typed} is not a valid registry address: write, for example, REGISTRY=ghcr.io/OWNER")
    if _DOCKER_HUB.fullmatch(host):
        raise Refused(
            f"REGISTRY={typed} is Docker Hub, which does not allow the chart's nested name {owner}/charts/raftq: use "
            "another registry, for example REGISTRY=ghcr.io/OWNER"
        )
    return cleaned


def is_not_found(error: str, reference: str) -> bool:
    """Return whether Helm's error output says that the registry answered 404 for the manifest of `reference`.

    Helm has the same exit code for all errors. The whole line must match, because other errors quote the registry.
    """
    pattern = rf'Error: (failed to perform "\w+" on source: )?{re.escape(reference)}: not found'
    return re.fullmatch(pattern, error.strip().rpartition("\n")[2]) is not None


class PublishedChart(NamedTuple):
    archive: bytes
    digest: str
    """The digest of the chart's manifest in the registry."""

    @property
    def annotations(self) -> dict[str, str]:
        with tarfile.open(fileobj=io.BytesIO(self.archive)) as files:
            metadata = files.extractfile("raftq/Chart.yaml") if "raftq/Chart.yaml" in files.getnames() else None
            found: dict[str, str] = (yaml.safe_load(metadata).get("annotations") or {}) if metadata else {}
        return found


class Registry(NamedTuple):
    address: str
    """The registry's address, as HOST/OWNER."""
    plain_http: bool

    @property
    def image(self) -> str:
        return f"{self.address}/raftq"

    @property
    def chart(self) -> str:
        return f"{self.address}/charts/raftq"

    def published_chart(self, version: str) -> PublishedChart | None:
        """Return the chart of `version`, or `None` if the registry confirms that there is none. Raises `Refused`."""
        reference = f"{self.chart}:{version}"
        with TemporaryDirectory() as folder:
            done = self._helm("pull", f"oci://{self.chart}", "--version", version, "--destination", folder)
            if done.returncode == 0 and (digest := _digest(done)):
                [archive] = Path(folder).iterdir()
                return PublishedChart(archive.read_bytes(), digest)
        if is_not_found(done.stderr, reference):
            return None
        raise _unconfirmed(reference, done.stderr)

    def require_new_image(self, version: str) -> None:
        """Raise `Refused` unless the registry confirms that no image has the tag `version`."""
        reference = f"{self.image}:{version}"
        done = self._helm("show", "chart", f"oci://{self.image}", "--version", version)
        if done.returncode == 0 or _NO_CHART.search(done.stderr):
            raise Refused(
                f"{reference} already exists, so nothing was pushed. If an interrupted run pushed this image from the "
                "same commit, complete that release by setting IMAGE_DIGEST to the image's digest. Otherwise, increase "
                "the version number"
            )
        if not is_not_found(done.stderr, reference):
            raise _unconfirmed(reference, done.stderr)

    def push_chart(self, chart: Path, image_digest: str) -> str:
        """Push the chart archive, which refers to the image `image_digest`, and return its digest. Raises `Refused`."""
        done = self._helm("push", str(chart), f"oci://{self.chart.rpartition('/')[0]}")
        digest = _digest(done)
        if done.returncode or not digest:
            raise Refused(
                f"Helm did not confirm the push of the chart ({done.stderr.strip()}). The image is already in the "
                f"registry, so fix this error and run make release again with IMAGE_DIGEST={image_digest}"
            )
        return digest

    def _helm(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run Helm. A timeout is returned as a failure."""
        command = ["helm", *words, *(["--plain-http"] if self.plain_http else [])]
        try:
            return subprocess.run(command, capture_output=True, text=True, check=False, timeout=HELM_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            return subprocess.CompletedProcess(command, 1, "", f"Helm did not finish within {HELM_TIMEOUT_S:g} s")


def _digest(done: subprocess.CompletedProcess[str]) -> str:
    """Return the digest that `helm pull` or `helm push` has printed, or an empty string."""
    found = re.search(r"^Digest: (sha256:[0-9a-f]{64})$", done.stdout + done.stderr, re.MULTILINE)
    return found[1] if found else ""


def _unconfirmed(reference: str, error: str) -> Refused:
    return Refused(
        f"the registry did not confirm that {reference} is new, so nothing was pushed ({error.strip()}). Check that "
        "Helm can reach the registry, is logged in (`helm registry login`) and trusts its certificate (SSL_CERT_FILE). "
        "If the registry denies access to repositories that do not exist, create the repository first"
    )
