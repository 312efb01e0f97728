"""The simulated disk keeps the storage contract, and guarantees nothing beyond it."""

import pytest

from raftq_k8s.node.actions import VolumeData, VolumeRead, WriteReceipt
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.output import LoadChunk, LoadEntries
from raftq_k8s.raft.persistence import Receipt, Write
from raftq_k8s.raft.types import Index, MemberId, Term
from raftq_k8s.storage.volume import VolumeUnusable
from simulator.determinism import EventRecorder, SimulationRng
from simulator.disk import SimulatedDisk


class Process:
    def __init__(self, seed: int = 1) -> None:
        self.ended: list[WriteReceipt] = []
        self.found: list[VolumeData] = []
        self.failed = False
        self.events = EventRecorder()
        self.disk = SimulatedDisk(MemberId("n0"), self.events, SimulationRng(seed), self)
        self.disk.open(1)

    def written(self, boot: int, written: WriteReceipt) -> None:
        self.ended.append(written)

    def loaded(self, boot: int, load: VolumeRead, loaded: VolumeData) -> None:
        self.found.append(loaded)

    def write_failed(self, boot: int) -> None:
        self.failed = True

    def write(self, *indices: int) -> None:
        for index in indices:
            entry = Entry(Index(index), Term(1), EntryKind.COMMAND, b"%d" % index)
            self.disk.write(Receipt(index), Write(entries=(entry,)))


def test_writes_complete_later_and_in_order() -> None:
    process = Process()
    process.write(1, 2, 3)
    assert not process.ended
    assert not process.disk.contents.entries
    process.events.run_until(100.0)
    assert process.ended == [1, 2, 3]
    assert [entry.index for entry in process.disk.contents.entries] == [1, 2, 3]


def test_load_completes_later_and_sees_earlier_writes() -> None:
    process = Process()
    process.write(1, 2)
    process.disk.load(LoadEntries(Index(1), Index(9), 1 << 20))
    process.disk.load(LoadChunk(MemberId("n1"), Index(1), 0, 1))
    process.write(3)
    assert not process.found
    process.events.run_until(100.0)
    assert process.found == [tuple(process.disk.contents.entries[:2]), None]
    assert process.ended == [1, 2, 3]


def test_crash_keeps_a_prefix_of_pending_writes() -> None:
    kept = set()
    for seed in range(40):
        process = Process(seed)
        process.write(1, 2, 3)
        process.disk.crash()
        process.events.run_until(100.0)
        assert not process.ended
        indices = [entry.index for entry in process.disk.open(2).entries]
        assert indices == list(range(1, len(indices) + 1))
        kept.add(len(indices))
    assert kept == {0, 1, 2, 3}


def test_write_before_restart_never_completes_after_it() -> None:
    process = Process()
    process.write(1)
    process.disk.crash()
    process.disk.open(2)
    process.write(2) if process.disk.contents.entries else process.write(1)
    process.events.run_until(100.0)
    assert len(process.ended) == 1


def test_full_disk_fails_writes_and_opens_again_when_there_is_space() -> None:
    process = Process()
    process.disk.full = True
    process.write(1)
    process.events.run_until(100.0)
    assert process.failed
    assert not process.ended
    with pytest.raises(VolumeUnusable):
        process.disk.open(2)
    process.disk.crash()
    process.disk.repair()
    assert process.disk.open(2).generation == 2


def test_wiped_volume_is_another_incarnation() -> None:
    process = Process()
    before = process.disk.incarnation
    process.write(1)
    process.events.run_until(100.0)
    process.disk.crash()
    process.disk.wipe()
    restored = process.disk.open(2)
    assert restored.incarnation != before
    assert restored.generation == 1
    assert not restored.entries
