"""A release of the chart with the hardened values, and a certificate of the user's own."""

import base64
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.cluster.cluster_access import CHART, Image, Place, kubectl, run
from tests.support.cluster.raftq_release import NAME, Release

CERTIFICATE_SECRET = f"{NAME}-http-tls"
HARDENED = ("--values", str(CHART / "values-hardened.yaml"))
"""Options of helm for the hardened values as they are shipped."""
OWN_CERTIFICATE = ("--set", f"tls.secretName={CERTIFICATE_SECRET}")
"""Options of helm that replace the generated CA with the certificate of `issue_certificate`."""


def issue_certificate(pki: Path, namespace: str) -> None:
    """Create or renew the certificate in the folder `pki`, and store it in the Secret of a release."""
    run(sys.executable, "-m", "raftq_k8s.cli.main", "certs", pki, "--http-api", NAME, "--namespace", namespace)
    files = {file.name: file.read_text() for file in (pki / "http-api").iterdir()}
    data = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": CERTIFICATE_SECRET}, "data": data}
    kubectl("--namespace", namespace, "apply", "--filename", "-", feed=json.dumps(secret))


@contextmanager
def removing_cluster_role(namespace: str) -> Iterator[None]:
    """Delete the cluster-wide objects of a hardened release at the end, because they would outlive its namespace."""
    try:
        yield
    finally:
        kubectl("delete", "clusterrolebinding,clusterrole", f"{namespace}.{NAME}-token-review", "--ignore-not-found")


class HardenedRelease(Release):
    """A release that needs TLS and the API token for its status too."""

    def install(self, image: Image, *values: str, chart: Path = CHART) -> None:
        super().install(image, *values, chart=chart)
        self.access = self.client_access

    @property
    def ca(self) -> str:
        return self.secret(CERTIFICATE_SECRET).get("ca.crt") or super().ca

    def json(self, place: Place, path: str, timeout_s: float = 2.0) -> Any:
        return self.read(place, path, timeout_s)
