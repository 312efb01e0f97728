"""The number of pods changes: members join and leave, no pod restarts, and no acknowledged write is lost.

The tests that upgrade come first: after `kubectl scale` Helm 4 reports a conflict for another `replicaCount`.
"""

import time

import pytest

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Image, helm
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release, names
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("changes_installation")


def test_upgrade_changes_the_number_and_restarts_no_pod(
    release: Release, writes: AcknowledgedWrites, image: Image
) -> None:
    before = {name: pod.uid for name, pod in release.pods.items()}
    for replicas in (5, 3):
        release.members = names(replicas)
        release.upgrade(image, "--set", f"replicaCount={replicas}")
        release.wait_rolled_out()
        release.wait_settled()
        assert {name: release.pods[name].uid for name in before} == before


@pytest.mark.long
def test_upgrade_that_scales_down_and_restarts_the_pods_keeps_the_quorum(
    release: Release, writes: AcknowledgedWrites, image: Image
) -> None:
    """Before Kubernetes 1.35 pods that go and the first one that is updated stop together."""
    release.members = names(1)
    release.upgrade(image, "--set", "replicaCount=1", "--set", "podAnnotations.upgraded=yes")
    release.wait_rolled_out()
    release.wait_settled()
    writes.wait_continued(time.monotonic())
    release.members = MEMBERS
    release.upgrade(image)
    release.wait_rolled_out()  # the first pod restarts only when the new ones are ready
    release.wait_settled()


@pytest.mark.long
def test_voters_follow_the_number_of_pods(release: Release, writes: AcknowledgedWrites, figures: list[str]) -> None:
    uid = release.pods[MEMBERS[0]].uid
    for replicas in (5, 3, 1, 3, 2, 4, 3):
        start = time.monotonic()
        release.scale(replicas)
        release.wait_settled()
        figures.append(f"scaled to {replicas}: {time.monotonic() - start:.1f} s until all pods vote and no others")
        writes.wait_continued(time.monotonic())
    assert release.pods[MEMBERS[0]].uid == uid
    figures.append(f"while scaling, {writes.failed} of {writes.failed + len(writes.times)} writes failed")


@pytest.mark.long
def test_after_scaling_down_the_loss_of_one_pod_is_no_outage(release: Release, writes: AcknowledgedWrites) -> None:
    """A quota keeps the lost pod from returning. The other two are a quorum only if the removed pods no longer vote."""
    for replicas in (5, 3):
        release.scale(replicas)
        leader = release.wait_settled()
    release.kubectl("create", "quota", "no-new-pods", "--hard=pods=0")
    try:
        eventually(lambda: release.get("quota", "no-new-pods")["status"].get("hard"), "the quota", every_s=0.5)
        release.kubectl("delete", "pod", leader.name, "--grace-period=1")
        eventually(lambda: leader.name not in release.pods, "the watch to show the deletion")
        writes.wait_continued(time.monotonic())
        assert set(release.pods) == set(MEMBERS) - {leader.name}
    finally:
        release.kubectl("delete", "quota", "no-new-pods")


@pytest.mark.long
def test_pods_that_are_killed_while_scaled_down_are_removed_by_the_leader(release: Release) -> None:
    release.scale(5)
    release.wait_settled()
    release.scale(3)
    release.kubectl("delete", "pod", f"{NAME}-3", f"{NAME}-4", "--grace-period=0", "--force", "--ignore-not-found")
    release.wait_settled()


@pytest.mark.long
def test_upgrade_after_kubectl_scale_keeps_the_number_or_takes_it_back(release: Release, image: Image) -> None:
    release.scale(1)
    release.wait_settled()
    release.upgrade(image, "--set", "externalScaling=true")
    assert release.get("statefulset", NAME)["spec"]["replicas"] == 1
    is_helm_3 = helm("version", "--short").startswith("v3.")
    release.members = names(3)
    release.upgrade(image, *([] if is_helm_3 else ["--force-conflicts"]))
    release.wait_settled()
