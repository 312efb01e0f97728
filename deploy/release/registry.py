"""The registry that image and chart are released into: HOST/OWNER/raftq and HOST/OWNER/charts/raftq.

They cannot share a name, because both have the version as their tag.
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import yaml

from deploy.commands import Refused


def registry_address(text: str) -> str:
    """HOST/OWNER in lower case and without a scheme, as registries want it. Raises `Refused` if one is missing."""
    typed = text.strip()
    cleaned = re.sub(r"^[a-z]+://", "", typed.lower()).strip("/")
    host, _, owner = cleaned.partition("/")
    if not cleaned:
        raise Refused("name the registry: make release REGISTRY=ghcr.io/OWNER")
    if not re.search(r"[.:]|^localhost$", host):
        raise Refused(f"REGISTRY={typed} names no host: write for example REGISTRY=ghcr.io/{cleaned}")
    if not owner:
        raise Refused(f"REGISTRY={typed} names no owner: write for example REGISTRY={host}/OWNER")
    if not re.fullmatch(r"[a-z0-9.-]+(:\d+)?(/[a-z0-9]+([._-]+[a-z0-9]+)*)+", cleaned):
        raise Refused(f"REGISTRY={typed} is no address of a registry: write for example REGISTRY=ghcr.io/OWNER")
    return cleaned


class Registry(NamedTuple):
    address: str
    """HOST/OWNER"""
    plain_http: bool

    @property
    def image(self) -> str:
        return f"{self.address}/raftq"

    @property
    def chart(self) -> str:
        return f"{self.address}/charts/raftq"

    def annotations(self, version: str) -> dict[str, str] | None:
        """Those of the chart that is released as this version, or `None` if there is none. Raises `Refused`."""
        done = self._helm("show", "chart", f"oci://{self.chart}", "--version", version)
        if done.returncode == 0:
            found: dict[str, str] = yaml.safe_load(done.stdout).get("annotations") or {}
            return found
        # Some registries deny access to what does not exist yet.
        if re.search(r"not found|unknown|denied|unauthorized|forbidden", done.stderr, re.IGNORECASE):
            return None
        raise Refused(f"{self.address} does not say whether {version} is released: {done.stderr.strip()}")

    def push_chart(self, chart: Path) -> str:
        """Returns the digest. Raises `Refused`."""
        done = self._helm("push", str(chart), f"oci://{self.chart.rpartition('/')[0]}")
        found = re.search(r"sha256:[0-9a-f]{64}", done.stdout + done.stderr)
        if done.returncode or not found:
            raise Refused(f"the chart could not be pushed: {done.stderr.strip()}")
        return found[0]

    def _helm(self, *words: str) -> subprocess.CompletedProcess[str]:
        options = ["--plain-http"] if self.plain_http else []
        return subprocess.run(["helm", *words, *options], capture_output=True, text=True, check=False)
