"""`make lock`, with a stand-in for uv."""

import runpy
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.support.paths import REPOSITORY


def test_lock_file_is_not_written_if_one_platform_lacks_a_wheel(tmp_path, monkeypatch):
    def uv(command, **_):
        fails = {"x86_64-apple-darwin", "3.14", "--only-binary=:all:"} <= {*command}
        names = ("pyproject.toml", "kubectl", "dev", "-")  # one package for each section
        pins = "".join(f"{name}==1\n" for name in names if name in command or "dev" in command)
        return SimpleNamespace(returncode=fails, stdout=pins, stderr="no usable wheels")

    script = tmp_path / ".ci" / "lock.py"
    script.parent.mkdir()
    script.write_text((REPOSITORY / ".ci" / "lock.py").read_text())
    monkeypatch.setattr(subprocess, "run", uv)
    monkeypatch.setattr(sys, "argv", ["lock.py"])
    with pytest.raises(SystemExit, match="x86_64-apple-darwin"):
        runpy.run_path(str(script), run_name="__main__")
    assert not (tmp_path / "constraints.txt").exists()
