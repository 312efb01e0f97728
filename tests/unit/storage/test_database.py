"""What was written is restored, obsolete rows are deleted, and the write-ahead log stays small."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from copy import replace
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import Compaction, HardState, ReceivedChunk, Restored, Write
from raftq_k8s.raft.types import Incarnation, Index, MemberId, Term
from raftq_k8s.storage import database, disk_space, schema
from raftq_k8s.storage.database import Database
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import MemoryVolume, Volume
from tests.support.raft.volume_contents import (
    BOOTSTRAP_RECORD,
    MEMBER,
    PEERS,
    VOTED,
    chunk,
    compaction,
    count_rows,
    entries,
    log,
    metadata,
    restored,
    rows_of,
    snapshot,
    write,
)


def test_blank_volume_has_only_an_identity(tmp_path: Path) -> None:
    volume: Volume = SqliteVolume(tmp_path, MEMBER)
    with closing(volume):
        first = volume.open()
    assert first.member == MEMBER
    assert len(first.incarnation) >= 16
    assert (first.generation, first.bootstrap_record, first.hard_state, first.entries) == (1, None, HardState(), [])


def test_writes_are_restored(tmp_path: Path) -> None:
    commands = (b"", b"\0" * 100_000, b"x")
    odd = tuple(Entry(Index(n), Term(1), EntryKind.COMMAND, command) for n, command in enumerate(commands, 3))
    noop = Entry(Index(6), Term(2), EntryKind.NOOP)
    write(
        tmp_path,
        Write(bootstrap_record=BOOTSTRAP_RECORD, hard_state=VOTED, entries=entries(1, 2)),
        Write(entries=odd),
        Write(entries=(noop,)),
    )
    found = restored(tmp_path)
    assert (found.bootstrap_record, found.hard_state) == (BOOTSTRAP_RECORD, VOTED)
    assert found.entries == [*entries(1, 2), *odd, noop]


def test_open_increments_generation_and_keeps_incarnation(tmp_path: Path) -> None:
    volume = SqliteVolume(tmp_path, MEMBER)
    seen = []
    for _ in range(3):
        with closing(volume):
            seen.append(volume.open())
    assert [each.generation for each in seen] == [1, 2, 3]
    assert len({each.incarnation for each in seen}) == 1


def test_volumes_draw_different_incarnations(tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
    assert restored(tmp_path / "a").incarnation != restored(tmp_path / "b").incarnation


def test_new_entries_replace_conflicting_ones(tmp_path: Path) -> None:
    write(tmp_path, log(1, 2), log(3, 10), log(11, 12), log(5, 6, term=2), log(7, 7, term=3))
    assert restored(tmp_path).entries == [*entries(1, 4), *entries(5, 6, term=2), *entries(7, 7, term=3)]


def test_log_can_be_replaced_from_first_entry(tmp_path: Path) -> None:
    write(tmp_path, log(1, 10), log(1, 1, term=2))
    assert restored(tmp_path).entries == [*entries(1, 1, term=2)]


def test_vote_peers_and_log_are_written_independently(tmp_path: Path) -> None:
    write(tmp_path, log(1, 3), Write(hard_state=VOTED), Write(known_processes=PEERS), log(4, 4))
    found = restored(tmp_path)
    assert (found.hard_state, found.known_processes, found.entries) == (VOTED, PEERS, [*entries(1, 4)])


def restored_after_batch(directory: Path, *writes: Write) -> Restored:
    """Commit `writes` as one batch, and return what the next start finds."""
    with closing(Database(directory, MEMBER)) as store:
        store.restore()
        store.commit(writes)
    return restored(directory)


def test_later_writes_of_a_batch_keep_its_vote_and_peers(tmp_path: Path) -> None:
    found = restored_after_batch(tmp_path, Write(hard_state=VOTED), Write(known_processes=PEERS), log(1, 1))
    assert (found.hard_state, found.known_processes) == (VOTED, PEERS)


def test_later_write_of_a_batch_replaces_entries_from_before_the_batch(tmp_path: Path) -> None:
    write(tmp_path, log(1, 4))
    found = restored_after_batch(tmp_path, log(5, 9), log(3, 4, term=2))
    assert found.entries == [*entries(1, 2), *entries(3, 4, term=2)]


def test_installed_snapshot_discards_only_the_earlier_entries_of_its_batch(tmp_path: Path) -> None:
    installed = replace(snapshot(5, b"s", term=2), compaction=Compaction(Index(5), Term(2), keep_rest=False))
    found = restored_after_batch(tmp_path, log(1, 9), installed, log(6, 6, term=2))
    assert (found.base, found.snapshot, found.entries) == (5, metadata(5, b"s", term=2), [*entries(6, 6, term=2)])


def test_empty_write_completes(tmp_path: Path) -> None:
    write(tmp_path, log(1, 1), Write(), Write())
    assert restored(tmp_path).entries == [*entries(1, 1)]


def test_checkpoints_bound_write_ahead_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "CHECKPOINT_BYTES", 1 << 16)
    with closing(SqliteVolume(tmp_path, MEMBER)) as volume:
        volume.open()
        for index in range(1, 201):
            volume.write(log(index, index)).result(timeout=10)
        assert (tmp_path / "raftq.sqlite-wal").stat().st_size < 4 << 16
    assert restored(tmp_path).entries == [*entries(1, 200)]


@st.composite
def histories(draw: st.DrawFn) -> list[list[list[Write]]]:
    """Lists of writes in batches, for each time that the volume is opened."""
    base = last = covered = 0
    partial: tuple[int, bytes] | None = None
    numbers = st.integers(0, 9)

    def one_write() -> Write:
        nonlocal base, last, covered, partial
        chunk, finalized, compaction, added = None, None, None, ()
        if draw(numbers) < 3:
            data = draw(st.binary(max_size=5))
            if partial is None or draw(numbers) < 3:
                partial = (draw(st.integers(covered, max(last, covered))), data)
                chunk = ReceivedChunk(Index(partial[0]), 0, data)
            else:
                chunk = ReceivedChunk(Index(partial[0]), len(partial[1]), data)
                partial = (partial[0], partial[1] + data) if partial[1] or not data else (partial[0], data)
        if partial is not None and draw(numbers) < 3:
            finalized, covered, partial = metadata(*partial), partial[0], None
        if draw(numbers) < 2:
            kept = draw(st.booleans())
            base = draw(st.integers(base, covered))
            last = max(base, last) if kept else base
            compaction = Compaction(Index(base), Term(1), kept)
        if draw(numbers) < 8:
            first = last + 1 if draw(numbers) < 7 else draw(st.integers(base + 1, last + 1))
            added = entries(first, first + draw(st.integers(0, 5)), term=draw(st.integers(1, 5)))
            last = added[-1].index
        state = HardState(Term(draw(st.integers(1, 99))), MemberId("raftq-2")) if draw(numbers) < 3 else None
        record = BOOTSTRAP_RECORD if draw(numbers) == 0 else None
        peers = PEERS if draw(numbers) < 2 else ()
        return Write(record, state, peers, chunk, finalized, compaction, added)

    def opening() -> list[list[Write]]:
        nonlocal partial
        partial = None
        return [[one_write() for _ in range(draw(sizes))] for _ in range(draw(sizes))]

    sizes = st.integers(0, 4)
    return [opening() for _ in range(1 + draw(sizes))]


def contents(found: Restored) -> Restored:
    return replace(found, incarnation=Incarnation(""))


@pytest.mark.slow
@settings(deadline=None)
@given(histories())
def test_random_writes_match_reference_model(history: list[list[list[Write]]]) -> None:
    model = MemoryVolume(MEMBER)
    with TemporaryDirectory() as name:
        for opening in history:
            expected = contents(model.open())
            store = Database(Path(name), MEMBER)
            try:
                assert contents(store.restore()) == expected
                for batch in opening:
                    store.commit(batch)
                    for each in batch:
                        model.write(each)
                    store.delete_garbage()
                    for first in (1, 3, 5, 9):
                        expected_load = model.load(Index(first), Index(12), 60).result()
                        assert store.load(Index(first), Index(12), 60) == expected_load
            finally:
                store.close()
        assert contents(restored(Path(name))) == contents(model.open())


TABLES = ("entries", "snapshot_chunks")


def test_garbage_is_deleted_in_bounded_steps(volume_with_garbage: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_space, "STEP_ROWS", 7)
    store = Database(volume_with_garbage, MEMBER)
    store.restore()
    left = [60 + 50]

    def there() -> int:
        return sum(rows_of(store._connection, table) for table in ("entries", "snapshot_chunks"))

    while store.has_garbage:
        store.delete_garbage()
        left.append(there())
    store.close()
    assert all(before - 7 <= after <= before for before, after in pairwise(left))
    assert (count_rows(volume_with_garbage, "entries"), count_rows(volume_with_garbage, "snapshot_chunks")) == (10, 30)
    assert restored(volume_with_garbage).entries == [*entries(51, 60)]


def test_later_compaction_leaves_garbage_again(volume_with_garbage: Path) -> None:
    store = Database(volume_with_garbage, MEMBER)
    store.restore()
    store.commit([chunk(60, 0, b"z"), Write(finalized_snapshot=metadata(60, b"z"))])
    while store.has_garbage:
        store.delete_garbage()
    store.commit([compaction(59)])
    assert store.has_garbage
    store.close()


def delete_all_garbage(store: Database) -> None:
    while store.has_garbage:
        store.delete_garbage()


def test_chunks_of_an_incomplete_snapshot_are_no_garbage(tmp_path: Path) -> None:
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        store.commit([chunk(5, 0, b"abc")])
        delete_all_garbage(store)
        store.commit([chunk(5, 3, b"def"), Write(finalized_snapshot=metadata(5, b"abcdef"))])
        assert store.read_snapshot(Index(5), 0, 99) == b"abcdef"


@pytest.mark.parametrize("begun", [[], [chunk(9, 0, b"begun")]], ids=["no further snapshot", "next snapshot has begun"])
def test_replaced_snapshot_is_deleted(tmp_path: Path, begun: list[Write]) -> None:
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        store.commit([snapshot(5, b"old")])
        delete_all_garbage(store)
        store.commit([snapshot(7, b"new"), *begun])
        delete_all_garbage(store)
    assert count_rows(tmp_path, "snapshot_chunks") == 1 + len(begun)


def test_deleted_pages_are_not_overwritten_with_zeros(tmp_path: Path) -> None:
    large = Entry(Index(1), Term(1), EntryKind.COMMAND, b"x" * (1 << 20))
    write(
        tmp_path,
        Write(entries=(large,)),
        log(2, 2),
        chunk(1, 0, b"y"),
        Write(finalized_snapshot=metadata(1, b"y")),
        compaction(1),
    )
    store = Database(tmp_path, MEMBER)
    store.restore()
    before = (tmp_path / "raftq.sqlite-wal").stat().st_size
    store.delete_garbage()
    assert store._log.has_garbage
    assert (tmp_path / "raftq.sqlite-wal").stat().st_size - before < 1 << 16
    store.close()
    assert count_rows(tmp_path, "entries") == 1


def test_volumes_make_checkpoints_at_different_sizes() -> None:
    measures = {database.checkpoint_bytes(Incarnation(f"volume-{number}")) for number in range(50)}
    assert len(measures) == 50
    assert all(database.CHECKPOINT_BYTES // 2 <= each < database.CHECKPOINT_BYTES * 3 // 2 for each in measures)


@pytest.fixture
def store_with_large_garbage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    """A volume with 4 MiB of obsolete rows, on a file system that always has 100 MiB of free space."""
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_bavail=100 << 8, f_frsize=1 << 12))
    store = Database(tmp_path, MEMBER)
    store.restore()
    for index in range(1, 65):
        store.commit([Write(entries=(Entry(Index(index), Term(1), EntryKind.COMMAND, bytes(1 << 16)),))])
        store.checkpoint()
    store.commit([chunk(64, 0, b"y"), Write(finalized_snapshot=metadata(64, b"y")), compaction(64)])
    yield store
    store.close()


def test_free_pages_count_as_space(store_with_large_garbage: Database) -> None:
    store = store_with_large_garbage
    before = store.measure_space()
    while store.has_garbage:
        store.delete_garbage()
    after = store.measure_space()
    assert after.free_bytes - before.free_bytes > 3 << 20
    assert abs(after.limit_bytes - before.limit_bytes) < 1 << 16


def test_free_pages_that_the_next_snapshot_and_log_will_need_are_kept(
    store_with_large_garbage: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = store_with_large_garbage
    monkeypatch.setattr(disk_space, "KEPT_PAGES", 100)
    while store.has_garbage:
        store.delete_garbage()
    pages, free = schema.read_page_counts(store._connection)
    assert free == 100 + 2 * (pages - free)


def test_full_volume_gives_free_pages_back_in_bounded_steps(store_with_large_garbage: Database) -> None:
    store = store_with_large_garbage
    file = Path(store._path)
    assert file.stat().st_size > 2 << 20
    store.is_full = True
    pages = [schema.read_page_counts(store._connection)[0]]
    while store.has_garbage:
        store.delete_garbage()
        pages.append(schema.read_page_counts(store._connection)[0])
    store.checkpoint()
    assert file.stat().st_size < 1 << 17
    assert all(0 <= before - after <= disk_space.STEP_PAGES + 1 for before, after in pairwise(pages)), pages


def test_write_ahead_log_stays_small_while_a_full_volume_moves_its_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "CHECKPOINT_BYTES", 1 << 16)
    monkeypatch.setattr(disk_space, "STEP_PAGES", 16)
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        for index in range(1, 33):
            store.commit([Write(entries=(Entry(Index(index), Term(1), EntryKind.COMMAND, bytes(1 << 16)),))])
            store.checkpoint()
        store.commit([snapshot(16, b"y"), compaction(16)])
        store.is_full = True
        while store.has_garbage:
            store.delete_garbage()
            assert (tmp_path / "raftq.sqlite-wal").stat().st_size < 8 << 16
            store.checkpoint()


def test_pages_that_a_full_disk_cannot_give_back_are_left(
    store_with_large_garbage: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pages in use have to be written to the log first. That is not worth the rest of the reserve."""

    def full(connection: sqlite3.Connection, max_pages: int) -> None:
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorcode = sqlite3.SQLITE_FULL
        raise error

    monkeypatch.setattr(schema, "free_unused_pages", full)
    store = store_with_large_garbage
    store.is_full = True
    while store.has_garbage:
        store.delete_garbage()
    store.commit([log(65, 65)])


def test_other_error_while_giving_pages_back_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(connection: sqlite3.Connection, max_pages: int) -> None:
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
        raise error

    monkeypatch.setattr(schema, "free_unused_pages", broken)
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        store.commit([snapshot(5, bytes(1 << 16)), snapshot(7, b"small")])
        store.is_full = True
        with pytest.raises(sqlite3.OperationalError):
            delete_all_garbage(store)


@pytest.mark.parametrize("is_empty_file", [False, True], ids=["blank volume", "empty file of a crashed start"])
def test_file_on_a_full_disk_shrinks_without_further_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_empty_file: bool
) -> None:
    monkeypatch.setattr(database, "CHECKPOINT_BYTES", 1 << 30)  # no checkpoint is due because of its size
    file = tmp_path / schema.DATABASE_FILE
    if is_empty_file:
        file.touch()
    write(tmp_path, snapshot(5, bytes(1 << 17)))
    before = file.stat().st_size
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        store.is_full = True
        delete_all_garbage(store)
        store.checkpoint()
        store.commit([snapshot(7, b"small")])
        delete_all_garbage(store)
        store.checkpoint()
        assert file.stat().st_size < before - (1 << 16)


def test_full_volume_offers_only_half_of_its_released_reserve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other half is left for votes and for compaction."""
    with closing(Database(tmp_path, MEMBER, reserve_bytes=1 << 16)) as store:
        store.restore()
        monkeypatch.setattr(disk_space, "free_bytes", lambda _: 1 << 16)
        before = store.measure_space()
        store.is_full = True
        assert store.measure_space().free_bytes == before.free_bytes - (1 << 15)


def test_limit_of_a_small_volume_is_its_free_space_and_its_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda _: 10 << 20)
    with closing(Database(tmp_path, MEMBER)) as store:
        store.restore()
        assert store.measure_space().limit_bytes == (10 << 20) + (tmp_path / schema.DATABASE_FILE).stat().st_size
