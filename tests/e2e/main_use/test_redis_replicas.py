"""examples/redis_replicas with its own values. `make soak-redis` covers the other failures."""

import json
import time
from collections.abc import Iterator

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import REDIS
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.redis_replicas import RedisReplicas, install
from tests.support.redis_writers import Writer
from tests.support.waiting import Unanswered, eventually

pytestmark = pytest.mark.long

STALL_S = 4.0
"""Longer than the chart's default drain time, and shorter than the keeper's timeout."""


@pytest.fixture
def example(access: Access, image: Image, extra_image: Image) -> Iterator[RedisReplicas]:
    with namespace("redis") as name, Release(access, name) as release:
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


@pytest.mark.needs_image.with_args(images.derived, REDIS)
def test_deletion_of_the_primary_while_both_replicas_stall_loses_no_write(
    example: RedisReplicas, faults: Faults, figures: list[str]
) -> None:
    former, *replicas = example.settle()
    with example.client(timeouts.CONDITION_S) as client:
        writes = client.pipeline(transaction=False)
        for number in range(100):  # 8 MB exceed the sockets' buffers, so most writes are only on the primary
            writes.rpush("jobs", f"{number:080000}")
        with faults.stalled(example.namespace, [pod.name for pod in replicas], "redis"):
            stalled_at = time.monotonic()
            acknowledged = writes.execute()[-1]
            # The start of kubectl would prolong the stall.
            deletion = example.access.api("DELETE", f"/api/v1/namespaces/{example.namespace}/pods/{former.name}")
            assert deletion.status == 200
            time.sleep(STALL_S)
        stalled_s = time.monotonic() - stalled_at
    primary, *_ = example.settle()
    has_fetched = f"fetch {former.name}" in example.kubectl("logs", primary.name, "--container=keeper")
    figures.append(f"Redis' replicas stalled for {stalled_s:.2f} s; the successor fetched writes: {has_fetched}")
    with example.client(timeouts.CONDITION_S) as client:
        assert client.llen("jobs") == acknowledged == 100
