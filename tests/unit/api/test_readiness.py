"""When a member counts as ready, and what it says while it does not."""

from collections.abc import Callable

import pytest

from raftq_k8s.api.readiness import Readiness
from raftq_k8s.kube.errors import KubeUnreachable
from tests.support.api.fake_raftq import OTHER, FakeRaftq


class Cluster:
    """What the Kubernetes API returns: the pods that are ready and have the leader label."""

    def __init__(self) -> None:
        self.ready_leaders: tuple[str, ...] = ()
        self.responds = True
        self.requests = 0

    async def list_ready_leaders(self) -> tuple[str, ...]:
        self.requests += 1
        if not self.responds:
            raise KubeUnreachable("no response in time")
        return self.ready_leaders


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


@pytest.fixture
def readiness(raftq: FakeRaftq, cluster: Cluster) -> Readiness:
    """Of a member that restarted a minute ago and finds no leader."""
    raftq.set_status(caught_up=False, leader=None, established=False, connected=(), leaderless_ms=60_000.0)
    return Readiness(raftq, cluster.list_ready_leaders)


async def test_member_without_leader_is_ready_after_a_minute(
    raftq: FakeRaftq, readiness: Readiness, snapshot: Callable[..., None]
) -> None:
    await readiness.check()
    assert readiness.unready_reason() is None
    raftq.set_status(leaderless_ms=59_999.0)
    snapshot(readiness.unready_reason())


async def test_member_without_leader_is_ready_only_with_its_document(
    raftq: FakeRaftq, readiness: Readiness, caplog: pytest.LogCaptureFixture
) -> None:
    raftq.set_status(snapshot_index=9, applied_index=0)
    await readiness.check()
    reason = readiness.unready_reason()
    assert reason is not None
    assert reason in caplog.text
    raftq.set_status(applied_index=9)
    assert readiness.unready_reason() is None


async def test_missing_voters_are_named(
    raftq: FakeRaftq, readiness: Readiness, caplog: pytest.LogCaptureFixture, snapshot: Callable[..., None]
) -> None:
    """As when one pod is started on the volumes of three."""
    raftq.set_status(leaderless_ms=12_000.0)
    await readiness.check()
    [logged] = caplog.messages
    for message in logged, str(readiness.unready_reason()):
        assert "raftq-1" in message
        assert "raftq-2" in message
        snapshot(message)


async def test_removed_member_logs_its_removal_instead_of_missing_connections(
    raftq: FakeRaftq, readiness: Readiness, caplog: pytest.LogCaptureFixture
) -> None:
    raftq.set_status(fenced="removed", waiting_for="raftq-0 was removed")
    await readiness.check()
    assert caplog.messages == [readiness.unready_reason()]


async def test_member_that_cannot_join_a_leader_stays_unready(
    readiness: Readiness, cluster: Cluster, snapshot: Callable[..., None]
) -> None:
    cluster.ready_leaders = ("raftq-1",)
    await readiness.check()
    snapshot(readiness.unready_reason())
    cluster.ready_leaders = ()
    for _ in range(3):
        assert readiness.unready_reason() is not None, "the others may just change their leader"
        await readiness.check()
    assert readiness.unready_reason() is None


async def test_change_of_the_leader_at_the_end_of_the_minute_makes_no_member_ready(
    raftq: FakeRaftq, readiness: Readiness, cluster: Cluster, snapshot: Callable[..., None]
) -> None:
    for leaderless_ms, leaders in ((55_000.0, ("raftq-1",)), (60_000.0, ())):
        raftq.set_status(leaderless_ms=leaderless_ms)
        cluster.ready_leaders = leaders
        await readiness.check()
    snapshot(readiness.unready_reason())


async def test_member_without_leader_stays_unready_until_the_api_responds(
    readiness: Readiness, cluster: Cluster, snapshot: Callable[..., None]
) -> None:
    cluster.responds = False
    await readiness.check()
    snapshot(readiness.unready_reason())


async def test_outside_of_kubernetes_no_other_pod_is_asked_for(raftq: FakeRaftq, readiness: Readiness) -> None:
    assert readiness.unready_reason() is not None
    assert Readiness(raftq).unready_reason() is None


@pytest.mark.parametrize("status", [{"leaderless_ms": 44_000.0}, {"caught_up": True}, {"cluster": None}], ids=str)
async def test_api_is_asked_only_when_its_response_decides(
    raftq: FakeRaftq, readiness: Readiness, cluster: Cluster, status: dict[str, object]
) -> None:
    raftq.set_status(**status)
    await readiness.check()
    assert cluster.requests == 0


async def test_member_behind_its_leader_is_not_ready(
    raftq: FakeRaftq, readiness: Readiness, snapshot: Callable[..., None]
) -> None:
    raftq.set_status(leader=OTHER, leaderless_ms=0.0)
    assert OTHER in str(readiness.unready_reason())
    snapshot(readiness.unready_reason())


async def test_leader_beside_another_cluster_stays_ready_and_logs_an_error(
    raftq: FakeRaftq, caplog: pytest.LogCaptureFixture
) -> None:
    raftq.set_status(other_clusters={OTHER: "91ab"})
    readiness = Readiness(raftq)
    await readiness.check()
    await readiness.check()
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert all(name in caplog.text for name in ("raftq-0", "raftq-7f3c", "raftq-1", "91ab"))
    assert readiness.unready_reason() is None


async def test_member_without_leader_stays_unready_beside_another_cluster(
    raftq: FakeRaftq, readiness: Readiness, snapshot: Callable[..., None]
) -> None:
    """It has an old volume, and a backup was restored for another member."""
    await readiness.check()
    raftq.set_status(other_clusters={OTHER: "91ab"})
    assert "91ab" in str(readiness.unready_reason())
    snapshot(readiness.unready_reason())


async def test_failed_node_is_not_ready(raftq: FakeRaftq, readiness: Readiness, snapshot: Callable[..., None]) -> None:
    await readiness.check()
    raftq.failure.set_exception(OSError("the disk is gone"))
    raftq.failure.exception()
    snapshot(readiness.unready_reason())
