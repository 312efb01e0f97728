"""examples/redis_replicas with real agents, keepers and servers.

To test Valkey or another version of Redis, put its `redis-server` first on the PATH.
"""

import os
import resource
import tempfile
import time
import urllib.error
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path

import pytest
import redis

from examples.redis_replicas.keeper.__main__ import FAILOVER_S
from examples.redis_replicas.keeper.rules import DEFAULT_TIMEOUT_S
from tests.support.agents.power_cuts import are_detached, create_loop_volume, discarding_unsynced
from tests.support.prerequisites import LOOP_MOUNTS, REDIS, needs_root
from tests.support.redis_pods import PASSWORD, RedisPods
from tests.support.redis_writers import Writer, connect
from tests.support.waiting import eventually

pytestmark = [REDIS.mark, pytest.mark.xdist_group("redis-replicas")]


@pytest.fixture(scope="module")
def installed():
    # The path of a Unix socket must be short.
    with tempfile.TemporaryDirectory() as folder, closing(RedisPods(Path(folder))) as pods:
        yield pods


@pytest.fixture
def cluster(installed):
    yield installed
    for pod in installed.pods:  # pytest shows this after a failure
        for log in sorted(pod.folder.glob("*.log")):
            print(f"--- {pod.name} {log.stem}", *log.read_text().splitlines()[-25:], sep="\n")
            log.write_text("")


@pytest.fixture
def patient_cluster(cluster):
    """Return the cluster with a timeout that cannot expire during a test."""

    def restart_keepers(timeout_s):
        for pod in cluster.pods:
            pod.redis_timeout_s = timeout_s
            pod.kill("keeper")

    shipped_s = cluster.pods[0].redis_timeout_s
    restart_keepers(600)
    yield cluster
    restart_keepers(shipped_s)


@pytest.fixture
def nofailover_pod(cluster):
    *_, pod = cluster.settle()
    pod.agent_options = ["--nofailover=on"]
    pod.kill("agent")
    yield pod
    pod.agent_options = []
    pod.kill("agent")


@contextmanager
def no_write_lost(cluster, *, confirms=True):
    with Writer(cluster.client(timeout_s=1), confirms=confirms) as writer:
        writer.wait_for_writes()
        yield writer
        cluster.settle()
        writer.wait_for_writes()
    assert writer.lost(cluster.client()) == set()
    assert writer.refusals == []


def cut_off(*replicas):
    """Make replicas lag until the next term."""
    for pod in replicas:
        pod.admin().replicaof(pod.host, 1)


def slow_down_rewrites(pod, seconds):
    pod.admin().config_set("rdb-key-save-delay", int(seconds * 1e6 / pod.admin().dbsize()))


def copy_again(replica, primary):
    """Make a replica take a whole copy, as after it has lagged by more than the backlog."""
    server = replica.admin()
    rewrites = server.info()["aof_rewrites"]
    server.config_set("repl-diskless-load", "swapdb")  # Valkey 9.1 would keep a received file, and rewrite nothing
    server.pipeline().replicaof("no", "one").replicaof(primary.host, 6379).execute()
    eventually(lambda: server.info()["aof_rewrites"] > rewrites, "the replica to start writing its copy")
    server.config_set("repl-diskless-load", "disabled")


def wait_for_log(cluster, text):
    eventually(lambda: any(text in pod.log() for pod in cluster.pods), f"a keeper to log {text!r}")


def is_open(pod):
    try:
        return connect(pod.host, 6379, PASSWORD).ping()
    except redis.ConnectionError:
        return False


def test_transfers_in_quick_succession_lose_no_acknowledged_write(cluster):
    primary, first, second = cluster.settle()
    with no_write_lost(cluster, confirms=False):
        for leader, successor in pairwise([primary, first, second, primary, second]):
            leader.transfer(successor)
    assert [is_open(pod) for pod in cluster.settle()] == [True, False, False]


@pytest.mark.long
def test_drained_member_that_passes_on_its_raft_log_is_not_promoted(cluster):
    primary, standby, drained = cluster.settle()
    promoted_in = drained.report()["state"]["promoted_in"]
    with no_write_lost(cluster):
        drained.drain()
        standby.kill("agent")
        primary.extend_raft_log()
        primary.kill()
        standby.start()
        eventually(lambda: is_open(standby), "the standby to become the primary")
        assert drained.report()["state"]["promoted_in"] == promoted_in
        drained.kill("agent")


def test_lagging_successor_fetches_the_missing_writes_while_keys_expire(cluster):
    primary, first, second = cluster.settle()
    with no_write_lost(cluster, confirms=False) as writer:
        cut_off(first, second)
        cluster.client().eval("for i = 1, 3000 do redis.call('SET', 'brief' .. i, 1, 'PX', i) end", 0)
        writer.wait_for_writes()
        primary.transfer(first)
    assert f"fetch {primary.name}" in first.log()


def test_primary_that_restarts_empty_wipes_nothing(cluster):
    primary, lagging, _ = cluster.settle()
    with no_write_lost(cluster) as writer:
        cut_off(lagging)
        writer.wait_for_writes()
        primary.kill("redis")
        primary.erase("data")


def test_lagging_leader_fetches_confirmed_writes_from_the_other_replica(cluster):
    primary, lagging, current = cluster.settle()
    with no_write_lost(cluster) as writer:
        cut_off(lagging)
        writer.wait_for_writes()
        primary.kill("keeper", "redis")
        primary.transfer(lagging)
        writer.wait_for_writes()
    assert f"fetch {current.name}" in lagging.log()


def test_confirmed_writes_survive_if_only_the_pod_with_nofailover_has_them(cluster, nofailover_pod):
    primary, lagging = (pod for pod in cluster.settle() if pod is not nofailover_pod)
    with no_write_lost(cluster) as writer:
        cut_off(lagging)
        writer.wait_for_writes()
        assert writer.lost(lagging.admin())
        behind = lagging.admin().info()["master_repl_offset"]
        eventually(lambda: nofailover_pod.report()["server"]["offset"] > behind, "a report of the newer data")
        with lagging.frozen("keeper"):  # its report might otherwise arrive first, and nothing would be refused
            primary.kill("redis")
            primary.erase("data")
            wait_for_log(cluster, f"hands over to {nofailover_pod.name}")
        writer.wait_for_writes()
        assert is_open(lagging)
    assert f"fetch {nofailover_pod.name}" in lagging.log()


@pytest.mark.parametrize("containers", [["redis"], ["agent"], []], ids=["redis", "agent", "pod"])
def test_writes_resume_before_the_killed_primary_returns(cluster, containers):
    primary, *_ = cluster.settle()
    with no_write_lost(cluster) as writer:
        primary.kill(*containers)
        writer.wait_for_writes()


@pytest.mark.parametrize("containers", [["redis"], []], ids=["redis", "pod"])
def test_frozen_primary_is_replaced_and_returns_as_a_replica(cluster, containers):
    primary, *_ = cluster.settle()
    with no_write_lost(cluster) as writer, primary.frozen(*containers):
        writer.wait_for_writes()
    assert not is_open(primary)


def test_primary_that_stalls_within_a_raised_timeout_stays_ready_and_keeps_its_clients(patient_cluster):
    primary, *_ = patient_cluster.settle()
    client = patient_cluster.client()
    connection = client.client_id()
    with primary.frozen("redis"):
        time.sleep(DEFAULT_TIMEOUT_S + FAILOVER_S + 1)
        assert primary.is_ready()
    assert patient_cluster.settle()[0] is primary
    assert client.client_id() == connection


def test_successor_waits_for_a_former_primary_that_stalls_within_a_raised_timeout(patient_cluster):
    primary, first, second = patient_cluster.settle()
    cut_off(first, second)
    patient_cluster.client().set("written before the stall", "kept")
    with primary.frozen("redis"):
        primary.transfer(first)
        time.sleep(DEFAULT_TIMEOUT_S + 1)
    patient_cluster.settle()
    assert patient_cluster.client().get("written before the stall") == "kept"


def test_restart_of_the_keepers_disconnects_no_client(cluster):
    cluster.settle()
    client = cluster.client()
    connection = client.client_id()
    for pod in cluster.pods:
        pod.kill("keeper")
    cluster.settle()
    assert client.client_id() == connection


def test_after_all_pods_restart_the_keepers_wait_for_the_last_primary_and_its_data_returns(cluster):
    primary, first, second = cluster.settle()
    cut_off(first, second)
    cluster.client().set("only on the primary", "kept")
    for pod in first, second, primary:
        pod.kill()
    first.start()
    second.start()
    wait_for_log(cluster, f"waiting for {primary.name},")
    assert not any(is_open(pod) or pod.is_ready() for pod in (first, second))
    cluster.settle()
    assert cluster.client().get("only on the primary") == "kept"


@needs_root
@LOOP_MOUNTS.mark
def test_power_cut_of_all_pods_during_a_rewrite_loses_no_acknowledged_write():
    with tempfile.TemporaryDirectory() as folder, closing(RedisPods(Path(folder))) as cluster:
        for pod in cluster.pods:
            pod.redis_prefix = create_loop_volume(pod.folder / "data")
        primary, *_ = cluster.settle()
        servers = {pod.folder / "data": pod.admin().info()["process_id"] for pod in cluster.pods}
        with no_write_lost(cluster, confirms=False) as writer:
            slow_down_rewrites(primary, 600)
            primary.admin().bgrewriteaof()
            writer.wait_for_writes()
            with discarding_unsynced(servers):
                for pod in cluster.pods:
                    pod.kill("keeper")
                for pod in cluster.pods:
                    pod.kill()
            eventually(lambda: are_detached(servers), "the loop devices to be detached")


def test_confirmed_writes_survive_a_restart_of_all_pods_after_the_promotion_of_a_new_copy(cluster):
    primary, *replicas = cluster.settle()
    with no_write_lost(cluster) as writer:
        for pod in replicas:
            slow_down_rewrites(pod, 3)
            copy_again(pod, primary)
        primary.kill()
        writer.wait_for_writes()
        for pod in replicas:
            pod.kill()


def test_ordinary_rewrite_of_the_file_delays_no_promotion(cluster):
    primary, successor, _ = cluster.settle()
    copied = successor.report()["server"]["offset"]
    cluster.client().set("at least", "one key")
    eventually(lambda: successor.report()["server"]["offset"] > copied, "a report of the write")
    eventually(lambda: successor.admin().info()["aof_rewrite_in_progress"] == 0, "the copy to reach the disk")
    slow_down_rewrites(successor, 600)
    successor.admin().bgrewriteaof()
    try:
        primary.transfer(successor)
        eventually(lambda: is_open(successor), "the promotion")
        assert successor.admin().info()["aof_rewrite_in_progress"] == 1
    finally:
        successor.kill("redis")


def test_person_can_choose_the_data_after_two_servers_have_lost_theirs(cluster):
    primary, survivor, other = cluster.settle()
    assert cluster.client().pipeline(transaction=False).set("chosen", "kept").wait(2, 0).execute() == [True, 2]
    other.kill("keeper", "redis")
    primary.kill("redis")
    for pod in other, primary:
        pod.erase("data")
        pod.start()
    wait_for_log(cluster, "waiting for a person")
    eventually(lambda: not survivor.is_ready(), "the last pod to report that no primary serves")
    assert not any(map(is_open, cluster.pods))
    choice = survivor.folder / "run" / "choose"
    choice.touch()
    cluster.settle()
    assert cluster.client().get("chosen") == "kept"
    assert not choice.exists()


@pytest.mark.parametrize("limit", ["maxmemory", "min-replicas-to-write"])
def test_server_whose_limit_refuses_writes_is_promoted_and_keeps_the_limit(cluster, limit):
    primary, successor, _ = cluster.settle()
    successor.admin().config_set(limit, 1)
    primary.transfer(successor)
    try:
        assert cluster.settle()[0] is successor
        assert successor.admin().config_get(limit) == {limit: "1"}
    finally:
        successor.admin().config_set(limit, 0)


def test_primary_that_cannot_write_its_file_is_replaced(cluster):
    primary, *_ = cluster.settle()
    resource.prlimit(primary.admin().info()["process_id"], resource.RLIMIT_FSIZE, (0, 0))
    with pytest.raises(redis.ConnectionError):
        cluster.client().set("does not fit", "on the volume")
    eventually(lambda: any(map(is_open, cluster.pods)), "a new primary")
    assert not primary.is_ready()
    primary.kill("redis")
    assert cluster.settle()[0] is not primary


def test_successor_that_cannot_write_its_copy_hands_over(cluster):
    primary, successor, _ = cluster.settle()
    cluster.client().pipeline(transaction=False).set("does not fit", os.urandom(100_000)).wait(2, 0).execute()
    resource.prlimit(successor.admin().info()["process_id"], resource.RLIMIT_FSIZE, (50_000, 50_000))
    try:
        copy_again(successor, primary)
        primary.transfer(successor)
        eventually(lambda: "hands over" in successor.log(), "the successor to hand over")
        eventually(lambda: any(map(is_open, cluster.pods)), "a primary")
        assert not is_open(successor)
    finally:
        successor.kill("redis")
    cluster.settle()
    cluster.client().delete("does not fit")


def test_restarted_replica_is_ready_only_when_its_copy_is_on_disk(cluster):
    _, replica, _ = cluster.settle()
    cluster.client().set("at least", "one key")
    replica.kill("keeper", "redis")
    (replica.folder / "redis.log").unlink()
    replica.start("redis")
    eventually(lambda: "Ready to accept" in replica.log("redis"), "Redis to start")
    replica.admin().config_set("rdb-key-save-delay", 1_500_000 // cluster.client().dbsize())
    cluster.settle()
    assert replica.admin().config_set("rdb-key-save-delay", 0)
    assert replica.admin().info()["aof_rewrite_in_progress"] == 0


def test_deleted_keys_stay_deleted_when_a_former_primary_leads_again(cluster):
    primary, successor, _ = cluster.settle()
    cluster.client().set("deleted", "old")
    primary.transfer(successor)
    cluster.settle()
    cluster.client().flushall()
    successor.transfer(primary)
    cluster.settle()
    assert cluster.client().dbsize() == 0


@pytest.mark.parametrize(
    "command",
    [
        "FUNCTION FLUSH",
        "FUNCTION DELETE raftq",
        "FUNCTION RESTORE x FLUSH",
        "REPLICAOF NO ONE",
        "CONFIG SET port 6379",
        "CLIENT KILL TYPE replica",
    ],
)
def test_clients_can_change_neither_the_mark_nor_the_replication(cluster, command):
    cluster.settle()
    with pytest.raises(redis.exceptions.NoPermissionError):
        cluster.client().execute_command(*command.split())


def test_clients_can_list_the_connections(cluster):
    cluster.settle()
    client = cluster.client()
    client.client_setname("worker")
    assert "worker" in [each["name"] for each in client.client_list()]


def test_redis_needs_a_password_and_the_keeper_accepts_no_command(cluster):
    primary, *_ = cluster.settle()
    with pytest.raises(redis.AuthenticationError):
        connect(primary.host, 6379, password="").ping()
    with pytest.raises(urllib.error.HTTPError) as refused:
        primary.request(6381, "/report", {"is_chosen": True})
    assert refused.value.code == 405
