"""Tests of what `raftq run` writes to the container's termination log, which it shares with the program."""

from hashlib import sha256

import pytest

from raftq_k8s.wrapper.termination_log import TerminationLog, named_start

DIGEST = sha256(b"key-0").digest()


@pytest.fixture
def file(tmp_path):
    """Create an empty termination log, as the kubelet does."""
    made = tmp_path / "0"
    made.touch()
    return made


def test_start_is_named_until_its_end_is_reported(file):
    log = TerminationLog(file)
    log.name_start("key-0")
    assert named_start(file.read_text()) == DIGEST
    assert "key-0" not in file.read_text()
    log.name_start(None)
    assert file.read_text() == ""
    log.name_start("key-1")
    assert named_start(file.read_text()) == sha256(b"key-1").digest()


def test_file_is_written_once_for_a_start(file):
    log = TerminationLog(file)
    log.name_start("key-0")
    file.write_text("out of disk")
    log.name_start("key-0")
    assert file.read_text() == "out of disk"


@pytest.mark.parametrize("text", ["out of disk\n", 5000 * "x"])
def test_what_the_program_has_written_stays(file, text):
    log = TerminationLog(file)
    log.name_start("key-0")
    file.write_text(text)
    for key in (None, "key-1", None):
        log.name_start(key)
        assert file.read_text() == text


def test_what_the_program_has_added_stays(file):
    log = TerminationLog(file)
    log.name_start("key-0")
    with file.open("a") as added:
        added.write("out of disk\n")
    assert named_start(file.read_text()) == DIGEST
    log.name_start(None)
    assert file.read_text() == "out of disk\n"


def test_log_that_cannot_be_written_changes_nothing(tmp_path):
    log = TerminationLog(tmp_path / "missing")
    log.name_start("key-0")
    log.name_start(None)
    assert not (tmp_path / "missing").exists()


def test_recorded_message_names_its_start():
    """Wrappers are copied into users' images, so newer agents must still parse what older wrappers write."""
    message = (
        "raftq run could not report the end of the program: see the log of this container "
        f"[start {DIGEST.hex()}]\nout of disk"
    )
    assert named_start(message) == DIGEST
    assert named_start(message.replace("\n", "")) is None
