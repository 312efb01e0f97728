"""The ConfigMap that records the cluster: after a loss of volumes, an upgrade, a recovery, and without its Role."""

import json
from functools import partial
from itertools import combinations

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release
from tests.support.waiting import eventually

pytestmark = pytest.mark.long


CONFIG_MAP = f"{NAME}-bootstrap"


def data(release: Release) -> dict[str, str]:
    found: dict[str, str] = release.get("configmap", CONFIG_MAP).get("data", {})
    return found


def wait_recorded(release: Release) -> str:
    """Wait until the record has the term of the leader, or of one after it. Returns the cluster's id."""
    leader = release.wait_settled()
    eventually(lambda: int(data(release).get("term", 0)) >= leader.term, "the leader's term in the ConfigMap")
    return data(release)["cluster"]


def test_51_no_second_cluster_is_created_after_the_loss_of_all_volumes(release: Release) -> None:
    lost = wait_recorded(release)
    term = int(data(release)["term"])
    release.delete_all_volumes()
    release.kubectl("scale", "statefulset", NAME, "--replicas=3")
    eventually(lambda: release.all_unready_with(lost, CONFIG_MAP), "all pods to report the loss", every_s=0.5)
    assert data(release)["cluster"] == lost

    release.kubectl("patch", "configmap", CONFIG_MAP, "--type", "merge", "--patch", '{"data":{"cluster":null}}')
    assert release.wait_settled().term > term
    assert wait_recorded(release) != lost
    assert set(json.loads(data(release)["record"])["members"]) == set(MEMBERS)


def test_upgrade_keeps_the_bootstrap_record(release: Release, image: Image) -> None:
    cluster = wait_recorded(release)
    release.upgrade(image)
    assert data(release)["cluster"] == cluster


def test_pods_without_the_role_wait_and_name_the_missing_right(release: Release) -> None:
    wait_recorded(release)
    release.delete_all_volumes()
    release.empty_bootstrap_record()
    with release.without("rolebinding", NAME):
        release.kubectl("scale", "statefulset", NAME, "--replicas=3")
        eventually(
            lambda: release.all_unready_with(CONFIG_MAP, "403"), "all pods to name the missing right", every_s=0.5
        )
    release.wait_settled()


def run_ordinals(release: Release, start: int, replicas: int) -> None:
    patch = {"spec": {"ordinals": {"start": start}, "replicas": replicas}}
    release.kubectl("patch", "statefulset", NAME, "--type", "merge", "--patch", json.dumps(patch))


def assert_old_members_serve_nothing(release: Release) -> None:
    """Let the two old members elect a leader while the recovered member is stopped. Leaves no pods."""
    release.stop()
    run_ordinals(release, 1, 2)
    eventually(lambda: len(release.pods) == 2, "the old members' pods")
    for name in MEMBERS[1:]:
        eventually(lambda name=name: release.status(name)["caught_up"], f"{name} to follow a leader")
        pod = release.place(release.pods[name])
        for path in ("/v1/data?consistency=local", "/v1/leader", "/v1/snapshot", "/readyz"):
            assert release.ask(pod, "GET", path).json()["type"] == "urn:raftq:problem:cluster-replaced"
        assert release.ask(pod, "GET", "/v1/snapshot?consistency=local").status == 200
        assert f"patch configmap {CONFIG_MAP}" in release.status(name)["waiting_for"]
    assert not any(release.watch.lasting_endpoints(service) for service in release.leader_services)
    release.stop()
    run_ordinals(release, 0, 0)


def test_old_members_serve_nothing_after_a_recovery_and_join_the_new_cluster(release: Release) -> None:
    old, term = wait_recorded(release), int(data(release)["term"])
    release.kubectl("scale", "statefulset", NAME, "--replicas=0")  # down to 1 at once, the others would leave
    release.kubectl(
        "wait", "--for=delete", "pod", "--selector=app.kubernetes.io/name=raftq", f"--timeout={timeouts.RECOVERY_S:g}s"
    )
    release.kubectl("scale", "statefulset", NAME, "--replicas=1")
    recover = partial(release.kubectl, "exec", f"{NAME}-0", "--", "raftq", "recover", old, "--yes")
    eventually(recover, "the recovery", every_s=1)  # rejected until there was no leader for long enough
    eventually(lambda: data(release)["recovered-from"].split(",")[-1] == old, "the new cluster in the ConfigMap")
    assert int(data(release)["term"]) > term
    assert_old_members_serve_nothing(release)
    for replicas in (1, 2, 3):  # one by one: two old members together would be a quorum of the old cluster
        release.kubectl("scale", "statefulset", NAME, f"--replicas={replicas}")
        release.wait_rolled_out()
    release.wait_settled()
    clusters = release.clusters()
    assert clusters == {data(release)["cluster"]}
    assert old not in clusters


def test_pods_that_meet_late_bootstrap_one_cluster(release: Release, faults: Faults) -> None:
    lost = wait_recorded(release)
    release.delete_all_volumes()
    release.empty_bootstrap_record()
    nodes = kubectl("get", "nodes", "--output", "name").replace("node/", "").split()
    with faults.partitioned(*combinations(nodes, 2)):
        release.kubectl("scale", "statefulset", NAME, "--replicas=3")
        eventually(lambda: release.all_unready_with(), "all pods to wait", every_s=0.5)
        assert "cluster" not in data(release)
    release.wait_settled()
    clusters = release.clusters()
    assert clusters == {wait_recorded(release)}
    assert lost not in clusters
