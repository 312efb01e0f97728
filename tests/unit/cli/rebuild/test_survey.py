"""`volume_copies.py` explains the notation of the logs. `compatibility/test_rebuild.py` has earlier formats."""

import json
from contextlib import closing

import pytest

from raftq_k8s.cli.rebuild.survey import UNREADABLE, replay_folder
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import Write
from raftq_k8s.storage.offline import inspect_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support.cli.volume_copies import (
    DATABASE,
    WATERMARK,
    damage_database,
    lose_last_write,
    memory_copy,
    write_volume,
)
from tests.support.raft.volume_contents import MEMBER, write

LOG = "1:a 1:b 1:a=2 | 2: 2:c 2:-b 3:"


def replayed(folder):
    return replay_folder("copy", folder, inspect_volume(folder))


@pytest.fixture
def volume(tmp_path):
    return write_volume(tmp_path, MEMBER, LOG)


def test_snapshot_and_whole_log_are_applied(volume):
    copy, state = replayed(volume)
    assert json.loads(state.document.whole()[0]) == {"a": 2, "c": 1}
    assert (copy.cluster, copy.base_term, copy.last_term, copy.last_index, copy.revision) == ("old", 1, 3, 7, 6)
    assert (sorted(copy.entries), copy.writes) == ([4, 5, 6, 7], {3, 5, 6})


def test_entries_that_the_snapshot_covers_are_compared_but_not_applied_again():
    copy = memory_copy("copy", "1:a 1:b 1:-a / 1:")
    assert (sorted(copy.entries), copy.writes, copy.revision) == ([1, 2, 3, 4], {2, 3}, 3)


def test_fully_compacted_log_ends_at_its_snapshot():
    copy = memory_copy("copy", "1:a 4: |")
    assert (copy.last_term, copy.last_index, copy.entries, copy.writes) == (4, 2, {}, {1})


def test_command_that_changes_nothing_is_no_write():
    assert memory_copy("copy", "1:a 1:-absent").writes == {1}


@pytest.mark.parametrize(
    "harm",
    [
        lose_last_write,
        lambda folder: (folder / WATERMARK).unlink(),
        lambda folder: (folder / WATERMARK).write_bytes(b"damaged"),
    ],
    ids=["ends early", "no watermark", "damaged watermark"],
)
def test_intact_database_is_read_whatever_its_watermark_says(volume, harm):
    harm(volume)
    assert not inspect_volume(volume).sound
    assert replayed(volume)[0] == memory_copy("copy", LOG)


def test_writes_that_are_only_in_the_write_ahead_log_are_read(volume, tmp_path):
    (crashed := tmp_path / "crashed").mkdir()
    with closing(SqliteVolume(volume, MEMBER, reserve_bytes=0)) as running:
        running.open()
        running.write(Write(entries=(Entry(8, 3, EntryKind.NOOP, b""),))).result(10)
        for each in volume.glob("raftq.*"):
            (crashed / each.name).write_bytes(each.read_bytes())
    assert (crashed / f"{DATABASE}-wal").stat().st_size
    assert replayed(crashed)[0].last_index == 8


@pytest.mark.parametrize(
    "harm",
    [
        damage_database,
        lambda folder: (folder / DATABASE).unlink(),
        lambda folder: (folder / DATABASE).write_bytes(b""),
        lambda folder: (folder / DATABASE).write_bytes(b"not a database" * 1000),
        lambda folder: (folder / DATABASE).write_bytes((folder / DATABASE).read_bytes()[:5000]),
        lambda folder: write(folder, Write(entries=(Entry(8, 3, EntryKind.COMMAND, b"\x91\xa5newer"),))),
    ],
    ids=["changed byte", "missing", "empty", "garbage", "truncated", "unknown command"],
)
def test_damaged_database_is_unreadable_and_never_counts_as_empty(volume, harm):
    harm(volume)
    with pytest.raises(UNREADABLE):
        replayed(volume)


def test_volume_that_has_never_joined_a_cluster_is_no_copy(tmp_path):
    assert replayed(tmp_path) is None
    write(tmp_path)
    assert replayed(tmp_path) is None
