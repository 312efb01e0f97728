"""A Helm release with the hardened values, and singletons that reach it with TLS."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.elected_workload import ElectedWorkload, let_agents_read_pods, share_ca
from tests.support.cluster.program_reports import Reports
from tests.support.cluster.raftq_release import namespace
from tests.support.cluster.tls_release import HARDENED, HardenedRelease, removing_cluster_role


class Hardened(NamedTuple):
    access: Access
    image: Image
    release: HardenedRelease
    reports: Reports
    ca: Path

    def create_singleton(self, shop: str, name: str) -> ElectedWorkload:
        """Create the only singleton of the namespace `shop`, with two pods. This does not wait for them."""
        let_agents_read_pods(shop, self.release.namespace)
        workload = ElectedWorkload(self.access, shop, share_ca(self.release, shop), self.reports, name)
        workload.create(self.image)
        return workload


@contextmanager
def hardened(access: Access, image: Image) -> Iterator[Hardened]:
    """Install the chart with values-hardened.yaml in a new namespace."""
    with (
        tempfile.TemporaryDirectory(prefix="raftq-ca-") as folder,
        namespace("hardened") as own,
        removing_cluster_role(own),
        HardenedRelease(access, own) as release,
    ):
        release.install(image, *HARDENED)
        ca = Path(folder) / "ca.crt"
        ca.write_text(release.ca)
        leader = release.pods[release.wait_settled().name]
        with Reports(leader.address or "") as reports:
            yield Hardened(access, image, release, reports, ca)
