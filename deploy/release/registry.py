"""The registry to which a release is pushed: the image as HOST/OWNER/raftq, and the chart as HOST/OWNER/charts/raftq.

The image and the chart need different names, because both use the version as their tag.
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import yaml

from deploy.commands import Refused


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
    return cleaned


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

    def annotations(self, version: str) -> dict[str, str] | None:
        """Return the annotations of the published chart of `version`, or `None` if there is none. Raises `Refused`."""
        done = self._helm("show", "chart", f"oci://{self.chart}", "--version", version)
        if done.returncode == 0:
            found: dict[str, str] = yaml.safe_load(done.stdout).get("annotations") or {}
            return found
        # Some registries deny access to what does not exist yet.
        if re.search(r"not found|unknown|denied|unauthorized|forbidden", done.stderr, re.IGNORECASE):
            return None
        raise Refused(f"cannot check whether {version} is published in {self.address}: {done.stderr.strip()}")

    def push_chart(self, chart: Path) -> str:
        """Push the chart archive, and return its digest. Raises `Refused`."""
        done = self._helm("push", str(chart), f"oci://{self.chart.rpartition('/')[0]}")
        found = re.search(r"sha256:[0-9a-f]{64}", done.stdout + done.stderr)
        if done.returncode or not found:
            raise Refused(f"the chart could not be pushed: {done.stderr.strip()}")
        return found[0]

    def _helm(self, *words: str) -> subprocess.CompletedProcess[str]:
        options = ["--plain-http"] if self.plain_http else []
        return subprocess.run(["helm", *words, *options], capture_output=True, text=True, check=False)
