"""Volumes that are not this member's sound volume are refused with a clear message, and not changed."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raftq_k8s.raft.types import MemberId
from raftq_k8s.release import VERSION
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable
from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.raft.volume_contents import MEMBER, entries, log, restored, wait_for_watermark, write


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def assert_refused_unchanged(directory: Path, complaint: str, member: MemberId = MEMBER) -> None:
    before = files(directory)
    with pytest.raises(VolumeUnusable, match=complaint) as refusal:
        SqliteVolume(directory, member).open()
    assert "\n" not in str(refusal.value)
    assert str(directory) in str(refusal.value)
    assert files(directory) == before


def write_and_kill(directory: Path) -> None:
    """Write an entry in a process that ends without closing, so that its write-ahead log stays."""
    program = (
        "import os, sys; sys.path.insert(0, sys.argv[2])\n"
        "from pathlib import Path; from tests.support.raft.volume_contents import *\n"
        "volume = SqliteVolume(Path(sys.argv[1]), MEMBER); volume.open()\n"
        "volume.write(log(1, 1)).result(10); os._exit(0)\n"
    )
    processes.run([sys.executable, "-c", program, directory, REPOSITORY], check=True, timeout=60)
    assert (directory / "raftq.sqlite-wal").stat().st_size > 0


def test_missing_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(VolumeUnusable, match="does not exist: mount it, or create the directory"):
        SqliteVolume(tmp_path / "data", MEMBER).open()
    assert not (tmp_path / "data").exists()


def test_file_instead_of_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("mine")
    with pytest.raises(VolumeUnusable, match="is not a directory"):
        SqliteVolume(tmp_path / "data", MEMBER).open()
    assert (tmp_path / "data").read_text() == "mine"


def test_read_only_database_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, log(1, 1))
    connect = sqlite3.connect

    def readonly(path: object, **options: object) -> sqlite3.Connection:
        return connect(f"{tmp_path.as_uri()}/raftq.sqlite?mode=ro", uri=True, timeout=0, isolation_level=None)

    monkeypatch.setattr(sqlite3, "connect", readonly)
    with pytest.raises(VolumeUnusable, match=r"cannot be read and written.*then restart$"):
        SqliteVolume(tmp_path, MEMBER).open()


def test_file_that_is_no_database_is_refused(tmp_path: Path) -> None:
    (tmp_path / "raftq.sqlite").write_bytes(b"these are my notes, not yours" * 100)
    assert_refused_unchanged(tmp_path, "is not a database")


def test_database_of_another_program_is_refused(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "raftq.sqlite")) as connection:
        connection.execute("CREATE TABLE songs (title TEXT)")
    assert_refused_unchanged(tmp_path, "is the database of another program")


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        (
            "UPDATE latest_release SET release = '9.0.0 (abcdef0)'",
            rf"written by 9\.0\.0 \(abcdef0\); this is {VERSION}",
        ),
        ("DROP TABLE latest_release", f"written by a later release; this is {VERSION}.*: run a later release, or move"),
        ("UPDATE latest_release SET release = NULL", "written by a later release"),
        ("ALTER TABLE latest_release RENAME COLUMN release TO name", "written by a later release"),
    ],
)
def test_later_format_is_refused(tmp_path: Path, change: str, complaint: str, killed: bool) -> None:
    write(tmp_path, log(1, 3))
    with closing(sqlite3.connect(tmp_path / "raftq.sqlite", isolation_level=None)) as connection:
        connection.execute(change)
        connection.execute("PRAGMA user_version = 3")
    if killed:
        (tmp_path / "raftq.sqlite-wal").write_bytes(b"what another release left there" * 200)
    assert_refused_unchanged(tmp_path, f"has format 3, {complaint}")


@pytest.mark.parametrize("killed", [False, True])
def test_volume_of_another_member_is_refused(tmp_path: Path, killed: bool) -> None:
    if killed:
        write_and_kill(tmp_path)
    else:
        write(tmp_path, log(1, 1))
    assert_refused_unchanged(tmp_path, "belongs to member raftq-0, but this member is raftq-1", MemberId("raftq-1"))
    assert restored(tmp_path).entries == [*entries(1, 1)]


def test_volume_open_in_this_process_is_refused(tmp_path: Path) -> None:
    with closing(SqliteVolume(tmp_path, MEMBER)) as holder:
        holder.open()
        holder.write(log(1, 1)).result(timeout=10)
        wait_for_watermark(holder)
        assert_refused_unchanged(tmp_path, "is held by another process")
        holder.write(log(2, 2)).result(timeout=10)
    assert restored(tmp_path).entries == [*entries(1, 2)]


def test_volume_open_in_another_process_is_refused(tmp_path: Path) -> None:
    program = (
        "import sys; sys.path.insert(0, sys.argv[2])\n"
        "from pathlib import Path; from tests.support.raft.volume_contents import *\n"
        "volume = SqliteVolume(Path(sys.argv[1]), MEMBER); volume.open(); print('held', flush=True); sys.stdin.read()\n"
    )
    with processes.Popen(
        [sys.executable, "-c", program, tmp_path, REPOSITORY], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        assert_refused_unchanged(tmp_path, "is held by another process: stop that one first")
        holder.kill()
    assert restored(tmp_path).generation == 2


def test_refused_volume_can_be_opened_after_repair(tmp_path: Path) -> None:
    volume = SqliteVolume(tmp_path / "data", MEMBER)
    with pytest.raises(VolumeUnusable):
        volume.open()
    (tmp_path / "data").mkdir()
    with closing(volume):
        assert volume.open().generation == 1
