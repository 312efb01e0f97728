"""examples/fastapi_service runs one loop in twelve workers, and its election appears wherever a singleton's does."""

import json

import pytest

from tests.support.cluster import fastapi_example, images
from tests.support.cluster.cluster_access import Place
from tests.support.cluster.fastapi_example import ELECTION, FOLDER, PODS, PORT, WORKERS
from tests.support.waiting import eventually

SERVES_SHOP = True

pytestmark = [pytest.mark.long, pytest.mark.needs_image.with_args(images.derived, FOLDER)]


@pytest.fixture(scope="module")
def deployment(installed, shop):
    try:
        image = images.derived(FOLDER)
    except images.CannotBuild as error:
        pytest.skip(str(error))
    with fastapi_example.deployed(installed, shop, image) as example:
        yield example


@pytest.fixture
def example(release, deployment):
    """Return the example when all its workers are candidates. Afterwards, check that two loops never ran at once."""
    deployment.wait_settled()
    yield deployment
    assert deployment.history.problems() == {}


def elections(release, *words):
    return json.loads(release.kubectl("exec", "raftq-0", "--", "raftq", "elections", *words, "--json"))


def test_command_lists_the_holder_and_every_other_worker(release, example):
    run = example.wait_settled()

    def complete():
        [election] = elections(release)["elections"]
        return election if len(election["waiting"]) == PODS * WORKERS - 1 else None

    shown = eventually(complete, "a list with all standbys")
    assert (shown["namespace"], shown["name"]) == (example.namespace, ELECTION)
    assert (shown["holder"], shown["token"], shown["problem"]) == (run.pod, run.term, None)


def test_command_moves_the_loop_to_another_pod(release, example):
    before = example.wait_settled()
    moved = elections(release, "move", ELECTION)
    after = example.wait_settled()
    assert after.pod == moved["holder"] != before.pod


def test_holder_is_recorded_with_the_uid_of_its_pod(release, example):
    """A leader Service falls back to the pod's name, so its route alone does not show that the UID was sent."""
    uid = example.serving()[example.wait_settled().pod].uid
    leader = release.wait_settled().name
    assert release.kubectl("exec", leader, "--", "grep", "--recursive", "--files-with-matches", f"{uid}/lead.", "/data")


def test_leader_service_follows_the_loop(release, example):
    follower = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "api-leader",
            "labels": {"raftq.io/leader-of": "api"},
            "annotations": {"raftq.io/follow": f"election/{ELECTION}"},
        },
        "spec": {"selector": {"raftq.io/direct": "written-by-the-leader"}, "ports": [{"port": 80, "targetPort": PORT}]},
    }
    example.kubectl("apply", "--filename", "-", feed=json.dumps(follower))
    service = Place("services", example.namespace, "api-leader", *example.service_address("api-leader"))

    def wait_for_route_to(pod):
        eventually(lambda: all(release.json(service, "/")["pod"] == pod for _ in range(20)), f"a route only to {pod}")

    wait_for_route_to(example.wait_settled().pod)
    wait_for_route_to(elections(release, "move", ELECTION)["holder"])
