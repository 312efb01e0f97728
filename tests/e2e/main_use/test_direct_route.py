"""The direct route: the leader writes its address into the EndpointSlice of the Service `NAME-leader-direct`.

After each test the watch must never have shown two addresses there. `test_failover.py` checks this route
together with the route by label.
"""

import json
import time
from functools import partial

import pytest

from tests.support.cluster import web_example
from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, MEMBERS, Release
from tests.support.cluster.web_example import Visitors
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

SYNC_S = 2.0
"""Seconds for which a rename may fail requests: two syncs of kube-proxy, which can see the Service before its slice."""


def pods_behind(release: Release, service: str) -> list[str]:
    return [each.pod for each in release.watch.lasting_endpoints(service)]


def bind_to(release: Release, subjects: list[Object]) -> None:
    """Give the right to write endpoints to these accounts, and wait until the API server decides by that."""
    release.kubectl("patch", "rolebinding", DIRECT, "--type=merge", "--patch", json.dumps({"subjects": subjects}))
    may_write = partial(release.agents_may, "patch", "endpointslices.discovery.k8s.io", f"{DIRECT}-ipv4")
    eventually(lambda: may_write() == bool(subjects), "the API server to know the rights")


def port_named(name: str) -> tuple[str, ...]:
    ports = [{"name": name, "port": 80, "targetPort": "web", "appProtocol": "http"}]
    return ("--set-json", f"service.extraPorts={json.dumps(ports)}", "--set", "service.directHttpApi=false")


def test_renamed_port_fails_no_longer_than_by_label(access: Access, image: Image, figures: list[str]) -> None:
    """The partition holds the rollout, so every pod keeps the old name in its settings."""
    with web_example.installed(access, image, *port_named("web"), leader_ports=()) as example:
        release = example.release
        places = [release.services[name]._replace(port=80) for name in (DIRECT, BY_LABEL)]
        expected = [{"name": "http-web", "port": web_example.PORT, "protocol": "TCP", "appProtocol": "http"}]

        def published() -> list[Object]:
            ports: list[Object] = release.get("endpointslice", f"{DIRECT}-ipv4")["ports"]
            return ports

        def wait_served_by(pod: str) -> None:
            eventually(lambda: all(release.json(each, "/")["pod"] == pod for each in places), f"answers from {pod}")

        leader = release.wait_settled().name
        wait_served_by(leader)
        with Visitors(access, places[0]) as direct, Visitors(access, places[1]) as control:
            release.upgrade(image, *port_named("http-web"), "--set", "updateStrategy.rollingUpdate.partition=3")
            eventually(lambda: published() == expected, "the new name in the slice")
            time.sleep(2 * SYNC_S)
            wait_served_by(leader)
        figures.append(f"renamed port: requests failed for {direct.failed_s:.2f} s, by label {control.failed_s:.2f} s")
        assert direct.failed_s <= control.failed_s + SYNC_S
        wait_served_by(release.wait_transferred(MEMBERS[MEMBERS.index(leader) - 1]).name)
        assert published() == expected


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
        eventually(lambda: "directRoute.enabled" in logged(), "a log message with the remedy", every_s=0.5)
    finally:
        bind_to(release, subjects)
    release.wait_settled()
