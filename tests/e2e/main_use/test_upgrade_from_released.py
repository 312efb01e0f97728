"""`helm upgrade` from the chart of the latest release to today's, and back, while clients check every answer."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftq_k8s.release import VERSION
from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.raftq_release import DIRECT, NAME, Release, namespace
from tests.support.cluster.web_example import Visitors, WebExample
from tests.support.releases.released_main import RELEASE, RELEASE_VERSION, source_of
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]


@pytest.fixture
def chart() -> Path:
    return source_of(RELEASE) / "deploy" / "helm" / "raftq"


@pytest.fixture
def release(access: Access, chart: Path, extra_image: Image) -> Iterator[Release]:
    """Install the latest release with its default values."""
    with namespace(f"from-{RELEASE}") as name, Release(access, name) as release:
        release.install(extra_image, chart=chart)
        release.wait_settled()
        yield release


def cluster(release: Release) -> str:
    """Id of the cluster to which all pods belong."""
    [found] = release.clusters()
    return found


def bootstrap_record(release: Release) -> dict[str, str]:
    record: dict[str, str] = release.get("configmap", f"{NAME}-bootstrap").get("data", {})
    return record


def wait_replaced(release: Release, clients: CheckedClients, version: str) -> None:
    release.wait_rolled_out()
    release.wait_settled()
    assert {release.status(member)["version"] for member in release.members} == {version}
    clients.wait_continued()


@pytest.mark.parametrize("values", ["reused", pytest.param("file", marks=pytest.mark.long)])
def test_upgrade_and_rollback_lose_nothing_and_give_no_false_answer(
    release: Release, chart: Path, image: Image, values: str, figures: list[str]
) -> None:
    before = cluster(release)
    with CheckedClients(release) as clients:
        start = time.monotonic()
        options = ["--reuse-values"] if values == "reused" else ["--values", str(chart / "values.yaml")]
        release.upgrade(image, *options)
        wait_replaced(release, clients, VERSION)
        figures.append(f"upgrade from {RELEASE}, values {values}: {time.monotonic() - start:.0f} s, {clients}")
        release.watch.wait_excluded_from_backups()
        release.roll_back(1)
        wait_replaced(release, clients, RELEASE_VERSION)
    clients.assert_correct()
    release.assert_never_two_leaders()
    release.assert_readers_follow_leader()
    assert cluster(release) == before
    eventually(lambda: bootstrap_record(release).get("cluster") == before, "the record of this cluster")


@pytest.mark.long
@pytest.mark.parametrize("target", ["web", "web-proxy"])
def test_upgrade_fails_no_request_to_the_application_through_the_direct_route(
    access: Access, chart: Path, extra_image: Image, image: Image, target: str, figures: list[str]
) -> None:
    values = [f'--set-json=service.extraPorts=[{{"name": "web", "port": 80, "targetPort": "{target}"}}]']
    if target == "web-proxy":
        values.append('--set-json=proxy.ports=[{"name": "web-proxy", "port": 8081, "targetPort": 8080}]')
    with namespace(f"web-{RELEASE}") as name, Release(access, name) as release:
        example = WebExample(release, extra_image, *values, chart=chart, leader_ports=())
        example.wait_routed_to_leader_only()
        with Visitors(access, release.services[DIRECT]._replace(port=80)) as visitors:
            release.upgrade(image, "--reuse-values")
            release.wait_rolled_out()
            example.wait_routed_to_leader_only()
        figures.append(f"upgrade, {target}: {len(visitors.failed_at)} of {len(visitors.attempts)} failed")
        assert visitors.failed_at == []
        release.assert_readers_follow_leader(since=time.monotonic())


def move_record_to_birth(release: Release) -> None:
    """Leave the bootstrap record only in the ConfigMap NAME-birth, as the agents of 0.1.0 wrote it."""
    record = bootstrap_record(release)
    metadata = {
        "name": f"{NAME}-birth",
        "labels": {"app.kubernetes.io/managed-by": "Helm"},
        "annotations": {"meta.helm.sh/release-name": NAME, "meta.helm.sh/release-namespace": release.namespace},
    }
    data = {"cluster": record["cluster"], "birth": record["record"], "term": record["term"], "former": ""}
    birth = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}
    release.kubectl("create", "--filename=-", feed=json.dumps(birth))
    release.kubectl("patch", "configmap", f"{NAME}-bootstrap", "--type=merge", '--patch={"data":null}')


@pytest.mark.long
def test_record_in_the_birth_config_map_prevents_a_second_cluster(release: Release, image: Image) -> None:
    """All volumes are lost, so only that ConfigMap remembers the cluster."""
    lost = cluster(release)
    eventually(lambda: bootstrap_record(release).get("cluster") == lost, "the record of this cluster")
    release.delete_all_volumes()
    move_record_to_birth(release)
    assert bootstrap_record(release) == {}
    release.upgrade(image, "--reuse-values", "--set=externalScaling=true,auth.enabled=true,networkPolicy.enabled=true")
    release.scale(3)
    eventually(lambda: release.all_unready_with(lost), "all pods to report the loss", timeouts.RECOVERY_S, every_s=0.5)
    assert bootstrap_record(release)["cluster"] == lost
