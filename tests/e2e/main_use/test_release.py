"""The chart with its default values: leader, routing, commands in the pods, rights of the agents, upgrades."""

import json
import time
from functools import partial
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import CHART, CommandFailed, Image, Object, helm
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, NAME, Release
from tests.support.cluster.route_history import leaders
from tests.support.waiting import eventually

STILL_S = 35.0
"""Longer than the interval of 32 s at which agents check the labels."""


def test_three_pods_on_three_nodes_have_one_leader(release: Release) -> None:
    pods = release.pods
    assert set(pods) == set(MEMBERS)
    nodes = [each for each in release.access.get("/api/v1/nodes")["items"] if not each["spec"].get("taints")]
    assert len({pod.node for pod in pods.values()}) == min(len(nodes), len(MEMBERS))
    assert [pod.role for pod in pods.values()].count("leader") == 1
    assert [pod.role for pod in pods.values()].count("follower") == 2
    assert {pod.restarts for pod in pods.values()} == {0}


def test_leader_service_routes_to_the_leader(release: Release) -> None:
    def only_leader() -> bool:
        leader = release.wait_settled()
        words = [release.json(release.services[BY_LABEL], "/leader") for _ in range(10)]
        return {(word["id"], word["is_me"], word["term"]) for word in words} == {(leader.name, True, leader.term)}

    eventually(only_leader, "ten answers of the leader")


def test_followers_service_routes_to_all_followers(release: Release) -> None:
    """kube-proxy needs about a second to follow a change of labels."""
    followers = release.services[f"{NAME}-followers"]

    def only_followers() -> bool:
        leader = release.wait_settled()
        reached = {release.json(followers, "/v1/status")["member"] for _ in range(20)}
        return reached == set(MEMBERS) - {leader.name}

    eventually(only_followers, "answers of all followers, and no others")


def test_write_through_any_pod_is_read_from_every_pod(release: Release) -> None:
    def written(name: str) -> bool:
        place = release.place(release.pods[name])
        return release.put(place, f"from-{name}", {"by": name}).status in (200, 201)

    for name in MEMBERS:
        eventually(partial(written, name), f"a write through {name}")
    for pod in release.pods.values():
        for name in MEMBERS:
            read = partial(release.read, release.place(pod), f"/v1/data/from-{name}")
            assert eventually(read, f"from-{name} on {pod.name}") == {"by": name}


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_document_needs_the_token(release: Release, method: str) -> None:
    place = release.place(release.pods[release.wait_settled().name])
    assert release.access.ask(place, method, "/v1/data/anonymous", 1, timeouts.CONDITION_S).status == 401


def test_new_installation_has_no_network_policy(release: Release) -> None:
    """A policy that admits everybody would defeat those that the namespace gets later."""
    assert release.kubectl("get", "networkpolicies", "--output=name") == ""


def in_pod(release: Release, member: str, *words: str) -> str:
    return release.kubectl("exec", member, "--", "raftq", *words)


def test_status_in_any_pod_names_the_leader(release: Release) -> None:
    def shown_in(member: str) -> bool:
        leader = release.wait_settled()
        shown = json.loads(in_pod(release, member, "status", "--json"))
        return (shown["leader"], {each["name"] for each in shown["members"]}) == (leader.name, {*MEMBERS})

    for member in MEMBERS:
        eventually(partial(shown_in, member), f"{member} to show the leader and all members")


def test_transfer_command_moves_leadership_and_label(release: Release) -> None:
    """On a busy machine one attempt may fail, or another election follow."""

    def moved() -> bool:
        before = release.wait_settled()
        successor = next(member for member in MEMBERS if member != before.name)
        said = in_pod(release, before.name, "transfer", successor)
        after = release.wait_settled()
        return successor in said and after.name == successor and after.term > before.term

    eventually(moved, "a transfer to the named member")


def test_data_written_in_one_pod_is_read_in_another(release: Release) -> None:
    first, *_, last = MEMBERS
    in_pod(release, first, "data", "put", "told-by-command", '"blue"')
    assert in_pod(release, last, "data", "get", "told-by-command").strip() == '"blue"'


def test_helm_test_passes(release: Release) -> None:
    assert "Succeeded" in helm("test", NAME, "--namespace", release.namespace, f"--timeout={timeouts.CONDITION_S:g}s")


def test_agents_have_the_documented_rights_only(release: Release) -> None:
    may = release.agents_may
    assert may("list", "pods")
    assert may("watch", "pods")
    assert may("patch", "pods", f"{NAME}-0")
    assert may("patch", "pods", f"{NAME}-63")
    assert not may("patch", "pods", f"{NAME}-64")
    assert not may("patch", "pods", "another")
    assert not may("delete", "pods", f"{NAME}-0")
    assert not may("create", "pods")
    assert may("get", "configmaps", f"{NAME}-bootstrap")
    assert may("patch", "configmaps", f"{NAME}-bootstrap")
    assert not may("get", "configmaps", "another")
    assert not may("patch", "configmaps", "another")
    assert not may("create", "configmaps")
    assert may("get", "secrets", f"{NAME}-auth")
    assert may("patch", "secrets", f"{NAME}-auth")
    assert not may("get", "secrets")
    assert not may("list", "pods", namespace="")
    assert may("list", "services")
    assert not may("list", "services", namespace="")
    assert not may("patch", "services", BY_LABEL)
    slices = "endpointslices.discovery.k8s.io"
    assert may("patch", slices, f"{NAME}-bridge-0-ipv4")
    assert may("patch", slices, f"{NAME}-bridge-15-ipv6")
    assert not may("patch", slices, f"{NAME}-bridge-16-ipv4")
    assert not may("create", slices)
    assert not [verb for verb in ("get", "list", "create", "update", "patch") if may(verb, "endpoints")]


def test_unchanged_upgrade_restarts_no_pod(release: Release, image: Image) -> None:
    before = release.get("statefulset", NAME)["status"]["updateRevision"]
    release.upgrade(image)
    after = eventually(lambda: noticed(release.get("statefulset", NAME)), "the upgrade noticed")
    assert after["status"]["updateRevision"] == before


def noticed(statefulset: Object) -> Object | None:
    return statefulset if statefulset["status"]["observedGeneration"] == statefulset["metadata"]["generation"] else None


def test_upgrade_keeps_the_values_of_the_secret(release: Release, image: Image) -> None:
    def secret() -> str:
        return release.kubectl("get", "secret", "raftq-auth", "--output", "jsonpath={.data}")

    before = secret()
    assert before
    release.upgrade(image)
    assert secret() == before


def test_upgrade_with_another_name_is_rejected(release: Release, image: Image) -> None:
    with pytest.raises(CommandFailed, match='"other"'):
        release.upgrade(image, "--set", "fullnameOverride=other")


def test_upgrade_with_another_volume_size_is_rejected(release: Release, image: Image) -> None:
    with pytest.raises(CommandFailed, match=r"persistence\.size.*2Gi.*1Gi"):
        release.upgrade(image, "--set", "persistence.size=2Gi")


def test_admin_of_a_namespace_may_install_the_chart_only_without_the_direct_route(release: Release) -> None:
    """Kubernetes lets nobody grant rights that they lack."""
    release.kubectl("create", "rolebinding", "installer", "--clusterrole=admin", "--user=installer")
    as_installer = ("--namespace", release.namespace, "--kube-as-user", "installer")
    can_install = partial(release.kubectl, "auth", "can-i", "create", "roles", "--as=installer")
    eventually(can_install, "the API server to know the rights")
    with pytest.raises(CommandFailed, match="attempting to grant RBAC permissions not currently held"):
        helm("install", "direct", CHART, *as_installer, "--set", "replicaCount=0")
    helm("uninstall", "direct", *as_installer)
    # Only an installation with pods lists the PVCs.
    helm("install", "other", CHART, *as_installer, "--set", "directRoute.enabled=false", "--dry-run=server")
    helm("install", "other", CHART, *as_installer, "--set", "directRoute.enabled=false,replicaCount=0")
    helm("uninstall", "other", *as_installer)


@pytest.mark.parametrize("values", sorted((CHART / "ci").glob("*-values.yaml")), ids=lambda path: path.stem)
def test_api_accepts_all_fields_of_the_chart(release: Release, values: Path) -> None:
    options = ["--namespace", release.namespace, "--values", values]
    for missing_here in ("podMonitor.enabled=false", "prometheusRule.enabled=false", "grafanaDashboard.namespace="):
        options += ["--set", f"monitoring.{missing_here}"]  # the operator's kinds, and another namespace
    options += ["--set", f"leaderServices.namespaces={{{release.namespace}}}"]  # in place of others
    options += ["--set", f"releaseLeases={{{release.namespace}/jobs}}"]
    options += ["--set", f"rbac.singletonNamespaces={{{release.namespace}}}"]
    rendered = helm("template", "other", CHART, *options)
    words = ("apply", "--dry-run=server", "--validate=strict", "--filename", "-")
    assert "configured" not in release.kubectl(*words, feed=rendered)


def test_doctor_finds_no_problem_in_a_healthy_release(release: Release) -> None:
    """DNS lacks the new pods until its cache has expired. This test comes late, so that it need not wait for that."""
    checks = ("volume", "DNS", "peers", "kubernetes", "bootstrap", "leader", "label")

    def all_ok() -> bool:
        findings = json.loads(in_pod(release, release.wait_settled().name, "doctor", "--json"))["findings"]
        states = {finding["check"]: finding["state"] for finding in findings}
        return all(states.get(check) == "ok" for check in checks)

    eventually(all_ok, f"{', '.join(checks)} to be ok")


@pytest.mark.long
def test_steady_state_causes_no_writes_to_pods(release: Release) -> None:
    """What earlier tests spent without changing a pod counts."""

    def still() -> bool:
        if time.monotonic() < release.watch.pods.history[-1].at + STILL_S:
            return False
        shown = json.loads(release.kubectl("get", "pods", "--output", "json"))["items"]
        versions = {each["metadata"]["name"]: each["metadata"]["resourceVersion"] for each in shown}
        return {name: versions[name] for name in MEMBERS} == {
            name: pod.resource_version for name, pod in release.pods.items()
        }

    eventually(still, f"{STILL_S:g} s without a change of a pod", 3 * STILL_S)
    assert len(leaders(release.pods)) == 1
