"""Records that a process leaves on its volume, and what the next one does with them."""

import os
from contextlib import closing
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftq_k8s.agent import startup_tasks
from raftq_k8s.agent.startup_tasks import FencedKind, FencedVolume, has_leader, run_startup_tasks
from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.persistence import Restored, Write
from raftq_k8s.raft.types import ClusterId, Incarnation, MemberId, Term
from raftq_k8s.storage import offline
from raftq_k8s.storage.permissions import VolumeAccessDenied
from raftq_k8s.storage.sqlite import SqliteVolume

ME = MemberId("raftq-0")
HERE = ClusterId("7f3c")
OTHERS = ("a:7480", "b:7480")


async def with_leader(cluster: ClusterId, others: tuple[str, ...]) -> bool:
    return (cluster, others) == (HERE, OTHERS)


async def without_leader(cluster: ClusterId, others: tuple[str, ...]) -> bool:
    return False


def opened(data: Path) -> Restored:
    with closing(SqliteVolume(data, ME)) as volume:
        return volume.open()


def files(data: Path) -> list[Path]:
    return list(data.iterdir())


def fence(data: Path, kind: FencedKind) -> Incarnation:
    """A used volume whose member was then rejected by its peers."""
    incarnation = opened(data).incarnation
    startup_tasks.write_fenced_volume(data, FencedVolume(kind, HERE, incarnation, OTHERS))
    return incarnation


async def test_volume_of_a_removed_member_is_archived(tmp_path: Path) -> None:
    removed = fence(tmp_path, "removed")
    await run_startup_tasks(tmp_path, without_leader)
    assert opened(tmp_path).incarnation != removed
    assert opened(tmp_path / "archive" / f"{removed}-removed").incarnation == removed
    assert not (tmp_path / "raftq.fenced").exists()


async def test_interrupted_archiving_is_finished(tmp_path: Path) -> None:
    """Otherwise a volume would be opened that was moved only in part."""
    archived = opened(tmp_path).incarnation
    offline._start_move(tmp_path, "before-the-crash")
    await run_startup_tasks(tmp_path, without_leader)
    assert opened(tmp_path / "archive" / "before-the-crash").incarnation == archived


async def test_only_the_last_volume_of_a_removed_member_is_kept(tmp_path: Path) -> None:
    (tmp_path / "archive" / "7f3c-before-recovery").mkdir(parents=True)
    for _ in range(2):
        removed = fence(tmp_path, "removed")
        await run_startup_tasks(tmp_path, without_leader)
    kept = {folder.name for folder in files(tmp_path / "archive")}
    assert kept == {"7f3c-before-recovery", f"{removed}-removed"}


async def test_volume_is_archived_once(tmp_path: Path) -> None:
    fence(tmp_path, "removed")
    await run_startup_tasks(tmp_path, without_leader)
    fresh = opened(tmp_path).incarnation
    await run_startup_tasks(tmp_path, without_leader)
    assert opened(tmp_path).incarnation == fresh


async def test_rolled_back_volume_is_kept_until_the_cluster_has_a_leader(tmp_path: Path) -> None:
    rolled_back = fence(tmp_path, "rolled-back")
    earlier = tmp_path / "archive" / "i0-removed"
    earlier.mkdir(parents=True)
    assert await run_startup_tasks(tmp_path, without_leader)
    assert opened(tmp_path).incarnation == rolled_back
    assert not await run_startup_tasks(tmp_path, with_leader)
    assert opened(tmp_path).incarnation != rolled_back
    assert earlier.exists()


async def test_fencing_record_of_another_volume_is_removed(tmp_path: Path) -> None:
    fence(tmp_path, "removed")
    for file in files(tmp_path):
        if file.name != "raftq.fenced":
            file.unlink()
    fresh = opened(tmp_path).incarnation
    await run_startup_tasks(tmp_path, with_leader)
    assert opened(tmp_path).incarnation == fresh
    assert not (tmp_path / "raftq.fenced").exists()


@pytest.mark.parametrize(("cluster", "is_archived"), [(HERE, True), (ClusterId("recovered"), False)])
async def test_fencing_record_counts_only_for_its_own_cluster(tmp_path: Path, cluster, is_archived) -> None:
    """Releases up to 0.12.1 left the record on a recovered volume."""
    rolled_back = fence(tmp_path, "rolled-back")
    with closing(SqliteVolume(tmp_path, ME)) as volume:
        volume.open()
        volume.write(Write(bootstrap_record=BootstrapRecord(cluster, (Member(ME, rolled_back),), Term(1)))).result()
    await run_startup_tasks(tmp_path, with_leader)
    assert (opened(tmp_path).incarnation != rolled_back) == is_archived
    assert not (tmp_path / "raftq.fenced").exists()


async def test_damaged_fencing_record_is_ignored(tmp_path: Path) -> None:
    removed = fence(tmp_path, "removed")
    (tmp_path / "raftq.fenced").write_bytes(b'{"kind": "rem')
    await run_startup_tasks(tmp_path, with_leader)
    assert opened(tmp_path).incarnation == removed


async def test_empty_volume_needs_no_task(tmp_path: Path) -> None:
    await run_startup_tasks(tmp_path, with_leader)
    assert files(tmp_path) == []


async def test_volume_without_access_is_left_as_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fence(tmp_path, "removed")
    before = files(tmp_path)
    monkeypatch.setattr(os, "access", lambda *_: False)  # root may read and write everything
    with pytest.raises(VolumeAccessDenied):
        await run_startup_tasks(tmp_path, with_leader)
    assert files(tmp_path) == before


def test_join_restriction_is_kept_until_it_is_removed(tmp_path: Path) -> None:
    assert startup_tasks.read_join_restriction(tmp_path) is None
    startup_tasks.restrict_join(tmp_path, HERE)
    assert startup_tasks.read_join_restriction(tmp_path) == HERE
    startup_tasks.allow_any_join(tmp_path)
    assert startup_tasks.read_join_restriction(tmp_path) is None


def test_recovery_record_is_kept(tmp_path: Path) -> None:
    assert startup_tasks.read_recovery_record(tmp_path) is None
    recovered = RecoveryRecord(ClusterId("new"), recovered_from=HERE)
    startup_tasks.write_recovery_record(tmp_path, recovered)
    assert startup_tasks.read_recovery_record(tmp_path) == recovered
    (tmp_path / "raftq.recovered").write_bytes(b'{"cluster":')
    assert startup_tasks.read_recovery_record(tmp_path) is None


# -------------------------------------------------------------------------------------------------------- quorum probe


def status_server(status: dict[str, object]) -> TestServer:
    """Context manager for an HTTP server that reports this status."""

    async def get_status(request: web.Request) -> web.Response:
        return web.json_response(status)

    app = web.Application()
    app.router.add_get("/v1/status", get_status)
    return TestServer(app, host="127.0.0.1")


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"cluster": HERE, "established": True, "quorum_left_ms": 200.0, "more": 1}, True),
        ({"cluster": HERE, "established": True, "quorum_left_ms": 0.0}, False),
        ({"cluster": HERE, "established": False, "quorum_left_ms": 200.0}, False),
        ({"cluster": "other", "established": True, "quorum_left_ms": 200.0}, False),
        ({"problem": "no token"}, False),
    ],
)
async def test_has_leader_needs_a_quorum_in_the_same_cluster(status: dict[str, object], expected: bool) -> None:
    async with status_server(status) as server:
        assert await has_leader(HERE, ("127.0.0.1:1", f"127.0.0.1:{server.port}"), peers=None) is expected


async def test_has_leader_asks_the_leader_that_a_follower_names() -> None:
    leader = {"cluster": HERE, "established": True, "quorum_left_ms": 100.0}
    async with status_server(leader) as leading:
        follower = {**leader, "established": False, "quorum_left_ms": 0.0, "leader_http": f"127.0.0.1:{leading.port}"}
        async with status_server(follower) as following:
            assert await has_leader(HERE, (f"127.0.0.1:{following.port}",), peers=None)


async def test_has_leader_without_a_response() -> None:
    assert await has_leader(HERE, ("127.0.0.1:1",), peers=None) is False
    assert await has_leader(HERE, (), peers=None) is False
