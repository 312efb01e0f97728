"""Deleted and killed leaders: label and traffic move, and no acknowledged write is lost."""

import time
from collections.abc import Mapping

import pytest

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, SELECTOR, Release
from tests.support.cluster.route_history import Pod
from tests.support.waiting import eventually


def test_deleted_leader_pod_moves_label_and_traffic(
    release: Release, writes: AcknowledgedWrites, figures: list[str]
) -> None:
    leader = release.wait_settled()
    uid = release.pods[leader.name].uid
    moved = release.failover(lambda: release.kubectl("delete", "pod", leader.name, "--wait=false"), leader)
    writes.wait_continued(time.monotonic())
    release.wait_settled(60)
    assert release.pods[leader.name].uid != uid
    figures.append(f"kubectl delete pod of the leader: {moved}")


@pytest.mark.cluster_faults
def test_killed_leader_process_moves_label_and_traffic(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str]
) -> None:
    for _ in range(3):
        leader = release.wait_settled()
        pod = release.pods[leader.name]
        start = time.monotonic()
        moved = release.failover(faults.killer(release.namespace, [leader.name]), leader)
        pause = writes.wait_continued(start)
        release.wait_started_again(pod)
        release.wait_settled(60)
        after = release.pods[leader.name]
        assert (after.uid, after.address) == (pod.uid, pod.address), "no longer the same pod"
        figures.append(f"SIGKILL of the leader's process: {moved}; longest pause of writes {pause:.2f} s")


@pytest.mark.cluster_faults
def test_50_cluster_returns_with_all_data_after_all_pods_were_killed(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str]
) -> None:
    before = release.pods
    writes.wait_continued(time.monotonic(), writes=100, within_s=60)
    start = time.monotonic()
    faults.kill(release.namespace, MEMBERS)
    release.kubectl("delete", "pods", "--selector", SELECTOR, "--grace-period=1", "--wait=false")
    eventually(lambda: all_new(release, before), "three new pods", 60)
    release.wait_settled(60)
    took = time.monotonic() - start
    writes.wait_continued(time.monotonic())
    addresses = {pod.address for pod in release.pods.values()}
    assert not addresses & {pod.address for pod in before.values()}
    figures.append(f"all pods killed and deleted at once: three ready pods with correct labels after {took:.1f} s")


def test_cluster_returns_with_all_data_after_scaling_to_zero(release: Release, writes: AcknowledgedWrites) -> None:
    before = release.pods
    release.kubectl("scale", "statefulset/raftq", "--replicas=0")
    eventually(lambda: not release.pods, "no pod left", 60)
    release.kubectl("scale", "statefulset/raftq", "--replicas=3")
    release.wait_settled(60)
    assert all_new(release, before)


def test_rolling_restart_completes_and_keeps_all_data(
    release: Release, writes: AcknowledgedWrites, figures: list[str]
) -> None:
    before = release.pods
    start = time.monotonic()
    release.restart()
    release.wait_settled()
    took = time.monotonic() - start
    figures.append(
        f"rolling restart: {took:.1f} s; of {len(writes.times) + writes.failed} writes {writes.failed} failed"
    )
    assert all_new(release, before)


def all_new(release: Release, before: Mapping[str, Pod]) -> bool:
    pods = release.pods
    return len(pods) == len(MEMBERS) and not {pod.uid for pod in pods.values()} & {pod.uid for pod in before.values()}
