"""The probe of an idle volume, and the time for which a volume reports that it has waited."""

import errno
import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftq_k8s.storage import operation_timer
from raftq_k8s.storage.database import Database
from raftq_k8s.storage.integrity import WatermarkFile
from raftq_k8s.storage.operation_timer import OperationTimer
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support.raft.volume_contents import MEMBER, entries, log, restored
from tests.support.waiting import eventually


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(operation_timer, "time", SimpleNamespace(monotonic=lambda: clock.now))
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
