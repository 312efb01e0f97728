"""Restarted, deleted, killed and lost leaders: label and traffic move, and no acknowledged write is lost."""

import time
from collections.abc import Mapping
from contextlib import ExitStack

import pytest

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import DIRECT, MEMBERS, NAME, SELECTOR, Release
from tests.support.cluster.request_load import RequestLoad
from tests.support.cluster.route_history import Pod
from tests.support.waiting import eventually


def test_rolling_restart_fails_no_request_and_keeps_all_data(
    release: Release, writes: AcknowledgedWrites, figures: list[str]
) -> None:
    """This test comes before those that kill a pod. For two minutes, connection tracking remembers connections that
    nobody answered, and sends new connections from the same ports to the same address."""
    before, start = release.pods, time.monotonic()
    with ExitStack() as stack:
        loads = {service: stack.enter_context(RequestLoad(release, service)) for service in (NAME, DIRECT)}
        release.restart()
        release.wait_settled()
    figures.append(f"rolling restart: {time.monotonic() - start:.1f} s")
    for service, load in loads.items():
        figures.append(f"rolling restart: {len(load.failures)} of {load.answered} requests through {service} failed")
    assert {service: load.failures for service, load in loads.items()} == {NAME: [], DIRECT: []}
    assert all_new(release, before)


def test_deleted_leader_pod_moves_label_and_traffic(
    release: Release, writes: AcknowledgedWrites, figures: list[str]
) -> None:
    leader = release.wait_settled()
    uid = release.pods[leader.name].uid
    moved = release.failover(lambda: release.kubectl("delete", "pod", leader.name, "--wait=false"), leader)
    writes.wait_continued(time.monotonic())
    release.wait_settled()
    assert release.pods[leader.name].uid != uid
    figures.append(f"kubectl delete pod of the leader: {moved}")


@pytest.mark.parametrize("kills", [1, pytest.param(3, marks=pytest.mark.long)])
def test_killed_leader_process_moves_label_and_traffic(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str], kills: int
) -> None:
    for _ in range(kills):
        leader = release.wait_settled()
        pod = release.pods[leader.name]
        start = time.monotonic()
        moved = release.failover(faults.killer(release.namespace, [leader.name]), leader)
        pause = writes.wait_continued(start)
        release.wait_settled()
        after = release.pods[leader.name]
        assert (after.uid, after.address) == (pod.uid, pod.address), "no longer the same pod"
        figures.append(f"SIGKILL of the leader's process: {moved}; longest pause of writes {pause:.2f} s")


@pytest.mark.long
def test_50_cluster_returns_with_all_data_after_all_pods_were_killed(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str]
) -> None:
    before = release.pods
    writes.wait_continued(time.monotonic(), writes=100)
    start = time.monotonic()
    faults.kill(release.namespace, MEMBERS)
    release.kubectl("delete", "pods", "--selector", SELECTOR, "--grace-period=1", "--wait=false")
    eventually(lambda: all_new(release, before), "three new pods")
    release.wait_settled()
    took = time.monotonic() - start
    writes.wait_continued(time.monotonic())
    addresses = {pod.address for pod in release.pods.values()}
    assert not addresses & {pod.address for pod in before.values()}
    figures.append(f"all pods killed and deleted at once: three ready pods with correct labels after {took:.1f} s")


@pytest.mark.long
@pytest.mark.usefixtures("changes_installation")  # after `kubectl scale`, Helm 4 cannot change `replicaCount`
def test_cluster_returns_with_all_data_after_scaling_to_zero(release: Release, writes: AcknowledgedWrites) -> None:
    before = release.pods
    release.kubectl("scale", "statefulset/raftq", "--replicas=0")
    eventually(lambda: not release.pods, "no pod left")
    release.kubectl("scale", "statefulset/raftq", "--replicas=3")
    release.wait_settled()
    assert all_new(release, before)


def test_lost_node_does_not_delay_the_next_label(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str]
) -> None:
    old = release.wait_settled()
    node, start = release.pods[old.name].node, time.monotonic()
    assert node is not None
    with faults.isolated_node(node):
        release.wait_elected(old)
        assert release.wait_correctly_labelled().term > old.term
        assert release.pods[old.name].ready, "the label moved only after Kubernetes had noticed the loss"
        figures.append(f"node of the leader cut off: successor labelled after {time.monotonic() - start:.2f} s")
        writes.wait_continued(time.monotonic())


def all_new(release: Release, before: Mapping[str, Pod]) -> bool:
    pods = release.pods
    return len(pods) == len(MEMBERS) and not {pod.uid for pod in pods.values()} & {pod.uid for pod in before.values()}
