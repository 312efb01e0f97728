"""The probe of an idle volume, and the time for which a volume reports that it has waited."""

import errno
import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftq_k8s.storage import sqlite
from raftq_k8s.storage.database import Database, OperationTimer
from raftq_k8s.storage.integrity import WatermarkFile
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import WriteFailed
from tests.support.raft.faulty_disk import FaultyDisk
from tests.support.raft.volume_contents import MEMBER, entries, log, restored, wait_for_watermark
from tests.support.waiting import eventually


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("raftq_k8s.storage.database.time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.fixture
def probed(tmp_path, monkeypatch, clock):
    """A volume whose probes take one second by `clock`. `waits_s` has the reported wait at the end of each."""

    def sync(watermark):
        clock.now += 1
        probed.waits_s.append(probed.volume.disk_wait_s)
        if code := probed.errno:
            raise OSError(code, os.strerror(code))

    probed = SimpleNamespace(volume=SqliteVolume(tmp_path, MEMBER, probe_interval_s=0.005), waits_s=[], errno=0)
    monkeypatch.setattr(WatermarkFile, "sync", sync)
    with closing(probed.volume):
        yield probed


@pytest.mark.parametrize(
    ("code", "waits_s"), [(0, [1, 1, 1]), (errno.ENOSPC, [1, 1, 1]), (errno.EIO, [1, 2, 3]), (errno.EROFS, [1, 2, 3])]
)
def test_failed_probes_add_up_to_a_stall_unless_the_disk_is_full(probed, code, waits_s):
    probed.errno = code
    probed.volume.open()
    eventually(lambda: len(probed.waits_s) >= 3)
    assert probed.waits_s[:3] == waits_s


def test_failed_probes_are_logged_once_and_lose_nothing(probed, tmp_path, caplog):
    probed.errno = errno.EIO
    probed.volume.open()
    eventually(lambda: len(probed.waits_s) >= 3)
    probed.errno = 0
    eventually(lambda: probed.volume.disk_wait_s == 0)
    probed.volume.write(log(1, 2)).result()
    probed.volume.close()
    assert restored(tmp_path).entries == [*entries(1, 2)]
    assert caplog.text.count(os.strerror(errno.EIO)) == 1


def test_probe_writes_and_then_syncs(tmp_path, monkeypatch):
    """The sync of an unchanged file would return without reaching the disk."""
    calls, pwrite = [], os.pwrite

    def recorded_pwrite(descriptor, data, offset):
        calls.append(("write", descriptor))
        return pwrite(descriptor, data, offset)

    with closing(Database(tmp_path, MEMBER)) as database, monkeypatch.context() as patched:
        database.restore()
        patched.setattr(os, "pwrite", recorded_pwrite)
        patched.setattr(os, "fsync", lambda descriptor: calls.append(("sync", descriptor)))
        database.probe()
    assert [name for name, _ in calls] == ["write", "sync"]
    assert len({descriptor for _, descriptor in calls}) == 1


def test_successful_write_ends_the_stall_of_failed_probes(probed, monkeypatch, clock):
    """Writes postpone the probe, so a busy volume cannot wait for one that succeeds."""
    schedule = SimpleNamespace(now=0.0)
    monkeypatch.setattr(sqlite, "time", SimpleNamespace(monotonic=lambda: schedule.now))
    probed.errno = errno.EIO
    probed.volume.open()
    wait_for_watermark(probed.volume)
    schedule.now += 1
    eventually(lambda: probed.volume.disk_wait_s > 0)
    probed.volume.write(log(1, 1)).result(timeout=10)
    wait_for_watermark(probed.volume)
    assert probed.volume.disk_wait_s == 0


def test_volume_opens_again_although_a_probe_was_due_after_a_failed_write(tmp_path, monkeypatch):
    """A probe would record the entries of the failed write in the watermark, and they would count as lost."""
    disk = FaultyDisk(monkeypatch)
    with closing(SqliteVolume(tmp_path, MEMBER, probe_interval_s=0)) as volume:
        volume.open()
        disk.read_only = True
        with pytest.raises(WriteFailed):
            volume.write(log(1, 1)).result(timeout=10)
    disk.read_only = False
    assert restored(tmp_path).entries == []


def test_reads_do_not_postpone_the_probe(probed):
    probed.volume.open()
    eventually(lambda: probed.volume.read_snapshot(1, 0, 1).result() is None and probed.waits_s, every_s=0)


def test_each_transaction_is_timed_separately(tmp_path, monkeypatch, clock):
    timer, waits_s = OperationTimer(), []

    def execute(database, statements):
        clock.now += 3
        waits_s.append(timer.wait_s)

    with closing(Database(tmp_path, MEMBER, timer=timer)) as database:
        database.restore()
        monkeypatch.setattr(Database, "_execute", execute)
        database.commit([log(1, 1)])
        database.commit([log(2, 2)])
    assert waits_s == [3, 3]
