"""The hook `application_file` with real files."""

import asyncio
import errno
import json
import os
import time

import pytest

from raftq_k8s.features.application.file_hook import FileHook, is_mount_point
from raftq_k8s.features.application.hooks import HookFailed, RoleNotice
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.util.boottime import boottime

NOTICE = RoleNotice("leader", 7, "raftq-0", "raftq-0", "raftq-0:7480")
AWAY = RoleNotice("follower", 8, "raftq-0", None, None)


def file_hook(path, stop_timeout=1000.0):
    return FileHook(path, stop_timeout, lambda term: None)


def lease(for_ms):
    return LeaseDeadlines(7, boottime() + for_ms / 2, boottime() + for_ms)


async def test_file_names_the_leader_and_the_end_of_its_lease(tmp_path):
    path = tmp_path / "leader.json"
    hook = file_hook(path)
    before = time.time()
    await hook.start(NOTICE, lease(500))
    said = json.loads(path.read_text())
    assert (said["role"], said["term"], said["leader"]) == ("leader", 7, "raftq-0")
    assert before + 0.49 <= said["valid_until"] <= time.time() + 0.51
    await hook.stop(AWAY)
    said = json.loads(path.read_text())
    assert (said["role"], said["term"], said["leader"], said["valid_until"]) == ("follower", 8, None, None)
    assert [each.name for each in tmp_path.iterdir()] == ["leader.json"]


async def test_application_has_stopped_when_the_latest_lease_has_expired(tmp_path):
    hook = file_hook(tmp_path / "leader.json")
    await hook.start(NOTICE, lease(100))
    await hook.renew(NOTICE, promised := lease(300))
    await hook.stop(AWAY)
    await hook.wait_stopped()
    assert boottime() >= promised.kill_at


async def test_lease_of_a_previous_process_is_waited_for(tmp_path):
    path = tmp_path / "leader.json"
    await file_hook(path).start(NOTICE, promised := lease(200))
    await file_hook(path).wait_stopped()
    assert boottime() >= promised.kill_at
    await file_hook(path).start(NOTICE, lease(1e9))  # a time from before the machine was rebooted
    async with asyncio.timeout(30):
        await file_hook(path, 100.0).wait_stopped()


async def test_unwritable_file_fails(tmp_path):
    hook = file_hook(tmp_path / "leader.json")
    (tmp_path / "leader.json").mkdir()
    with pytest.raises(HookFailed, match=os.strerror(errno.EISDIR)):
        await hook.start(NOTICE, lease(500))


def member(name, role="follower"):
    return RoleNotice(role, 7, name, None, None)


async def test_nobody_leads_by_a_file_that_two_members_write(tmp_path):
    path = tmp_path / "leader.json"
    one, other = file_hook(path), file_hook(path)
    await one.stop(member("raftq-0"))
    await other.stop(member("raftq-1"))
    for hook, name, another in (one, "raftq-0", "raftq-1"), (other, "raftq-1", "raftq-0"):
        with pytest.raises(HookFailed, match=another):
            await hook.start(member(name, "leader"), lease(500))
        assert json.loads(path.read_text())["role"] == "follower"


async def test_leader_stops_when_another_member_begins_to_write_its_file(tmp_path):
    path, expired = tmp_path / "leader.json", []
    leader = FileHook(path, 1000.0, expired.append)
    await leader.start(NOTICE, lease(60_000))
    await file_hook(path).stop(member("raftq-1"))
    with pytest.raises(HookFailed, match="raftq-1"):
        await leader.renew(NOTICE, lease(60_000))
    assert json.loads(path.read_text())["role"] == "follower"
    assert expired == [7]


async def test_file_left_by_another_member_is_taken_over(tmp_path):
    path = tmp_path / "leader.json"
    await file_hook(path).stop(member("raftq-1"))
    hook = file_hook(path)
    await hook.start(NOTICE, lease(500))
    await hook.renew(NOTICE, lease(500))
    assert json.loads(path.read_text())["member"] == "raftq-0"


async def test_application_counts_as_ended_when_its_lease_was_not_renewed_in_time(tmp_path):
    path, expired = tmp_path / "leader.json", []
    hook = FileHook(path, 1000.0, expired.append)
    await hook.start(NOTICE, lease(0))
    path.unlink()
    path.mkdir()
    with pytest.raises(HookFailed, match=os.strerror(errno.EISDIR)):
        await hook.renew(NOTICE, lease(500))
    assert expired == [7]


def test_mounted_file_is_found_among_the_mounts(tmp_path):
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "24 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
        f"99 24 8:1 /leader {tmp_path}/my\\040leader.json rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
    )
    assert is_mount_point(tmp_path / "my leader.json", mounts)
    assert not is_mount_point(tmp_path / "leader.json", mounts)
