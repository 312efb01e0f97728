"""`helm upgrade` from the charts of released mains to today's, and back where there is a way, while clients check every
answer.

`make e2e` upgrades from the latest release only, and `make e2e-full` from those that `upgrade_origins` selects.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.led_workload import LedWorkload
from tests.support.cluster.raftq_release import DIRECT, NAME, Release, namespace, serving
from tests.support.cluster.web_example import Visitors, WebExample
from tests.support.releases.released_main import RELEASED, since, source_of, upgrade_origins
from tests.support.waiting import eventually


def released(main: str, *others: str, is_long: bool = True) -> object:
    """Return the parameters of a test that starts with this release."""
    marks = [pytest.mark.needs_image.with_args(images.released, main), *([pytest.mark.long] if is_long else [])]
    return pytest.param(main, *others, marks=marks)


@pytest.fixture
def release(access: Access, main: str, extra_image: Image) -> Iterator[Release]:
    """Install that release with its default values."""
    with namespace(f"from-{main}") as name, Release(access, name) as release:
        release.install(extra_image, chart=chart_of(main))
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


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
@pytest.mark.parametrize(
    ("main", "values"),
    [
        released(main, values, is_long=(main, values) != (RELEASED[-1], "reused"))
        for main in upgrade_origins(RELEASED)
        for values in ("reused", "file")
    ],
)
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
        release.assert_readers_follow_leader(since=time.monotonic())  # the bridge of 0.5.0 causes gaps until then
        release.watch.wait_excluded_from_backups()
        if main != "8fbebe1" and values == "reused":  # a rollback is the same for both kinds of values
            release.roll_back(1)
            wait_replaced(release, clients)
    clients.assert_correct()
    release.assert_never_two_leaders()
    assert cluster(release) == before
    eventually(lambda: recorded(release) == before, "the record of this cluster")


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
@pytest.mark.parametrize(
    ("main", "target"),
    [released(main, target) for main in upgrade_origins(since("97e02f09")) for target in ("web", "web-proxy")],
)
def test_upgrade_fails_no_request_to_the_application_through_the_direct_route(
    access: Access, extra_image: Image, image: Image, main: str, target: str, figures: list[str]
) -> None:
    values = [f'--set-json=service.extraPorts=[{{"name": "web", "port": 80, "targetPort": "{target}"}}]']
    if target == "web-proxy":
        values.append('--set-json=proxy.ports=[{"name": "web-proxy", "port": 8081, "targetPort": 8080}]')
    with namespace(f"web-{main}") as name, Release(access, name) as release:
        example = WebExample(release, extra_image, *values, chart=chart_of(main), leader_ports=())
        example.wait_routed_to_leader_only()
        with Visitors(access, release.services[DIRECT]._replace(port=80)) as visitors:
            release.upgrade(image, "--reuse-values")
            release.wait_rolled_out()
            example.wait_routed_to_leader_only()
        figures.append(f"upgrade from {main}, {target}: {len(visitors.failed_at)} of {len(visitors.attempts)} failed")
        assert visitors.failed_at == []
        release.assert_readers_follow_leader(since=time.monotonic())


def wait_replaced(release: Release, clients: CheckedClients) -> None:
    release.wait_rolled_out()
    release.wait_settled()
    clients.wait_continued()


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
@pytest.mark.parametrize("main", [released("97e02f09")])
def test_upgrade_excludes_the_existing_slice_of_a_leader_service_from_backups(
    release: Release, image: Image, extra_image: Image, main: str, shop: str
) -> None:
    """The workload's pods do not change, so the agents have no other reason to write this slice."""
    release.upgrade(extra_image, *serving(shop), chart=chart_of(main))
    release.wait_rolled_out()
    with LedWorkload(release.access, shop) as orders:
        orders.create(image)
        orders.wait_ready()
        orders.wait_led()
        [before] = eventually(lambda: [each for each in orders.watch.slices.state.values() if each.by_agents])
        assert not before.excluded_from_backups
        release.upgrade(image, "--reuse-values")
        release.wait_rolled_out()
        assert orders.watch.wait_excluded_from_backups() == {before.name}
        orders.wait_led()


@pytest.mark.parametrize("main", [released("8fbebe1")])
def test_upgrade_after_the_loss_of_all_volumes_creates_no_second_cluster(release: Release, image: Image) -> None:
    """Only the ConfigMap of the earlier release remembers the cluster."""
    lost = cluster(release)
    record = f"{NAME}-birth"
    eventually(lambda: release.get("configmap", record).get("data", {}).get("cluster"), "the earlier record")
    release.delete_all_volumes()
    release.upgrade(image, "--reuse-values", "--set", "externalScaling=true")
    release.scale(3)
    eventually(lambda: release.all_unready_with(lost), "all pods to report the loss", timeouts.RECOVERY_S, every_s=0.5)
    assert recorded(release) == lost


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
@pytest.mark.parametrize("main", [released("530d61d")])
def test_way_back_ends_with_the_first_election(release: Release, image: Image) -> None:
    """The rollback stops at its first pod, which says why. The others go on, and another upgrade repairs it."""
    release.upgrade(image, "--reuse-values")
    release.wait_rolled_out()
    candidate = {"key": "0123456789abcdef", "hold_ms": 5000}

    def joined() -> bool:
        leader = release.place(release.pods[release.wait_settled().name])
        answer = release.access.ask(leader, "POST", "/v1/elections/jobs/join", candidate, 15.0, release.token)
        return answer.status == 200

    eventually(joined, "an election with a candidate")
    last = release.pods[f"{NAME}-2"]
    release.roll_back(1)
    eventually(lambda: release.pods.get(last.name, last).uid != last.uid, "the rollback to replace its first pod")

    def refused() -> bool:
        with suppress(CommandFailed):  # its container does not run yet
            return "version" in release.kubectl("logs", f"{NAME}-2", "--tail=50")
        return False

    eventually(refused, "the pod that cannot join", timeouts.RECOVERY_S, every_s=1)
    assert release.wait_correctly_labelled().name != f"{NAME}-2"
    release.upgrade(image, "--reuse-values")
    release.wait_rolled_out()
    release.wait_settled()
