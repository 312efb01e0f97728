"""A file is replaced in one step, with the permissions that the caller asks for."""

import os
import stat

import pytest

from raftq_k8s.util.replace_file import replace_file


@pytest.mark.parametrize(("mode", "expected"), [(None, 0o640), (0o600, 0o600), (0o644, 0o644)])
def test_umask_applies_only_without_a_mode(tmp_path, mode, expected):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    umask = os.umask(0o027)
    try:
        with path.open("rb") as reader:
            replace_file(path, b"new", mode)
            assert reader.read() == b"old"
    finally:
        os.umask(umask)
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (b"new", expected)


def test_failure_leaves_no_temporary_file(tmp_path):
    (tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError):
        replace_file(tmp_path / "folder", b"new")
    assert [each.name for each in tmp_path.iterdir()] == ["folder"]
