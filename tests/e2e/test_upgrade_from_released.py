"""`helm upgrade` from the charts of released mains to today's, and back where there is a way, while clients check every
answer.

The variable RAFTQ_E2E_IMAGE_<COMMIT>, in upper case, specifies the image of each released commit. `.ci/run` builds the
image of the latest release only, and `RAFTQ_ALL_UPGRADES=1 .ci/run` builds them all.
"""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.soak.checked_clients import CheckedClients
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.releases.released_main import RELEASED, source_of
from tests.support.waiting import eventually


def on_request(main: str) -> object:
    return pytest.param(main, marks=pytest.mark.on_request)


@pytest.fixture
def release(access: Access, main: str) -> Iterator[Release]:
    """A release of that main with default values."""
    variable = f"RAFTQ_E2E_IMAGE_{main.upper()}"
    if not os.environ.get(variable):
        pytest.skip(f"{variable} does not specify the image of {main}. Fix: RAFTQ_ALL_UPGRADES=1 .ci/run")
    with namespace(f"from-{main}") as name, Release(access, name) as release:
        release.install(Image.parse(os.environ[variable]), chart=chart_of(main))
        release.wait_settled()
        yield release


def chart_of(main: str) -> Path:
    return source_of(main) / "deploy" / "helm" / "raftq"


def cluster(release: Release) -> str:
    """Id of the cluster to which all pods belong."""
    [found] = release.clusters()
    return found


def recorded(release: Release) -> str | None:
    record: dict[str, str] = release.get("configmap", f"{NAME}-bootstrap").get("data", {})
    return record.get("cluster")


@pytest.mark.timeout(600)  # two rollouts
@pytest.mark.parametrize("values", ["reused", "file"])
@pytest.mark.parametrize("main", [*map(on_request, RELEASED[:-1]), RELEASED[-1]])
def test_upgrade_loses_nothing_and_gives_no_false_answer(
    release: Release, image: Image, main: str, values: str, figures: list[str]
) -> None:
    before = cluster(release)
    with CheckedClients(release) as clients:
        start = time.monotonic()
        options = ["--reuse-values"] if values == "reused" else ["--values", str(chart_of(main) / "values.yaml")]
        release.upgrade(image, *options)
        wait_replaced(release, clients)
        figures.append(f"upgrade from {main}, values {values}: {time.monotonic() - start:.0f} s, {clients}")
        if main != "8fbebe1":
            release.roll_back(1)
            wait_replaced(release, clients)
    clients.assert_correct()
    release.assert_never_two_leaders()
    assert cluster(release) == before
    eventually(lambda: recorded(release) == before, "the record of this cluster", 30)


def wait_replaced(release: Release, clients: CheckedClients) -> None:
    release.wait_rolled_out()
    release.wait_settled(60)
    clients.wait_continued()


@pytest.mark.parametrize("main", [on_request("8fbebe1")])
def test_upgrade_after_the_loss_of_all_volumes_creates_no_second_cluster(release: Release, image: Image) -> None:
    """Only the ConfigMap of the earlier release remembers the cluster."""
    lost = cluster(release)
    record = f"{NAME}-birth"
    eventually(lambda: release.get("configmap", record).get("data", {}).get("cluster"), "the earlier record", 30)
    release.delete_all_volumes()
    release.upgrade(image, "--reuse-values", "--set", "externalScaling=true")
    release.scale(3)
    message = f"names cluster {lost}, but all volumes are empty"
    eventually(lambda: release.all_unready_with(message), "all pods to report the loss", 90, every_s=0.5)
    assert recorded(release) == lost


@pytest.mark.timeout(600)  # three rollouts
@pytest.mark.parametrize("main", [on_request("530d61d")])
def test_way_back_ends_with_the_first_election(release: Release, image: Image) -> None:
    """The rollback stops at its first pod, which says why. The others go on, and another upgrade repairs it."""
    release.upgrade(image, "--reuse-values")
    release.wait_rolled_out()
    candidate = {"key": "0123456789abcdef", "hold_ms": 5000}

    def joined() -> bool:
        leader = release.place(release.pods[release.wait_settled(60).name])
        answer = release.access.ask(leader, "POST", "/v1/elections/jobs/join", candidate, 15.0, release.token)
        return answer.status == 200

    eventually(joined, "an election with a candidate", 60)
    release.roll_back(1)

    def refused() -> bool:
        with suppress(CommandFailed):  # its container does not run yet
            return "version" in release.kubectl("logs", f"{NAME}-2", "--tail=50")
        return False

    eventually(refused, "the pod that cannot join", 90)
    assert release.wait_correctly_labelled(30).name != f"{NAME}-2"
    release.upgrade(image, "--reuse-values")
    release.wait_rolled_out()
    release.wait_settled(60)
