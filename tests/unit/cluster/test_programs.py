"""A prebuilt program is used only if it, and the source code from which it was built, have their checksums."""

import hashlib
import lzma
import shutil

import pytest

from tests.cluster import programs
from tests.cluster.shell import Failure

PREBUILT, BUILT = b"a prebuilt program", b"a program built here"


@pytest.fixture
def packed(tmp_path, monkeypatch):
    """Return the file of a prebuilt program, whose checksum replaces the real one."""
    source = shutil.copytree(programs.SOURCE, tmp_path / "source")
    kept = [line for line in (source / "SHA256SUMS").read_text().splitlines() if not line.endswith(" policies")]
    (source / "SHA256SUMS").write_text("\n".join([*kept, f"{hashlib.sha256(PREBUILT).hexdigest()}  policies"]))
    monkeypatch.setattr(programs, "SOURCE", source)
    monkeypatch.setattr(programs, "HOME", tmp_path)
    monkeypatch.setattr(programs, "_build", lambda program: program.write_bytes(BUILT))
    monkeypatch.setenv("TEST_CLUSTER_PREBUILT", str(tmp_path))
    (tmp_path / "policies.xz").write_bytes(lzma.compress(PREBUILT))
    return tmp_path / "policies.xz"


def installed():
    programs.install_policies()
    return programs.policies().read_bytes()


def test_prebuilt_program_is_used_with_todays_source_code(packed):
    assert installed() == PREBUILT


def test_program_is_built_if_the_folder_lacks_it(packed):
    packed.unlink()
    assert installed() == BUILT


def test_program_is_built_if_no_folder_is_named(packed, monkeypatch):
    monkeypatch.delenv("TEST_CLUSTER_PREBUILT")
    assert installed() == BUILT


def test_changed_source_code_replaces_the_prebuilt_and_the_cached_program(packed):
    installed()
    (programs.SOURCE / "main.go").write_text("package main")
    assert installed() == BUILT


@pytest.mark.parametrize("content", [lzma.compress(b"another program"), lzma.compress(PREBUILT)[:-9], b"not packed"])
def test_wrong_prebuilt_program_is_refused_and_not_installed(packed, content):
    packed.write_bytes(content)
    with pytest.raises(Failure, match=r"policies\.xz"):
        installed()
    assert not programs.has_policies()
