"""examples/redis_replicas with its own values. `make soak-redis` covers the other failures."""

import json
from collections.abc import Iterator

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.proxied_examples import REDIS
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.redis_replicas import RedisReplicas, install
from tests.support.redis_writers import Writer
from tests.support.waiting import Unanswered, eventually


@pytest.fixture
def example(access: Access, image: Image, extra_image: Image, own_namespace: str) -> Iterator[RedisReplicas]:
    with Release(access, own_namespace) as release:
        example = RedisReplicas(release)
        try:
            install(release, image, extra_image)
            yield example
        finally:
            print(example.logs())  # pytest shows this after a failure
        release.assert_routes_were_correct()


def is_reported_healthy(example: RedisReplicas, pod: str) -> bool:
    raftq = "exec", pod, "--container=agent", "--", "raftq"
    status = example.kubectl(*raftq, "status").strip()
    findings = json.loads(example.kubectl(*raftq, "doctor", "--json"))["findings"]
    problems = [each for each in findings if each["state"] not in ("ok", "skipped")]
    if problems or not status.startswith(f"Traffic reaches the leader {pod}"):
        raise Unanswered(f"{status}\n{problems}")
    return True


@pytest.mark.needs_image.with_args(images.derived, REDIS)
def test_deletion_of_the_primary_loses_no_write_and_leaves_no_warning(example: RedisReplicas) -> None:
    former, *_ = example.settle()
    with Writer(example.client(), confirms=False, every_s=0.01) as writer:
        writer.wait_for_writes()
        example.kubectl("delete", "pod", former.name)
        primary, *_ = example.settle()
        writer.wait_for_writes()
    assert primary.name != former.name
    with example.client(timeouts.CONDITION_S) as client:
        assert writer.lost(client) == set()
    assert writer.refusals == []
    eventually(lambda: is_reported_healthy(example, primary.name), "`status` and `doctor` to report no problem")
