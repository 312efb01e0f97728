"""The main use: the server of `examples/web` runs beside the agents, and the user's Service selects `role=leader`."""

import json
import signal
import time
from collections.abc import Iterator

import pytest

from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.cluster.web_example import CONTAINER, PORT, WebExample
from tests.support.waiting import Unanswered, eventually


@pytest.fixture(scope="module")
def example(access: Access, image: Image, own_namespace: str) -> Iterator[WebExample]:
    with Release(access, own_namespace) as release:
        yield WebExample(release, image)


@pytest.fixture(scope="module")
def installed(example: WebExample) -> Release:
    return example.release


def cluster_view(release: Release, pod: str):
    return release.json(release.place(release.pods[pod]), "/v1/cluster")


def test_traffic_moves_to_the_only_ready_pod_and_an_outage_is_reported(release: Release, example: WebExample) -> None:
    first = example.wait_routed()
    unready, ready = (pod for pod in MEMBERS if pod != first)
    example.set_ready(unready, False)
    eventually(lambda: not release.pods[unready].ready, "an unready follower")
    example.set_ready(first, False)
    assert example.wait_routed(away_from=first) == ready
    eventually(lambda: cluster_view(release, unready)["last_failover"]["cause"] == "pod-not-ready", "the cause")

    example.set_ready(ready, False)
    leader = release.place(release.pods[ready])
    eventually(lambda: release.json(leader, "/v1/status")["health"]["handover_blocked"] == "no-successor", "the outage")
    problems = cluster_view(release, first)["routing_problems"]
    assert [problem["code"] for problem in problems] == ["leader-pod-not-ready", "no-leader-endpoint"]
    metrics = release.access.ask(leader, "GET", "/metrics").body.decode().splitlines()
    assert {"raftq_pod_ready 0.0", "raftq_leader_endpoints 0.0"} <= set(metrics)
    doctor = release.kubectl("exec", first, "--", "sh", "-c", "raftq doctor --json || true")
    errors = [each["found"] for each in json.loads(doctor)["findings"] if each["state"] == "error"]
    assert any(ready in found for found in errors), doctor

    example.set_ready(first, True)
    assert example.wait_routed(away_from=ready) == first
    for pod in (unready, ready):
        example.set_ready(pod, True)


@pytest.mark.long
def test_server_of_a_deleted_leader_answers_for_the_drain_time(release: Release, example: WebExample) -> None:
    leader = release.pods[example.wait_routed()]
    server = release.place(leader)._replace(port=PORT)
    containers = release.get("pod", leader.name)["spec"]["containers"]
    drain_s = next(each for each in containers if each["name"] == CONTAINER)["lifecycle"]["preStop"]["sleep"]["seconds"]

    def has_stopped() -> bool:
        try:
            release.json(server, "/", timeout_s=drain_s)
        except Unanswered:
            return True
        return False

    start = time.monotonic()
    release.access.api("DELETE", f"/api/v1/namespaces/{release.namespace}/pods/{leader.name}")
    eventually(has_stopped, "the server to stop")
    assert time.monotonic() - start >= drain_s  # a busy machine can only make this time longer
    example.wait_routed(away_from=leader.name)
    eventually(lambda: release.pods.get(leader.name, leader).uid != leader.uid, "the next pod")


@pytest.mark.long
def test_traffic_leaves_a_frozen_server(release: Release, example: WebExample, faults: Faults) -> None:
    frozen = example.wait_routed()
    faults.killer(release.namespace, [frozen], CONTAINER, by=signal.SIGSTOP)()
    successor = example.wait_routed(away_from=frozen)
    eventually(lambda: cluster_view(release, successor)["last_failover"]["cause"] == "pod-not-ready", "the cause")
    example.replace(frozen)
