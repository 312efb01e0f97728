"""A Helm release with the hardened values, and singletons that reach it with TLS."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster.cluster_access import Access, Image, kubectl
from tests.support.cluster.elected_workload import ElectedWorkload, let_agents_read_pods
from tests.support.cluster.program_reports import Reports
from tests.support.cluster.raftq_release import NAME, namespace
from tests.support.cluster.tls_release import (
    HARDENED,
    HardenedRelease,
    TlsAccess,
    issue_certificate,
    removing_cluster_role,
)

_CA = "agents-ca"
_TOKEN_AND_CA = [{"serviceAccountToken": {"audience": "raftq", "path": "token"}}, {"configMap": {"name": _CA}}]


class Hardened(NamedTuple):
    access: Access
    image: Image
    release: HardenedRelease
    reports: Reports
    ca: Path

    def create_singleton(self, shop: str, name: str) -> ElectedWorkload:
        """Create the only singleton of the namespace `shop`, with two pods. This does not wait for them."""
        let_agents_read_pods(shop, self.release.namespace)
        kubectl("--namespace", shop, "create", "configmap", _CA, f"--from-file={self.ca}")
        server = f"https://{NAME}.{self.release.namespace}:7480"
        workload = ElectedWorkload(self.access, shop, server, self.reports, name)
        workload.create(self.image, volumes=[{"name": "raftq", "projected": {"sources": _TOKEN_AND_CA}}])
        return workload


@contextmanager
def hardened(access: Access, image: Image) -> Iterator[Hardened]:
    """Install the chart with values-hardened.yaml in a new namespace."""
    with tempfile.TemporaryDirectory(prefix="raftq-pki-") as pki, namespace("hardened") as own:
        ca = Path(pki) / "ca.crt"
        issue_certificate(Path(pki), own)
        with removing_cluster_role(own), HardenedRelease(TlsAccess(access, ca), own) as release:
            release.install(image, *HARDENED)
            leader = release.pods[release.wait_settled().name]
            with Reports(leader.address or "") as reports:
                yield Hardened(access, image, release, reports, ca)
