"""The program's operations on one volume. `test_interruptions.py` runs them as parts of the commands."""

import fcntl
import gzip
import json
import os
import sys
import time
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from subprocess import PIPE
from unittest import mock

import pytest

from raftq_k8s.agent.startup_tasks import read_join_restriction, read_recovery_record
from raftq_k8s.cli.rebuild import volume_program
from raftq_k8s.storage import offline
from raftq_k8s.storage.disk_space import RESERVE_FILE
from tests.support import processes
from tests.support.cli.backup_files import backup
from tests.support.cli.volume_copies import DATABASE, WATERMARK, read_files, read_volume, write_volume
from tests.support.cli.volume_world import BACKUP, run_program

PROGRAM = Path(volume_program.__file__).read_bytes()
HOLD_DATABASE = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
connection.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE")
print(flush=True)
sys.stdin.read()
"""


class Killed(BaseException):
    pass


@pytest.fixture
def data(tmp_path):
    return write_volume(tmp_path / "data", "m-0", "1:a")


def call(data, operation, attachment=b"", **fields):
    request = {"operation": operation, "data": str(data), "backup_bytes": len(attachment), **fields}
    return json.loads(gzip.decompress(run_program(PROGRAM, request, attachment)).partition(b"\n")[0])


def stage(data, cluster="new"):
    return call(data, "stage", backup(), member="m-0", cluster=cluster)


def switch(data, cluster="new", *, is_first=True):
    return call(data, "switch", cluster=cluster, replaces="old", is_first=is_first)


def test_program_knows_the_files_and_the_lock_of_a_volume():
    """It has its own copy of these facts, because it also runs with earlier releases."""
    assert set(volume_program._FILES) == set(offline._FILES)
    assert volume_program._SQLITE_LOCK == (offline._LOCK_BYTES, offline._LOCK_START)


def test_only_folders_with_the_files_of_a_volume_are_copies(data):
    write_volume(data / "archive/old", "m-0", "1:a")
    (data / "archive/empty").mkdir()
    (data / "archive/notes.txt").touch()
    (data / "lost+found").mkdir()
    stage(data)
    assert call(data, "describe")["folders"] == [".", "archive/old"]


def test_reserve_and_staged_files_count_as_free_space(data):
    (data / RESERVE_FILE).write_bytes(bytes(1000))
    (data / "rebuild").mkdir()
    (data / "rebuild" / DATABASE).write_bytes(bytes(200))
    with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=30)):
        assert call(data, "describe")["free_bytes"] == 1230


def test_unreadable_archive_does_not_hide_the_other_copies(data):
    def iterdir(folder, real=Path.iterdir):
        if folder.name == "locked":
            raise PermissionError
        return real(folder)

    (data / "archive/locked").mkdir(parents=True)
    with mock.patch.object(Path, "iterdir", iterdir):
        assert call(data, "describe")["folders"] == [".", "archive/locked"]


def test_send_has_only_the_files_of_the_copy(data):
    for name in ("raftq.secret", "raftq.token", "raftq.joins", "tls.key", RESERVE_FILE):
        (data / name).write_text("private")
    assert call(data, "send", folder=".")["files"].keys() == {DATABASE, WATERMARK}
    assert "error" in call(data, "send", folder="..")


def test_staging_changes_no_file_of_the_volume(data):
    files = read_files(data)
    assert stage(data) == {}
    assert files.items() < read_files(data).items()


def test_backup_that_is_cut_off_on_its_way_is_not_staged(data):
    files = read_files(data)
    assert "damaged" in call(data, "stage", backup()[:-1], member="m-0", cluster="new")["error"]
    assert read_files(data) == files


@pytest.mark.parametrize("staged", [None, "another"])
def test_first_member_is_not_archived_without_the_files_of_its_new_cluster(data, staged):
    if staged:
        stage(data, staged)
    files = read_files(data)
    assert "error" in switch(data)
    assert read_files(data) == files


def test_repeated_switch_of_the_first_member_does_not_archive_the_new_cluster(data):
    stage(data)
    assert switch(data) == {"archive": "before-new"}
    assert "error" in switch(data)
    assert read_volume(data).document == BACKUP


def test_repeated_switch_of_another_member_adds_no_archive(data):
    assert [switch(data, is_first=False) for _ in range(2)] == [{"archive": "before-new"}, {"archive": None}]


def test_switch_that_is_killed_before_any_rename_is_safe_and_can_be_repeated(tmp_path):
    for allowed in count():
        data = write_volume(tmp_path / str(allowed), "m-0", "1:a")
        old = read_volume(data)
        stage(data)
        renames = [os.replace] * allowed

        def replace(*paths, renames=renames):
            if not renames:
                raise Killed
            renames.pop()(*paths)

        try:
            with mock.patch("os.replace", replace):
                switch(data)
            break
        except Killed:
            pass
        if not (data / DATABASE).exists():
            assert read_join_restriction(data) == "new", "an empty volume could join the old cluster"
        stage(data, "newer")
        switch(data, "newer")
        assert (read_volume(data).cluster, read_recovery_record(data).cluster) == ("newer", "newer")
        assert read_volume(min(data.glob("archive/*"))) == old
    assert allowed >= 6


@contextmanager
def locked(data):
    folder = os.open(data, os.O_RDONLY)
    fcntl.flock(folder, fcntl.LOCK_EX)
    yield folder
    os.close(folder)


def test_operation_waits_for_one_of_an_earlier_run(data):
    with locked(data) as folder, mock.patch.object(time, "sleep") as sleep:
        sleep.side_effect = lambda _: fcntl.flock(folder, fcntl.LOCK_UN)
        assert switch(data, is_first=False) == {"archive": "before-new"}
    sleep.assert_called()


def test_operation_gives_up_if_an_earlier_one_does_not_end(data):
    with locked(data), mock.patch.multiple(time, sleep=mock.Mock(), monotonic=count(step=50).__next__):
        assert "still using the volume" in switch(data, is_first=False)["error"]
    assert read_volume(data).cluster == "old"


def test_volume_that_an_agent_still_uses_is_neither_read_nor_archived(data):
    command = [sys.executable, "-IS", "-c", HOLD_DATABASE, data / DATABASE]
    with processes.Popen(command, stdin=PIPE, stdout=PIPE) as agent:
        agent.stdout.readline()
        assert "an agent" in switch(data, is_first=False)["error"]
        assert "an agent" in call(data, "send", folder=".")["error"]
    assert read_volume(data).cluster == "old"
