"""`raftq snapshot` and `raftq storage check`."""

import errno
import gzip
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s import NoLeader, Raftq
from raftq_k8s.agent.startup_tasks import RecoveryRecord, read_recovery_record
from raftq_k8s.api.problems import no_leader
from raftq_k8s.cli.app import run
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.offline_recovery import BackupHeader
from raftq_k8s.raft.bootstrap import INDEX_MARGIN, TERM_MARGIN, TERM_SPREAD
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.types import ClusterId, Index, MemberId, Term
from raftq_k8s.state.commands import ReplaceDocument, encode
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage import disk_space, integrity, schema
from raftq_k8s.storage.offline import archive_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable
from tests.support import processes

HEADING = BackupHeader(ClusterId("old"), Index(70), Term(5))


def state() -> StateMachine:
    made = StateMachine()
    made.apply(HEADING.index, encode(ReplaceDocument(b'{"colour":"blue","size":3}')))
    return made


@pytest.fixture
def saved(tmp_path: Path) -> Path:
    file = tmp_path / "saved.raftq"
    file.write_bytes(HEADING.encode() + b"".join(state().freeze().chunks(1000)))
    return file


def test_snapshot_file_is_summarized(
    saved: Path, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]
) -> None:
    assert run(["snapshot", "show", str(saved)]) == 0
    output = capsys.readouterr().out
    assert re.search(r"\b70\b.*\b5\b", output)
    snapshot(output, {str(saved): "FILE"})


def test_document_of_snapshot_is_printed(saved: Path, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    assert run(["snapshot", "show", str(saved), "--document"]) == 0
    assert json.loads(capfdbinary.readouterr().out) == {"colour": "blue", "size": 3}


@pytest.mark.parametrize("command", ["show -", "restore - --data data --name raftq-0"])
def test_snapshot_is_read_from_standard_input(saved: Path, monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    monkeypatch.chdir(saved.parent)
    for content, code in ((saved.read_bytes()[:-1], 1), (saved.read_bytes(), 0)):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))
        assert run(["snapshot", *command.split()]) == code


def backup_of(document: bytes, folder: Path) -> str:
    machine = StateMachine()
    machine.apply(HEADING.index, encode(ReplaceDocument(document)))
    (folder / "backup").write_bytes(HEADING.encode() + b"".join(machine.freeze().chunks(1000)))
    return str(folder / "backup")


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("price", "1.10"),
        ("-n", "-1E+2"),
        ("a/../b c?d#e%2F", "1234567890123456789012345678901234567890"),
        ("..", "null"),
        ("-", '""'),
        ('größe "\N{SNOWMAN}"\n', r'"ü \u00fc \/ \u0000"'),
        ("--document", '{ "b" : 1.0,\r\n\t"a": [0e0], "b": null }'),
    ],
)
def test_value_is_put_back_unchanged(raftq, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key, value) -> None:
    file = backup_of(f'{{"other":1,{json.dumps(key)}:{value}}}'.encode(), tmp_path)
    code, printed, _ = raftq("snapshot", "show", file, "--key", key)
    assert (code, printed) == (0, f"{value}\n")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(printed.encode())))
    assert raftq("data", "put", *(["--"] if key.startswith("-") else []), key, "-")[0] == 0
    assert raftq("data", "get")[1] == f"{{{json.dumps(key, ensure_ascii=False)}:{value}}}\n"


@pytest.mark.parametrize(
    ("document", "options", "code"),
    [(b'{"a":1}', ["b"], 1), (b'{"a":1}', [""], 1), (b"[1]", ["a"], 1), (b'{"a":1}', ["a", "--document"], 2)],
    ids=["missing", "empty", "array", "with document"],
)
def test_no_value_is_printed_for_a_wrong_key(raftq, tmp_path: Path, snapshot, document, options, code) -> None:
    file = backup_of(document, tmp_path)
    ended, printed, error = raftq("snapshot", "show", file, "--key", *options)
    assert (ended, printed) == (code, "")
    snapshot(error, {file: "FILE"})


def test_compressed_snapshot_is_recognized(saved: Path, capsys: pytest.CaptureFixture[str]) -> None:
    saved.write_bytes(gzip.compress(saved.read_bytes()))
    assert run(["snapshot", "show", str(saved)]) == 1
    assert "gunzip" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(("option", "unbuffered"), [("--document", "1"), ("--json", "1"), ("--document", "")])
def test_short_write_fails_the_command(saved: Path, option: str, unbuffered: str) -> None:
    program = (
        "import resource; from raftq_k8s.cli.main import main; "
        "resource.setrlimit(resource.RLIMIT_FSIZE, (10, 10)); main()"
    )
    with saved.with_name("output").open("wb") as output:
        done = processes.run(
            [sys.executable, "-B", "-c", program, "snapshot", "show", str(saved), option],
            stdout=output,
            stderr=subprocess.PIPE,
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
        )
    assert (done.returncode, done.stderr.count(b"\n")) == (5, 1)


def test_damaged_snapshot_is_rejected(saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    saved.write_bytes(saved.read_bytes()[:-3])
    assert run(["snapshot", "show", str(saved)]) == 1
    assert run(["snapshot", "restore", str(saved), "--data", str(tmp_path / "data"), "--name", "raftq-0"]) == 1
    assert not (tmp_path / "data").exists()
    assert run(["snapshot", "show", str(tmp_path / "none")]) == 2


def test_restored_volume_can_be_shown(saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data = tmp_path / "data"
    assert run(["snapshot", "restore", str(saved), "--data", str(data), "--name", "raftq-0", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["member"] == "raftq-0"
    assert HEADING.term + TERM_MARGIN <= result["term"] < HEADING.term + TERM_MARGIN + TERM_SPREAD
    assert read_recovery_record(data) == RecoveryRecord(result["cluster"], recovered_from=HEADING.cluster), (
        "the bootstrap controller reads it"
    )

    assert run(["snapshot", "show", str(data), "--json"]) == 0
    summary = json.loads(capsys.readouterr().out)
    assert (summary["cluster"], summary["keys"], summary["revision"]) == (result["cluster"], 2, 70 + INDEX_MARGIN)


@pytest.fixture
def live_copy(tmp_path: Path) -> Path:
    """A copy of a running member's files, in which the watermark is one write newer than the database."""
    original, copy = tmp_path / "original", tmp_path / "copy"
    original.mkdir()
    member = MemberId("raftq-0")
    begun = offline_recovery.start_from_backup(SqliteVolume(original, member), HEADING, state(), ClusterId("here"))
    with closing(SqliteVolume(original, member, reserve_bytes=0)) as volume:
        volume.open()
        for step, document in enumerate((b'{"copied":1}', b'{"missed":2}'), start=1):
            shutil.copytree(original, copy, dirs_exist_ok=True)
            entry = Entry(Index(begun.index + step), begun.term, EntryKind.COMMAND, encode(ReplaceDocument(document)))
            volume.write(Write(entries=(entry,))).result()
    shutil.copy(original / integrity.WATERMARK_FILE, copy)
    return copy


def test_copy_of_a_running_member_gives_its_document_but_stays_unusable(
    live_copy: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["snapshot", "show", str(live_copy), "--document"]) == 1
    output = capfd.readouterr()
    assert json.loads(output.out) == {"copied": 1}
    assert "warning" in output.err
    with pytest.raises(VolumeUnusable):
        SqliteVolume(live_copy, MemberId("raftq-0")).open()


@pytest.mark.parametrize("command", ["snapshot show", "storage check"])
def test_copies_of_running_members_can_be_compared(
    live_copy: Path, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    assert run([*command.split(), str(live_copy), "--json"]) == 1
    summary = json.loads(capsys.readouterr().out)
    assert (summary["sound"], summary["last_index"]) == (False, HEADING.index + INDEX_MARGIN + 1)
    assert run([*command.split(), str(live_copy)]) == 1
    output = capsys.readouterr().out
    assert f"last term {summary['last_term']}" in output
    assert f"{live_copy} --document" in output
    assert "salvage DIR" in output


@pytest.mark.parametrize("damage", ["UPDATE snapshot_chunks SET data = x'00'", "UPDATE entries SET batch = batch + 1"])
def test_copy_with_further_damage_gives_no_document(
    live_copy: Path, capfd: pytest.CaptureFixture[str], damage: str
) -> None:
    with closing(schema.connect(live_copy / schema.DATABASE_FILE)) as connection:
        connection.execute(damage)
    assert run(["snapshot", "show", str(live_copy), "--document"]) == 1
    assert capfd.readouterr().out == ""


def test_emptied_volume_names_the_archive_that_has_its_document(
    saved: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    data = tmp_path / "data"
    assert run(["snapshot", "restore", str(saved), "--data", str(data), "--name", "raftq-0"]) == 0
    archive = archive_volume(data, "replaced")
    assert run(["snapshot", "show", str(data)]) == 1
    assert str(archive) in capfd.readouterr().err
    assert run(["snapshot", "show", str(archive), "--document"]) == 0
    assert json.loads(capfd.readouterr().out) == {"colour": "blue", "size": 3}


def test_full_temporary_directory_is_not_blamed_on_the_volume(
    saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def copy_to_full_disk(source: Path, destination: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", source, None, destination)

    data = tmp_path / "data"
    assert run(["snapshot", "restore", str(saved), "--data", str(data), "--name", "raftq-0"]) == 0
    monkeypatch.setattr(shutil, "copyfile", copy_to_full_disk)
    assert run(["snapshot", "show", str(data)]) == 2
    error = capsys.readouterr().err
    assert "raftq-copy-" in error
    assert str(data) not in error


@pytest.fixture
def archive_in_pod(saved: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An archive on a machine that has no writable temporary directory."""
    assert run(["snapshot", "restore", str(saved), "--data", str(tmp_path / "data"), "--name", "raftq-0"]) == 0
    monkeypatch.setattr(tempfile, "gettempdir", Mock(side_effect=FileNotFoundError(errno.ENOENT, "none is usable")))
    return archive_volume(tmp_path / "data", "replaced")


@pytest.mark.parametrize("command", ["snapshot show", "storage check"])
def test_archive_is_read_without_a_temporary_directory(archive_in_pod: Path, command: str) -> None:
    before = {each: each.read_bytes() for each in archive_in_pod.iterdir()}
    assert run([*command.split(), str(archive_in_pod)]) == 0
    assert {each: each.read_bytes() for each in archive_in_pod.iterdir()} == before


@pytest.mark.parametrize("command", ["snapshot show", "storage check"])
def test_copy_of_an_archive_does_not_fill_the_agents_volume(
    archive_in_pod: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    size = sum(each.stat().st_size for each in archive_in_pod.iterdir())
    monkeypatch.setattr(disk_space, "free_bytes", lambda _: size + 1)
    assert run([*command.split(), str(archive_in_pod)]) == 2
    assert "TMPDIR" in capsys.readouterr().err


def test_restore_needs_a_valid_member_name(
    saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]
) -> None:
    assert run(["snapshot", "restore", str(saved), "--data", str(tmp_path / "data"), "--name", "raftq"]) == 2
    snapshot(capsys.readouterr().err)
    assert not (tmp_path / "data").exists()


def test_backup_is_restored_for_the_first_member_only(
    saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    restore = ["snapshot", "restore", str(saved), "--data", str(tmp_path / "data"), "--name", "raftq-1"]
    assert run(restore) == 2
    assert re.search("raftq-1.*raftq-0", capsys.readouterr().err)
    assert not (tmp_path / "data").exists()
    assert run([*restore, "--first-ordinal", "1"]) == 0


def test_restore_does_not_replace_a_volume(
    saved: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    offline_recovery.start_from_backup(SqliteVolume(data, MemberId("raftq-0")), HEADING, state(), ClusterId("here"))
    assert run(["snapshot", "restore", str(saved), "--data", str(data), "--name", "raftq-0"]) == 2
    snapshot(capsys.readouterr().err, {str(data): "DATA"})
    with closing(SqliteVolume(data, MemberId("raftq-0"))) as volume:
        record = volume.open().bootstrap_record
    assert record is not None
    assert record.cluster == "here"


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    with closing(SqliteVolume(tmp_path, MemberId("raftq-0"))) as opened:
        opened.open()
    return tmp_path


def test_valid_volume(volume: Path, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]) -> None:
    assert run(["storage", "check", str(volume)]) == 0
    output = capsys.readouterr().out
    snapshot(output.strip().splitlines()[0], {str(volume): "VOLUME"})
    assert "raftq-0" in output


def test_damaged_volume(volume: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (volume / integrity.WATERMARK_FILE).unlink()
    assert run(["storage", "check", str(volume), "--json"]) == 1
    output = json.loads(capsys.readouterr().out)
    assert (output["sound"], output["member"]) == (False, "raftq-0")
    assert integrity.WATERMARK_FILE in output["problems"][0]


def test_missing_volume(tmp_path: Path, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]) -> None:
    assert run(["storage", "check", str(tmp_path / "nothing")]) == 2
    snapshot(capsys.readouterr().err, {str(tmp_path): "TMP"})


def test_snapshot_is_saved_and_does_not_replace_a_file(raftq, tmp_path):
    file = tmp_path / "backup"
    code, out, _ = raftq("snapshot", "save", str(file), "--json")
    assert (code, json.loads(out)["bytes"]) == (0, file.stat().st_size)
    assert raftq("snapshot", "save", str(file))[0] == 2
    assert raftq("snapshot", "save", str(file), "--force")[0] == 0
    assert raftq("snapshot", "save", str(tmp_path / "no" / "folder"))[0] == 1
    assert [each.name for each in tmp_path.iterdir()] == ["backup"]


def test_standard_output_by_its_name_gets_the_snapshot_alone(node, tmp_path):
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "snapshot", "save", "/dev/stdout", "--server", node.url]
    (tmp_path / "backup").write_bytes(processes.run(command, stdout=subprocess.PIPE, check=True).stdout)
    assert run(["snapshot", "show", str(tmp_path / "backup")]) == 0
    assert b"/dev/stdout" not in (tmp_path / "backup").read_bytes(), "the summary would name the file"


@pytest.mark.parametrize("state", ["current", "behind", "leaderless"])
def test_saving_fails_but_keeps_the_file_unless_the_member_has_caught_up(raftq, tmp_path, monkeypatch, state):
    if state == "leaderless":
        monkeypatch.setattr(Raftq, "read", AsyncMock(side_effect=NoLeader))
    elif state == "behind":  # behind a Service, the download can reach another member than the confirmation
        monkeypatch.setattr("raftq_k8s.api.cluster.wait_until_current", AsyncMock(side_effect=no_leader("it lags")))
    code, out, error = raftq("snapshot", "save", str(tmp_path / "backup"), "--json")
    expected = (0, True, True) if state == "current" else (3, False, False)
    assert (code, json.loads(out)["caught_up"], error == "") == expected
    assert raftq("snapshot", "show", str(tmp_path / "backup"))[0] == 0


def test_error_stays_out_of_a_piped_snapshot(node, tmp_path, monkeypatch, capfdbinary):
    monkeypatch.setattr(Raftq, "read", AsyncMock(side_effect=NoLeader))
    assert run(["snapshot", "save", "-", "--server", node.url]) == 3
    captured = capfdbinary.readouterr()
    assert node.url.encode() in captured.err
    (tmp_path / "backup").write_bytes(captured.out)
    assert run(["snapshot", "show", str(tmp_path / "backup")]) == 0
