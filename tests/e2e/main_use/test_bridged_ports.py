"""The leader's own endpoint in `NAME-leader`: when it helps, and that it never outlasts the pod or the leadership."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import CHART, Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, Release, namespace
from tests.support.cluster.route_history import EndpointSlice
from tests.support.cluster.web_example import AGENT, PORT, PatientVisitors, WebExample
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASE, source_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

NOT_BRIDGED = ("--set-string", r"service.directAnnotations.raftq\.io/bridge-ports=false")


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    with namespace("bridged") as name, Release(access, name) as release:
        yield release
        release.assert_routes_were_correct()


def own_slice(release: Release) -> EndpointSlice | None:
    """Return the slice with the leader's own endpoint, unless it is empty or missing."""
    slices = release.watch.slices.state.values()
    return next((each for each in slices if each.has_bridged_ports and each.endpoints), None)


def wait_published(release: Release) -> str:
    leader = release.wait_settled().name
    eventually(lambda: (found := own_slice(release)) and found.endpoints[0].pod == leader, "the leader's own endpoint")
    return leader


def other_than(release: Release, pod: str) -> str:
    return next(name for name in release.members if name != pod)


@contextmanager
def visited(release: Release, *services: str) -> Iterator[dict[str, int]]:
    """Send requests to the Services. The result then has the number of failures of each."""
    failures: dict[str, int] = {}
    places = [release.services[name]._replace(port=PORT if name != "web" else 80) for name in services]
    for place in places:
        eventually(lambda: release.json(place, "/"), f"an answer from {place.name}")  # noqa: B023
    with ExitStack() as stack:
        visitors = {each.name: stack.enter_context(PatientVisitors(release.access, each)) for each in places}
        yield failures
        release.wait_settled()
        time.sleep(2)  # kube-proxy applies the last change
    for name, each in visitors.items():
        for attempt in each.attempts:
            if attempt.failure:
                print(f"{attempt.started_at:.3f} {name}: {attempt.failure}")
        failures[name] = len(each.failed_at)


def test_no_request_fails_while_the_successor_cannot_reach_the_api(
    release: Release, image: Image, faults: Faults, figures: list[str]
) -> None:
    """The control is the example's own Service, which only selects the label."""
    WebExample(release, image)
    successor = other_than(release, wait_published(release))
    cut_off = (f"{release.namespace}/{successor}", "api")
    with visited(release, BY_LABEL, DIRECT, "web") as failures, faults.partitioned(cut_off):
        release.wait_transferred(successor)
        time.sleep(6)
    figures.append(f"failed requests while the successor cannot reach the API: {failures}")
    assert failures["web"] > 0
    assert (failures[BY_LABEL], failures[DIRECT]) == (0, 0)


def test_endpoint_follows_a_removed_port_a_lost_quorum_and_scaling_to_0(
    release: Release, image: Image, faults: Faults, figures: list[str]
) -> None:
    def seconds_after_kubernetes() -> float:
        """Wait until both slices are empty. Kubernetes' slice alone is also empty for a moment in a handover."""
        labelled_at = time.monotonic()

        def are_both_empty() -> bool:
            nonlocal labelled_at
            if release.watch.lasting_endpoints(BY_LABEL):
                labelled_at = time.monotonic()
                return False
            return not own_slice(release)

        eventually(are_both_empty, "the labelled pod and its own endpoint to go", timeouts.RECOVERY_S, 0.02)
        return time.monotonic() - labelled_at

    WebExample(release, image, leader_ports=(PORT, 9090))
    wait_published(release)
    assert set(own_slice(release).ports) == {17080, 17090}
    with visited(release, BY_LABEL, DIRECT) as failures:
        release.upgrade(image, f"--set-json=leaderPorts=[{PORT}]")
        eventually(lambda: own_slice(release).ports == (17080,), "the removed port to go")
        release.wait_rolled_out()
    assert not any(failures.values())

    leader = wait_published(release)
    with faults.stalled(release.namespace, [name for name in release.members if name != leader], AGENT):
        without_quorum_s = seconds_after_kubernetes()
    wait_published(release)
    release.kubectl("scale", f"statefulset/{NAME}", "--replicas=0")
    figures.append(
        f"the leader's own endpoint went {without_quorum_s:.1f} s after Kubernetes' without a quorum, "
        f"and {seconds_after_kubernetes():.1f} s after it when scaled to 0"
    )


@pytest.mark.needs_image.with_args(images.released, RELEASE)
def test_upgrade_and_rollback_keep_the_endpoint_and_fail_no_request(
    release: Release, image: Image, extra_image: Image, figures: list[str]
) -> None:
    chart = source_of(RELEASE) / CHART.relative_to(REPOSITORY)
    WebExample(release, extra_image, chart=chart)
    wait_published(release)
    with visited(release, BY_LABEL, DIRECT) as failures:
        release.upgrade(image)
        release.wait_rolled_out()
        wait_published(release)
        release.roll_back(1)
        release.wait_rolled_out()
        wait_published(release)
    figures.append(f"failed requests in the upgrade from {RELEASE} and the rollback: {failures}")
    assert not any(failures.values())


@pytest.mark.parametrize("value", ["bridge.enabled=false", "directRoute.enabled=false"])
def test_documented_step_removes_the_endpoint_before_its_permission_goes(
    release: Release, image: Image, value: str
) -> None:
    WebExample(release, image)
    leader = wait_published(release)
    pods = {each.uid for each in release.pods.values()}
    with visited(release, BY_LABEL) as failures:
        release.upgrade(image, *NOT_BRIDGED)
        release.wait_transferred(other_than(release, leader))
        eventually(lambda: not own_slice(release), "the leader's own endpoint to go")
    assert not failures[BY_LABEL]
    assert {each.uid for each in release.pods.values()} == pods
    release.upgrade(image, "--set", value)
    release.wait_rolled_out()
    release.wait_settled()
    assert not own_slice(release)
