"""The direct route: the leader writes its address into the EndpointSlice of the Service `NAME-leader-direct`.

After each test the watch must never have shown two addresses there. `test_failover.py` checks this route
together with the route by label.
"""

import json
from functools import partial

import pytest

from tests.support.cluster.cluster_access import Object
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, Release
from tests.support.waiting import eventually

pytestmark = pytest.mark.long


def pods_behind(release: Release, service: str) -> list[str]:
    return [each.pod for each in release.watch.lasting_endpoints(service)]


def bind_to(release: Release, subjects: list[Object]) -> None:
    """Give the right to write endpoints to these accounts, and wait until the API server decides by that."""
    release.kubectl("patch", "rolebinding", DIRECT, "--type=merge", "--patch", json.dumps({"subjects": subjects}))
    may_write = partial(release.agents_may, "patch", "endpointslices.discovery.k8s.io", f"{DIRECT}-ipv4")
    eventually(lambda: may_write() == bool(subjects), "the API server to know the rights")


def test_traffic_follows_when_the_leader_is_deleted_by_force(release: Release, figures: list[str]) -> None:
    """The previous leader's pod owns the EndpointSlice, which the garbage collector then deletes."""
    leader = release.wait_settled()
    delete = partial(release.kubectl, "delete", "pod", leader.name, "--force", "--grace-period=0")
    figures.append(f"forced deletion of the leader's pod: {release.failover(delete, leader)}")
    release.wait_settled()


def test_route_by_label_remains_without_the_right_to_write_endpoints(release: Release) -> None:
    old = release.wait_settled()
    subjects = release.get("rolebinding", DIRECT)["subjects"]

    def leader_is_routed() -> bool:
        return pods_behind(release, BY_LABEL) == [release.wait_correctly_labelled().name]

    bind_to(release, [])
    try:
        new = release.wait_transferred(next(name for name in release.members if name != old.name))
        eventually(leader_is_routed, "the leader behind its Service")
        logged = partial(release.kubectl, "logs", new.name, "--since=60s")
        eventually(lambda: "directRoute.enabled=false" in logged(), "a log message with the remedy", every_s=0.5)
    finally:
        bind_to(release, subjects)
    release.wait_settled()
