"""A volume with lost or changed data is rejected with a clear message, and never used."""

import random
import shutil
import sqlite3
import threading
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.types import Index
from raftq_k8s.storage import integrity
from raftq_k8s.storage.database import Database
from raftq_k8s.storage.integrity import BatchNumber, Checksum, DurablePosition, WatermarkFile
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable
from tests.support.raft.volume_contents import (
    BOOTSTRAP_RECORD,
    MEMBER,
    PEERS,
    VOTED,
    chunk,
    compaction,
    entries,
    log,
    metadata,
    restored,
    snapshot,
    wait_for_watermark,
    write,
)


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    """A closed volume with a bootstrap record, a vote and six runs of entries up to index 9."""
    directory = tmp_path / "volume"
    directory.mkdir()
    write(
        directory,
        Write(bootstrap_record=BOOTSTRAP_RECORD),
        log(1, 3),
        log(4, 4),
        log(5, 8),
        log(7, 7, 2),
        log(8, 9, 2),
        Write(None, VOTED),
    )
    return directory


@pytest.fixture
def compacted_volume(tmp_path: Path) -> Path:
    """A closed volume whose log begins after index 5, inside a run, with one complete and one incomplete snapshot."""
    directory = tmp_path / "volume"
    directory.mkdir()
    chunks = (chunk(6, 0, b"abc"), chunk(6, 3, b"defg"), chunk(6, 7, b"hij"))
    write(directory, Write(bootstrap_record=BOOTSTRAP_RECORD), log(1, 3), log(4, 4), log(5, 8), log(9, 9, 2))
    write(
        directory, *chunks, Write(finalized_snapshot=metadata(6, b"abcdefghij")), compaction(5), chunk(8, 0, b"begun")
    )
    return directory


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ("UPDATE entries SET run = zeroblob(length(run)) WHERE first = 4", "damaged: its log after index 3"),
        ("UPDATE entries SET run = CAST(run || x'00' AS BLOB) WHERE first = 8", "damaged: its log after index 7"),
        ("UPDATE entries SET run = 'text' WHERE first = 4", "damaged: its log after index 3"),
        ("UPDATE entries SET batch = batch + 1 WHERE first = 4", "damaged: its log after index 3"),
        ("UPDATE entries SET batch = -1 WHERE first = 4", "damaged: its log after index 3"),
        ("UPDATE entries SET checksum = checksum + 1 WHERE first = 5", "damaged: its log after index 4"),
        ("UPDATE entries SET first = 10 WHERE first = 8", "damaged: its log after index 7"),
        ("DELETE FROM entries WHERE first = 4", "damaged: its log after index 3"),
        ("DELETE FROM entries WHERE first = 1", "damaged: its log after index 0"),
        ("DELETE FROM entries WHERE first = 8", "lost"),
        ("DELETE FROM entries", "lost"),
        ("UPDATE hard_state SET state = zeroblob(length(state))", "damaged: its term and vote"),
        ("UPDATE hard_state SET batch = batch + 1", "damaged: its term and vote"),
        ("DELETE FROM hard_state", "damaged: its term and vote"),
        ("UPDATE known_processes SET batch = batch + 1", "damaged: its list of peers"),
        ("UPDATE identity SET generation = generation - 1", "damaged: its identity"),
        ("UPDATE identity SET incarnation = 'another'", "damaged: its identity"),
        ("UPDATE identity SET bootstrap_record = NULL", "damaged: its identity"),
        ("DELETE FROM identity", "damaged: its identity"),
        ("DROP TABLE entries", "no such table"),
    ],
)
def test_53_changed_record_is_refused(volume: Path, change: str, complaint: str) -> None:
    with closing(sqlite3.connect(volume / "raftq.sqlite")) as connection:
        assert connection.execute(change).rowcount != 0
        connection.commit()
    with pytest.raises(VolumeUnusable, match=complaint) as refusal:
        restored(volume)
    assert str(volume) in str(refusal.value)


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ("UPDATE log_base SET state = zeroblob(length(state))", "damaged: where its log begins"),
        ("UPDATE log_base SET batch = batch + 1", "damaged: where its log begins"),
        ("DELETE FROM log_base", "damaged: where its log begins"),
        ("DELETE FROM entries WHERE first = 5", "damaged: its log after index 4"),
        ("DELETE FROM entries WHERE first > 4", "damaged: its log after index 4"),
        ("DELETE FROM entries WHERE first > 5", "lost"),
        ("UPDATE entries SET summary = zeroblob(length(summary)) WHERE first = 5", "damaged: its log after index 4"),
        ("UPDATE entries SET summary = 'text' WHERE first = 9", "damaged: its log after index 8"),
        ("UPDATE entries SET run = zeroblob(length(run)) WHERE first = 5", "damaged: its log after index 4"),
        ("UPDATE snapshot_chunks SET data = zeroblob(4) WHERE offset = 3", "damaged: its snapshot at index 6"),
        ("UPDATE snapshot_chunks SET data = 'defg' WHERE offset = 3", "damaged: its snapshot at index 6"),
        ("UPDATE snapshot_chunks SET data = zeroblob(2) WHERE offset = 7", "damaged: its snapshot at index 6"),
        ("UPDATE snapshot_chunks SET offset = 8 WHERE offset = 7", "damaged: its snapshot at index 6"),
        ("DELETE FROM snapshot_chunks WHERE offset = 7", "damaged: its snapshot at index 6"),
        ("DELETE FROM snapshot_chunks", "damaged: its snapshot at index 6"),
    ],
)
def test_changed_log_base_or_snapshot_is_refused(compacted_volume: Path, change: str, complaint: str) -> None:
    with closing(sqlite3.connect(compacted_volume / "raftq.sqlite")) as connection:
        assert connection.execute(change).rowcount != 0
        connection.commit()
    with pytest.raises(VolumeUnusable, match=f"{complaint}.*move the volume's files away"):
        restored(compacted_volume)


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE entries SET run = zeroblob(9) WHERE first <= 4",
        "DELETE FROM entries WHERE first <= 4",
        "UPDATE snapshot_chunks SET data = zeroblob(9) WHERE snapshot = 2",
        "DELETE FROM snapshot_chunks WHERE snapshot = 2",
    ],
)
def test_damaged_garbage_is_ignored(compacted_volume: Path, change: str) -> None:
    with closing(sqlite3.connect(compacted_volume / "raftq.sqlite")) as connection:
        connection.execute(change)
        connection.commit()
    found = restored(compacted_volume)
    assert (found.base, found.snapshot) == (5, metadata(6, b"abcdefghij"))
    assert found.entries == [*entries(6, 8), *entries(9, 9, 2)]


def test_lost_compaction_is_detected(tmp_path: Path) -> None:
    original = tmp_path / "original"
    original.mkdir()
    write(original, log(1, 9), snapshot(9, b"state"))
    with closing(SqliteVolume(original, MEMBER)) as volume:
        volume.open()
        volume.write(compaction(5)).result(timeout=10)
        wait_for_watermark(volume)
        robbed = copy_of(original, "robbed")
    (robbed / "raftq.sqlite-wal").unlink()
    with pytest.raises(VolumeUnusable, match="has lost data that was on stable storage"):
        restored(robbed)


def test_lost_chunks_of_incomplete_snapshot_are_no_loss(tmp_path: Path) -> None:
    original = tmp_path / "original"
    original.mkdir()
    write(original, log(1, 9))
    with closing(SqliteVolume(original, MEMBER)) as volume:
        volume.open()
        volume.write(log(10, 10)).result(timeout=10)
        before = (original / "raftq.sqlite-wal").read_bytes()
        volume.write(chunk(9, 0, b"begun")).result(timeout=10)
        wait_for_watermark(volume)
        robbed = copy_of(original, "robbed")
    (robbed / "raftq.sqlite-wal").write_bytes(before)
    assert restored(robbed).entries == [*entries(1, 10)]


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ("UPDATE entries SET run = zeroblob(length(run)) WHERE first = 5", "its log after index 4"),
        ("UPDATE snapshot_chunks SET data = zeroblob(4) WHERE offset = 3", "its snapshot at index 6"),
    ],
)
def test_53_damage_during_operation_is_not_served(
    compacted_volume: Path, change: str, complaint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing more is written to such a disk, either."""

    damaged = threading.Event()

    def damage(store: Database, steps: int = 1) -> None:
        store._connection.execute(change)
        damaged.set()

    monkeypatch.setattr(Database, "delete_garbage", damage)
    with closing(SqliteVolume(compacted_volume, MEMBER)) as volume:
        volume.open()
        volume.write(Write(hard_state=VOTED)).result(timeout=10)
        assert damaged.wait(10)
        reads = {
            "its log after index 4": lambda: volume.load(Index(6), Index(9), 999),
            "its snapshot at index 6": lambda: volume.read_snapshot(Index(6), 0, 999),
        }
        with pytest.raises(VolumeUnusable, match=complaint):
            reads[complaint]().result(timeout=10)
        with pytest.raises(VolumeUnusable, match=complaint):
            volume.write(log(10, 10)).result(timeout=10)


@pytest.mark.slow
def test_53_flipped_bits_never_change_restored_state(volume: Path) -> None:
    """Either the volume is refused, or the flipped bit is in a byte that is not used."""
    database = volume / "raftq.sqlite"
    sound, metadata = database.read_bytes(), (volume / "raftq.watermark").read_bytes()
    rng = random.Random(3)
    used = [at for at, byte in enumerate(sound) if byte]
    refused = 0
    for _ in range(300):
        at = rng.choice(used)
        database.write_bytes(sound[:at] + bytes([sound[at] ^ 1 << rng.randrange(8)]) + sound[at + 1 :])
        (volume / "raftq.watermark").write_bytes(metadata)
        try:
            found = restored(volume)
        except VolumeUnusable:
            refused += 1
        else:
            assert (found.bootstrap_record, found.hard_state) == (BOOTSTRAP_RECORD, VOTED)
            assert found.entries == [*entries(1, 6), *entries(7, 7, 2), *entries(8, 9, 2)]
        for leftover in volume.glob("raftq.sqlite-*"):
            leftover.unlink()
    assert refused > 100


def copy_of(directory: Path, name: str) -> Path:
    return Path(shutil.copytree(directory, directory.parent / name))


@pytest.mark.parametrize(
    "lost",
    [
        log(4, 4),
        Write(hard_state=VOTED),
        Write(known_processes=PEERS),
        Write(bootstrap_record=BOOTSTRAP_RECORD),
        log(2, 2, term=2),
    ],
)
def test_lost_write_ahead_log_is_detected(tmp_path: Path, lost: Write) -> None:
    """Entries, votes, bootstrap records and truncations carry the number of their batch."""
    original = tmp_path / "original"
    original.mkdir()
    write(original, log(1, 3))
    with closing(SqliteVolume(original, MEMBER)) as volume:
        volume.open()
        volume.write(lost).result(timeout=10)
        wait_for_watermark(volume)
        killed, robbed = copy_of(original, "killed"), copy_of(original, "robbed")
    (robbed / "raftq.sqlite-wal").unlink()
    restored(killed)
    with pytest.raises(VolumeUnusable, match="has lost data that was on stable storage"):
        restored(robbed)


def test_torn_write_ahead_log_is_detected(tmp_path: Path) -> None:
    original = tmp_path / "original"
    original.mkdir()
    with closing(SqliteVolume(original, MEMBER)) as volume:
        volume.open()
        for index in range(1, 6):
            volume.write(log(index, index)).result(timeout=10)
        wait_for_watermark(volume)
        torn = copy_of(original, "torn")
    with (torn / "raftq.sqlite-wal").open("r+b") as file:
        file.truncate(file.seek(0, 2) - 100)
    with pytest.raises(VolumeUnusable, match="ends with batch 6 and index 4"):
        restored(torn)


def test_older_copy_of_database_is_detected(tmp_path: Path) -> None:
    write(tmp_path, log(1, 3))
    older = (tmp_path / "raftq.sqlite").read_bytes()
    write(tmp_path, log(4, 4))
    (tmp_path / "raftq.sqlite").write_bytes(older)
    with pytest.raises(VolumeUnusable, match="replaced by an older copy"):
        restored(tmp_path)


def test_lagging_watermark_after_machine_crash_is_accepted(tmp_path: Path) -> None:
    write(tmp_path, log(1, 9))
    older = (tmp_path / "raftq.watermark").read_bytes()
    write(tmp_path, log(4, 5, term=2))
    (tmp_path / "raftq.watermark").write_bytes(older)
    assert restored(tmp_path).entries == [*entries(1, 3), *entries(4, 5, term=2)]


@pytest.mark.parametrize("slot", [0, 512])
def test_torn_watermark_leaves_previous_one(tmp_path: Path, slot: int) -> None:
    write(tmp_path, log(1, 3))
    older = (tmp_path / "raftq.sqlite").read_bytes()
    write(tmp_path, log(4, 4), log(5, 5))
    with (tmp_path / "raftq.watermark").open("r+b") as file:
        file.seek(slot + 10)
        file.write(b"torn")
    torn = (tmp_path / "raftq.watermark").read_bytes()
    assert restored(tmp_path).entries == [*entries(1, 5)]
    (tmp_path / "raftq.sqlite").write_bytes(older)
    (tmp_path / "raftq.watermark").write_bytes(torn)
    with pytest.raises(VolumeUnusable, match="has lost"):
        restored(tmp_path)


def test_last_two_watermarks_are_readable(tmp_path: Path) -> None:
    """The watermark may skip batches; however many, only the older slot is overwritten."""
    integrity.create_watermark(tmp_path)
    marks = [DurablePosition(BatchNumber(number), Index(number), Checksum(number)) for number in (2, 4, 6, 7, 9, 11)]
    opened = WatermarkFile(tmp_path)
    for before, raised in pairwise([integrity.EMPTY_POSITION, *marks]):
        if raised.batch == 7:
            opened.close()
            opened = WatermarkFile(tmp_path)
        opened.advance(raised)
        assert {_read_torn(tmp_path, at) for at in (0, 512)} == {before, raised}
    opened.close()


def _read_torn(directory: Path, at: int) -> DurablePosition | None:
    """Watermark that is read if the byte at `at` is damaged."""
    path = directory / "raftq.watermark"
    whole = path.read_bytes()
    path.write_bytes(whole[:at] + b"?" + whole[at + 1 :])
    found = integrity.read_watermark(directory)
    path.write_bytes(whole)
    return found


def test_damaged_watermark_is_refused(tmp_path: Path) -> None:
    write(tmp_path, log(1, 3))
    (tmp_path / "raftq.watermark").write_bytes(b"\0" * 1024)
    with pytest.raises(VolumeUnusable, match=r"raftq\.watermark is damaged"):
        restored(tmp_path)


def test_missing_watermark_is_refused(tmp_path: Path) -> None:
    write(tmp_path, log(1, 3))
    (tmp_path / "raftq.watermark").unlink()
    with pytest.raises(VolumeUnusable, match=r"has lost its file raftq\.watermark"):
        restored(tmp_path)


@pytest.mark.parametrize("emptied", [True, False])
def test_lost_database_is_no_blank_volume(tmp_path: Path, emptied: bool) -> None:
    write(tmp_path, log(1, 3))
    (tmp_path / "raftq.sqlite").unlink()
    if emptied:
        (tmp_path / "raftq.sqlite").touch()
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(VolumeUnusable, match="has lost data that was on stable storage"):
        restored(tmp_path)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before
