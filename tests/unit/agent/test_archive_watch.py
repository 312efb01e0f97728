"""The agent reports the archives of rolled-back volumes for as long as they exist."""

import asyncio
import contextlib
import os
import shutil
import sys
import threading

import msgspec
import pytest

from raftq_k8s.agent.archive_watch import ArchiveWatch
from raftq_k8s.storage.offline import archive_volume
from raftq_k8s.storage.schema import DATABASE_FILE
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.operators import context_for
from tests.support.waiting import until


def archive(data, name):
    (data / DATABASE_FILE).touch()
    return archive_volume(data, name)


@contextlib.asynccontextmanager
async def watching(data, kubernetes=None):
    watch = ArchiveWatch(data, kubernetes)
    task = asyncio.create_task(watch.run(0.001))
    try:
        await until(lambda: watch.archives)
        yield watch
        assert not task.done()
    finally:
        task.cancel()


async def test_only_archives_of_rolled_back_volumes_are_reported(tmp_path):
    rolled_back = [archive(tmp_path, "i0-rolled-back") for _ in range(2)]
    for name in ("i1-removed", "7f3c-left", "7f3c-before-recovery"):
        archive(tmp_path, name)
    async with watching(tmp_path) as watch:
        assert watch.archives == tuple(map(str, rolled_back))


@pytest.mark.skipif(sys.platform != "linux", reason="other systems reject such a name")
async def test_name_that_is_not_utf8_can_be_sent_as_json(tmp_path):
    folder = archive(tmp_path, "x-rolled-back")
    folder.rename(folder.with_name(os.fsdecode(b"x-rolled-back-pr\xfcfen")))
    async with watching(tmp_path) as watch:
        assert b"x-rolled-back-pr" in msgspec.json.encode(watch.archives)


@pytest.mark.parametrize("remove", [shutil.rmtree, lambda folder: (folder / DATABASE_FILE).unlink()])
async def test_report_ends_when_the_archive_is_deleted_or_moved_back(tmp_path, remove):
    folder = archive(tmp_path, "i0-rolled-back")
    async with watching(tmp_path) as watch:
        remove(folder)
        await until(lambda: not watch.archives)


async def test_archives_are_reported_while_the_disk_hangs(tmp_path, monkeypatch):
    folder = archive(tmp_path, "i0-rolled-back")
    is_hanging, is_repaired = threading.Event(), threading.Event()
    async with watching(tmp_path) as watch:
        monkeypatch.setattr(watch, "_find", lambda: is_hanging.set() or is_repaired.wait(60))
        await until(is_hanging.is_set)
        assert watch.archives == (str(folder),)
        is_repaired.set()


async def test_archive_causes_a_warning_event_about_the_pod(tmp_path):
    folder = archive(tmp_path, "i0-rolled-back")
    async with FakeKubeApi() as api, context_for(api, tmp_path, pod_uid="u0") as context, watching(tmp_path, context):
        await until(lambda: api.events)
    [event] = api.events.values()
    assert (event["type"], event["reason"]) == ("Warning", "RolledBackVolumeArchived")
    assert [event["involvedObject"][key] for key in ("kind", "name", "uid")] == ["Pod", "raftq-0", "u0"]
    assert str(folder) in event["message"]
