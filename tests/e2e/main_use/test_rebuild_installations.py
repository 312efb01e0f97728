"""`raftq salvage` and `raftq rebuild` work with TLS and a full document, the released image, and rules of placement."""

import hashlib
import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from raftq_k8s.state.document import MAX_DOCUMENT_BYTES
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Access, Image, kubectl, run
from tests.support.cluster.raftq_release import MEMBERS, SEPARATE_NODES, Release, namespace
from tests.support.cluster.restore_commands import (
    SALVAGE,
    Terminal,
    assert_rebuilt,
    rebuild_command,
    temporary_pods,
    wait_new_cluster,
)
from tests.support.cluster.tls_release import HARDENED, HardenedRelease, removing_cluster_role
from tests.support.releases.released_main import RELEASE, RELEASE_VERSION, source_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    """Return a release that the test has yet to install."""
    with namespace("rebuild") as name, Release(access, name) as release:
        yield release


@pytest.fixture
def hardened(access: Access, image: Image) -> Iterator[HardenedRelease]:
    with namespace("rebuild") as name, removing_cluster_role(name), HardenedRelease(access, name) as release:
        release.install(image, *HARDENED)
        release.wait_settled()
        yield release


def full_document() -> tuple[str, int]:
    """Return a document in which not one more of its small keys fits, and their number. Small keys cost most memory."""
    count = (MAX_DOCUMENT_BYTES - 1) // len('"order/ord-00000000":1234567,')
    return "{" + ",".join(f'"order/ord-{each:08}":{1_000_000 + each}' for each in range(count)) + "}", count


def digest_on(release: Release, member: str) -> str | None:
    place = release.place(release.pods[member])
    answer = release.ask(place, "GET", "/v1/data", timeout_s=timeouts.CONDITION_S)
    return hashlib.sha256(answer.body).hexdigest() if answer.status == 200 else None


@pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S)
def test_full_document_is_salvaged_and_restored_with_the_hardened_values(
    hardened: HardenedRelease, tmp_path: Path, figures: list[str]
) -> None:
    terminal = Terminal(hardened, tmp_path)
    document, keys = full_document()
    assert MAX_DOCUMENT_BYTES - 30 < len(document) <= MAX_DOCUMENT_BYTES
    replace = ("--namespace", hardened.namespace, "data", "replace", "-")
    run(sys.executable, "-m", "raftq_k8s.cli.main", *replace, feed=document, timeout_s=timeouts.LONG_CLUSTER_TEST_S)
    [old] = hardened.clusters()

    [file] = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(file))

    wait_new_cluster(hardened, old)
    digests = {eventually(partial(digest_on, hardened, each), f"the document of {each}") for each in MEMBERS}
    assert digests == {hashlib.sha256(document.encode()).hexdigest()}
    assert [pod.name for pod in hardened.pods.values() if pod.restarts] == []
    figures.append(terminal.summarize("full document with TLS", range(keys)))


@pytest.mark.needs_image.with_args(images.released, RELEASE)
def test_volumes_of_the_latest_release_are_salvaged_and_rebuilt_with_that_image(
    release: Release, extra_image: Image, tmp_path: Path, figures: list[str]
) -> None:
    terminal = Terminal(release, tmp_path)
    release.install(extra_image, chart=source_of(RELEASE) / "deploy/helm/raftq")
    release.wait_settled()
    [old] = release.clusters()
    with AcknowledgedWrites(release, "key-") as writes:
        [file] = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(file))

    assert_rebuilt(release, writes.acknowledged, old)
    assert {release.status(member)["version"] for member in MEMBERS} == {RELEASE_VERSION}
    figures.append(terminal.summarize(f"volumes and image of {RELEASE_VERSION}", writes.acknowledged))


def test_temporary_pods_keep_the_required_anti_affinity_and_the_agents_start_unchanged(
    release: Release, image: Image, tmp_path: Path
) -> None:
    """Every pod prefers one node, so only the required rule separates them."""
    terminal = Terminal(release, tmp_path)
    node = kubectl("get", "nodes", "--output=jsonpath={.items[-1].metadata.name}")
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
    preference = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]}
    release.install(image, SEPARATE_NODES, f"--set-json=affinity.nodeAffinity={json.dumps(preference)}")
    release.wait_settled()
    clusters = release.clusters()

    with AcknowledgedWrites(release, "key-") as writes, terminal.start(SALVAGE) as running:
        running.wait_for("reading")
        with running.paused():
            pods = temporary_pods(release)
        salvaged = running.finish()

    assert salvaged.code == 0
    assert len({each["spec"]["nodeName"] for each in pods}) == len(MEMBERS)
    for pod in pods:
        rules = pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert any(each["labelSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items() for each in rules)
    [start_unchanged] = [line for line in salvaged.output.splitlines() if line.lstrip().startswith("kubectl ")]
    run(*start_unchanged.split())
    release.wait_settled()
    assert release.clusters() == clusters
    writes.assert_complete()
    assert terminal.diagnose_restore() is None
