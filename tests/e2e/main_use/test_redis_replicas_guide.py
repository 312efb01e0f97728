"""The commands and the operating advice of examples/redis_replicas/README.md."""

import base64
import json
import os
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
import redis
import yaml

from tests.support import processes, timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import REDIS
from tests.support.cluster.raftq_release import Release, names, namespace
from tests.support.cluster.redis_replicas import EXAMPLE, PASSWORD, PORT, RedisReplicas, install
from tests.support.documented_commands import command_blocks
from tests.support.paths import REPOSITORY
from tests.support.redis_writers import Writer, connect
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs_image.with_args(images.derived, REDIS),
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
]


@pytest.fixture
def empty(access: Access) -> Iterator[RedisReplicas]:
    with namespace("redis") as name, Release(access, name) as release:
        example = RedisReplicas(release)
        yield example
        print(example.logs())  # pytest shows this after a failure


@pytest.fixture
def example(empty: RedisReplicas, image: Image, extra_image: Image) -> RedisReplicas:
    install(empty.release, image, extra_image)
    empty.settle()
    return empty


def run_block(example: RedisReplicas, pattern: str, replacements: dict[str, str] | None = None) -> str:
    page = "examples/redis_replicas/README.md"
    blocks = [block.commands for block in command_blocks() if block.page == page]
    script = "\n".join(block for block in blocks if re.search(pattern, block))
    assert script
    for old, new in {"--namespace raftq": f"--namespace {example.namespace}", **(replacements or {})}.items():
        script = script.replace(old, new)
    shell = ["bash", "-e", "-o", "pipefail", "-c", script]
    done = processes.run(shell, cwd=REPOSITORY, capture_output=True, text=True, timeout=timeouts.COMMAND_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def no_write_lost(example: RedisReplicas, password: str = PASSWORD) -> Iterator[Writer]:
    with Writer(connect(example.address(), PORT, password), confirms=False, every_s=0.01) as writer:
        writer.wait_for_writes()
        yield writer
        writer.wait_for_writes()
    assert writer.lost(connect(example.address(), PORT, password, timeouts.CONDITION_S)) == set()
    assert writer.refusals == []


def install_as_documented(example: RedisReplicas, image: Image, server: Image, file: Path, **more: object) -> None:
    values = yaml.safe_load((EXAMPLE / "values.yaml").read_text()) | more
    for container, its_image in zip(values["extraContainers"], (server, image), strict=True):
        container["image"] = its_image.name
    file.write_text(yaml.safe_dump(values))
    options = " ".join([str(file), *image.settings])
    run_block(example, "helm upgrade", {"kubectl create namespace raftq": "", "values.yaml": options})
    example.release.wait_settled()


def test_backup_and_change_of_the_passwords_lose_no_write(
    empty: RedisReplicas, image: Image, extra_image: Image, tmp_path: Path
) -> None:
    def password() -> str:
        return base64.b64decode(empty.release.get("secret", "redis")["data"]["password"]).decode()

    install_as_documented(empty, image, extra_image, tmp_path / "values.yaml")
    old = password()
    with no_write_lost(empty, old):
        assert run_block(empty, "admin ", {" backup.rdb": f" {tmp_path}/backup.rdb"}).count("OK") == 9
    assert (tmp_path / "backup.rdb").read_bytes().startswith(b"REDIS")
    with no_write_lost(empty, password()):
        run_block(empty, "rollout restart")
    with pytest.raises(redis.AuthenticationError):
        connect(empty.address(), PORT, old, timeouts.CONDITION_S).ping()


def test_key_survives_a_deletion_in_a_namespace_that_denies_other_connections(
    empty: RedisReplicas, image: Image, extra_image: Image, tmp_path: Path, faults: Faults
) -> None:
    [rule] = yaml.safe_load((EXAMPLE / "network-policy.yaml").read_text())["spec"]["ingress"]
    proxy = [{"ports": [{"port": 17379}, {"port": 7480}]}]  # the test itself reads the agents
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": proxy, "egress": proxy}
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "own"}, "spec": spec}
    empty.kubectl("apply", "--filename=-", f"--filename={EXAMPLE / 'network-policy.yaml'}", feed=json.dumps(policy))
    egress = {"enabled": True, "extraRules": [{"to": rule["from"], "ports": rule["ports"]}]}
    with faults.enforced_policies():
        install_as_documented(empty, image, extra_image, tmp_path / "values.yaml", networkPolicy={"egress": egress})
        assert run_block(empty, "set colour").split()[-1] == "blue"


def test_scaling_by_one_pod_at_a_time_loses_no_write(example: RedisReplicas, image: Image) -> None:
    with no_write_lost(example):
        for size in 4, 5, 4, 3, 2, 1, 2, 3:
            example.release.upgrade(image, f"--set=replicaCount={size}")
            example.release.members = names(size)
            example.size = size
            if example.settle()[0].name != (last := names(size)[-1]):
                example.release.transfer(last)  # so that scaling down removes the primary
                example.release.wait_transferred(last)
                example.settle()


def test_rollout_with_200_mb_loses_no_write(example: RedisReplicas, figures: list[str]) -> None:
    with example.client(timeouts.CONDITION_S) as client:
        for batch in range(200):
            client.mset({f"large:{batch}:{number}": os.urandom(1000) for number in range(1000)})
    example.settle()
    began = time.monotonic()
    with no_write_lost(example) as writer:
        run_block(example, "rollout restart")
    pause_s = writer.longest_pause_s()
    figures.append(f"rollout of Redis with 200 MB: {time.monotonic() - began:.0f} s, longest pause {pause_s:.2f} s")
    assert len(example.client(timeouts.CONDITION_S).keys("large:*")) == 200_000


def test_missing_primary_is_reported_until_a_person_chooses_the_data(example: RedisReplicas) -> None:
    def reports_unready_leader(command: str) -> bool:
        output = example.kubectl("exec", "raftq-0", "--", "sh", "-c", f"raftq {command} || true")
        print(output)
        return f"The leader {leader.name} is not ready" in output

    example.client().set("chosen", "kept")
    if example.settle()[0].name != "raftq-2":
        example.release.transfer("raftq-2")
        example.release.wait_transferred("raftq-2")
    example.settle()
    example.kubectl("create", "quota", "no-volume", "--hard=persistentvolumeclaims=0")  # keeps raftq-2 away
    example.kubectl("delete", "pvc", "redis-raftq-2", "--wait=false")
    example.kubectl("delete", "pod", *example.release.members)
    leader = example.release.wait_correctly_labelled()
    eventually(lambda: "waiting for raftq-2," in run_block(example, " logs "), "the keeper to name the pod", every_s=1)
    eventually(lambda: reports_unready_leader("doctor"), "`doctor` to report the leader", every_s=2)
    eventually(lambda: reports_unready_leader("status"), "`status` to report the leader", every_s=2)
    address = example.release.pods[leader.name].address
    with closing(HTTPConnection(address, 7480, timeout=timeouts.CONDITION_S)) as agent:
        agent.request("GET", "/metrics")
        assert re.search(rb"\nraftq_pod_ready\S* 0", agent.getresponse().read())  # fires RaftqLeaderPodNotReady
    run_block(example, "touch", {"$POD": "raftq-0"})
    assert example.client(timeouts.CONDITION_S).get("chosen") == "kept"
