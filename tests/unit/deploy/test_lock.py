"""`make lock` with a stand-in for uv, and the pins that it has written."""

import re
import runpy
import subprocess
import sys
import tomllib
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

from tests.support.paths import REPOSITORY


def test_lock_file_is_not_written_if_one_platform_lacks_a_wheel(tmp_path, monkeypatch):
    def uv(command, **_):
        fails = {"x86_64-apple-darwin", "3.15", "--only-binary=:all:"} <= {*command}
        names = ("pyproject.toml", "kubectl", "dev", "-")  # one package for each section
        pins = "".join(f"{name}==1\n" for name in names if name in command or "dev" in command)
        return SimpleNamespace(returncode=fails, stdout=pins, stderr="no usable wheels")

    script = tmp_path / ".ci" / "lock.py"
    script.parent.mkdir()
    (tmp_path / ".python-version").write_text("3.15\n")
    script.write_text((REPOSITORY / ".ci" / "lock.py").read_text())
    monkeypatch.setattr(subprocess, "run", uv)
    monkeypatch.setattr(sys, "argv", ["lock.py"])
    with pytest.raises(SystemExit, match="x86_64-apple-darwin"):
        runpy.run_path(str(script), run_name="__main__")
    assert not (tmp_path / "constraints.txt").exists()


def test_users_get_no_older_dependency_than_the_tested_one():
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    pins = re.findall(r"^([\w.-]+)==(\S+)", (REPOSITORY / "constraints.txt").read_text(), re.MULTILINE)
    for requirement in map(Requirement, [*project["dependencies"], *project["optional-dependencies"]["kubectl"]]):
        [lower_bound] = (each.version for each in requirement.specifier if each.operator == ">=")
        assert (requirement.name, lower_bound) in pins, "raise the lower bound in pyproject.toml to the pinned version"
