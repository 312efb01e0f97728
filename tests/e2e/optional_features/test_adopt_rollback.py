"""Singletons that were adopted after an upgrade, when the agents are rolled back or stop serving TLS."""

import json
from collections.abc import Iterator

import pytest

from raftq_k8s.release import VERSION
from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.elected_workload import ElectedWorkload
from tests.support.cluster.program_reports import overlaps
from tests.support.cluster.raftq_release import Release
from tests.support.releases.released_main import RELEASE, RELEASE_VERSION, source_of
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str) -> Iterator[Release]:
    """Install the latest release, and upgrade it."""
    with Release(access, own_namespace) as release:
        release.install(images.released(RELEASE), chart=source_of(RELEASE) / "deploy/helm/raftq")
        release.upgrade(image)
        wait_version(release, VERSION)
        yield release


def wait_version(release: Release, version: str) -> None:
    release.wait_rolled_out()
    release.wait_settled()
    assert {release.status(member)["version"] for member in release.members} == {version}


def adopt(shop: Shop, name: str) -> ElectedWorkload:
    workload = shop.start(shop.deployment(name))
    done = shop.raftq("adopt", f"{shop.namespace}/{name}", "--yes", "--trial", "1")
    assert done.returncode == 0, done.stderr
    workload.wait_ready()
    return workload


def return_to_http(workload: ElectedWorkload) -> None:
    """Edit the wrapper's `--server`, as `raftq doctor` advises, and wait until the program runs in a new pod."""
    old_pods = workload.pods()
    deployment = workload.kubectl("get", f"deployment/{workload.name}", "--output=json")
    spec = json.dumps(json.loads(deployment)["spec"])
    assert spec.count("https://") == 1
    patch = {"spec": json.loads(spec.replace("https://", "http://"))}
    workload.kubectl("patch", f"deployment/{workload.name}", "--type=merge", "--patch", json.dumps(patch))
    workload.wait_ready()
    eventually(lambda: workload.wait_running().pod not in old_pods, "the program in a new pod")


def findings_about(shop: Shop, workload: ElectedWorkload) -> list[Object]:
    findings = json.loads(shop.raftq("doctor", "--json").stdout)["findings"]
    return [each for each in findings if each["state"] != "ok" and workload.name in each["found"]]


def test_singleton_survives_the_rollback(release: Release, shopping: Shop, figures: list[str]) -> None:
    workload = adopt(shopping, "adopted")
    running = workload.wait_running()

    with CheckedClients(release) as clients:
        release.roll_back(1)
        wait_version(release, RELEASE_VERSION)
        clients.wait_continued()

    clients.assert_correct()
    assert workload.wait_running() == running
    assert findings_about(shopping, workload) == []
    assert overlaps(shopping.reports.of(workload.name)) == []
    figures.append(f"rollback to {RELEASE} with an adopted singleton: {clients}")


def test_doctor_reports_a_singleton_with_https_after_tls_was_turned_off(
    release: Release, image: Image, shopping: Shop
) -> None:
    forgotten = adopt(shopping, "forgotten")
    assert findings_about(shopping, forgotten) == []

    release.upgrade(image, "--set=tls.enabled=false")
    wait_version(release, VERSION)
    eventually(lambda: not forgotten.current(), "the singleton with https to stop")

    [finding] = [each for each in findings_about(shopping, forgotten) if "https" in each["found"]]
    assert "--server" in finding["advice"]
    assert "http://" in finding["advice"]
    return_to_http(forgotten)
    assert overlaps(shopping.reports.of(forgotten.name)) == []
