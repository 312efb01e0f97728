"""The direct route: the leader writes its address into the EndpointSlice of the Service `NAME-leader-direct`.

After each test the watch must never have shown two addresses there.
"""

import json
from contextlib import ExitStack
from functools import partial

import pytest

from tests.support.cluster.cluster_access import CHART, CommandFailed, Object, helm
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, STEADY, Release
from tests.support.cluster.request_load import RequestLoad
from tests.support.waiting import eventually

VALUES = STEADY


def pods_behind(release: Release, service: str) -> list[str]:
    return [each.pod for each in release.watch.endpoints(service)]


def bind_to(release: Release, subjects: list[Object]) -> None:
    """Give the right to write endpoints to these accounts, and wait until the API server decides by that."""
    release.kubectl("patch", "rolebinding", DIRECT, "--type=merge", "--patch", json.dumps({"subjects": subjects}))
    eventually(lambda: may_write_endpoints(release) == bool(subjects), "the API server to know the rights", 30)


def may_write_endpoints(release: Release) -> bool:
    """Whether the API server lets the agents do that."""
    write = {"verb": "patch", "group": "discovery.k8s.io", "resource": "endpointslices", "name": f"{DIRECT}-ipv4"}
    account = f"system:serviceaccount:{release.namespace}:{NAME}"
    review = {"spec": {"user": account, "resourceAttributes": {**write, "namespace": release.namespace}}}
    answer = release.access.api("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review).json()
    allowed: bool = answer["status"]["allowed"]
    return allowed


def test_rolling_restart_fails_no_request(release: Release, figures: list[str]) -> None:
    """Before tests that end a pod without notice. Connection tracking remembers for two minutes connections that nobody
    answered, and sends new ones from the same ports to the same address."""
    release.wait_settled()
    with ExitStack() as stack:
        loads = {service: stack.enter_context(RequestLoad(release, service)) for service in (NAME, DIRECT)}
        release.restart()
        release.wait_settled(60)
    for service, load in loads.items():
        figures.append(f"rolling restart: {len(load.failures)} of {load.answered} requests through {service} failed")
    assert {service: load.failures for service, load in loads.items()} == {NAME: [], DIRECT: []}


@pytest.mark.cluster_faults
def test_traffic_follows_a_killed_leader(release: Release, faults: Faults, figures: list[str]) -> None:
    for _ in range(3):
        leader = release.wait_settled()
        killed = release.pods[leader.name]
        moved = release.failover(faults.killer(release.namespace, [leader.name]), leader)
        release.wait_started_again(killed)
        figures.append(f"SIGKILL of the leader's process: {moved}")


def test_traffic_follows_when_the_leader_is_deleted_by_force(release: Release, figures: list[str]) -> None:
    """The previous leader's pod owns the EndpointSlice, which the garbage collector then deletes."""
    leader = release.wait_settled()
    delete = partial(release.kubectl, "delete", "pod", leader.name, "--force", "--grace-period=0")
    figures.append(f"forced deletion of the leader's pod: {release.failover(delete, leader)}")
    release.wait_settled(60)


def test_route_by_label_remains_without_the_right_to_write_endpoints(release: Release) -> None:
    old = release.wait_settled()
    subjects = release.get("rolebinding", DIRECT)["subjects"]

    def leader_is_routed() -> bool:
        return pods_behind(release, BY_LABEL) == [release.wait_correctly_labelled(30).name]

    bind_to(release, [])
    try:
        new = release.wait_transferred(next(name for name in release.members if name != old.name))
        eventually(leader_is_routed, "the leader behind its Service", 10)
        logged = partial(release.kubectl, "logs", new.name, "--since=60s")
        eventually(lambda: "the route by label remains" in logged(), "a message", 10)
    finally:
        bind_to(release, subjects)
    release.wait_settled(90)


@pytest.mark.parametrize("enabled", [False, True])
def test_namespace_admin_can_install_the_chart_without_the_direct_route(release: Release, enabled: bool) -> None:
    """Nobody can grant a right that he does not have."""
    release.kubectl("create", "rolebinding", f"admin-{enabled}".lower(), "--clusterrole=admin", "--user=admin-of-one")
    options = ("--namespace", release.namespace, "--show-only", "templates/rbac.yaml")
    rendered = helm("template", "other", CHART, *options, "--set", f"directRoute.enabled={json.dumps(enabled)}")
    roles = [part for part in rendered.split("\n---\n") if "\nkind: Role\n" in part]
    create = partial(release.kubectl, "create", "--dry-run=server", "--as=admin-of-one", "--filename", "-")
    eventually(lambda: "created" in create(feed=roles[0]), "the rights of the admin", 10)
    assert len(roles) == 1 + enabled
    if enabled:
        with pytest.raises(CommandFailed, match="attempting to grant RBAC permissions not currently held"):
            create(feed=roles[1])
