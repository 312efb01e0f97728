"""The web example during long faults: the leadership moves if that helps the clients, and stays if it would not.

This machine reaches Services through a kube-proxy of its own, which a partition of a node does not affect.
"""

import time
from collections import Counter
from collections.abc import Iterator

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.recovery import wait_recovered
from tests.support.cluster.web_example import Visitors, WebExample
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

MAX_FAILED_S = 5.0
AFTER_MARK_S = 2 * MAX_FAILED_S
"""Long enough for an outage that begins when Kubernetes marks the node to exceed the limit."""
API_OUTAGE_S = 45.0
API_RECOVERY_S = 60.0
"""Longer than the 50 seconds after which Kubernetes marks a node whose heartbeats it does not see."""
ALL_BROKEN_S = 600.0
MARKING_S = 8.0
"""Long enough for the readiness probes to fail, but shorter than the first back-off between handovers."""


@pytest.fixture(scope="module")
def example(access: Access, image: Image, own_namespace: str) -> Iterator[WebExample]:
    with Release(access, own_namespace) as release:
        yield WebExample(release, image)


@pytest.fixture(scope="module")
def installed(example: WebExample) -> Release:
    return example.release


@pytest.mark.parametrize("number", range(1, 6))
def test_traffic_leaves_a_node_that_has_lost_the_api(
    release: Release, example: WebExample, faults: Faults, figures: list[str], number: int
) -> None:
    old = release.pods[example.wait_routed()]
    start = time.monotonic()
    with faults.partitioned((old.node, "api")), Visitors(release.access, example.service) as visitors:
        eventually(lambda: not release.pods[old.name].ready, "Kubernetes to mark the node", timeouts.RECOVERY_S)
        marked_s = time.monotonic() - start
        time.sleep(AFTER_MARK_S)
    moved = [each for each in visitors.attempts if each.pod not in (None, old.name)]
    assert moved, f"no other pod answered, and connections failed for {visitors.failed_s:.2f} s"
    figures.append(
        f"leader's node without the API, round {number}: traffic moved after {moved[0].started_at - start:.1f} s, "
        f"node marked after {marked_s:.1f} s, connections failed for {visitors.failed_s:.2f} s"
    )
    assert visitors.failed_s <= MAX_FAILED_S
    assert visitors.attempts[-1] == moved[-1]


@pytest.mark.parametrize("action", ["stop", "freeze"])
def test_outage_of_the_whole_api_does_not_move_the_leader(
    release: Release, example: WebExample, image: Image, faults: Faults, figures: list[str], action: str
) -> None:
    """The controller manager exits when it cannot renew its Lease, so it does not count the missed heartbeats."""
    example.wait_routed_to_leader_only()
    before = release.wait_settled()
    with Visitors(release.access, example.service) as visitors:
        with faults.control_plane("apiserver", action):
            time.sleep(API_OUTAGE_S)
        time.sleep(API_RECOVERY_S)
        wait_recovered(release.access, image)
    figures.append(f"API {action} for {API_OUTAGE_S:g} s: connections failed for {visitors.failed_s:.2f} s")
    assert release.wait_settled() == before
    assert {each.pod for each in visitors.attempts} == {before.name}


def test_controller_manager_that_survives_an_api_outage_moves_only_leaders_that_it_marks(
    release: Release, example: WebExample, image: Image, faults: Faults, figures: list[str]
) -> None:
    """It takes the missed heartbeats for lost nodes. A marked leader gets no traffic, so it has to hand over."""
    example.wait_routed()
    before, start = release.wait_settled(), time.monotonic()
    with faults.surviving_controller_manager(), Visitors(release.access, example.service) as visitors:
        wait_recovered(release.access, image)  # the new controller manager has seen each node's heartbeat
        with faults.control_plane("apiserver", "stop"):
            time.sleep(API_OUTAGE_S)
            assert eventually(release.leading, "a leader") == before
        time.sleep(API_RECOVERY_S)
        wait_recovered(release.access, image)
        leader = release.pods[example.wait_routed()]
    history = release.json(release.place(leader), "/v1/cluster")["failovers"]
    changes = [(each["from"], each["cause"]) for each in history if each["term"] > before.term]
    marked = [pod for pod in release.members if example.marked_unready_at(pod, since=start)]
    figures.append(
        f"API stop for {API_OUTAGE_S:g} s, surviving controller manager: changes of leader {changes}, connections "
        f"failed for {visitors.failed_s:.2f} s, pods marked as not Ready: {', '.join(marked) or 'none'}"
    )
    assert Counter(changes) <= Counter((pod, "pod-not-ready") for pod in marked)


@pytest.mark.timeout(ALL_BROKEN_S + timeouts.LONG_CLUSTER_TEST_S)
def test_all_applications_broken_cause_no_chain_of_elections(
    release: Release, example: WebExample, figures: list[str]
) -> None:
    elections = example.break_all(MARKING_S)
    assert not any(pod.ready for pod in release.pods.values())
    # Kubernetes marks the pods one by one. Until the last mark, a leader must assume that a Ready pod still works.
    assert elections < len(release.members)
    leader = eventually(release.leading, "a leader")
    time.sleep(ALL_BROKEN_S - MARKING_S)
    assert eventually(release.leading, "a leader") == leader
    assert not any(pod.ready for pod in release.pods.values())
    figures.append(f"elections in {ALL_BROKEN_S:g} s with all applications broken: {elections}, all at the beginning")
    for pod in release.members:
        example.set_ready(pod, True)
    example.wait_routed()
