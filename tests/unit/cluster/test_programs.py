"""The NetworkPolicy controller is built once for each version of its source code."""

import shutil

import pytest

from tests.cluster import programs
from tests.cluster.shell import Failure


@pytest.fixture
def builds(tmp_path, monkeypatch):
    """Return the programs that were built. Each is a copy of its source file."""
    built = []

    def build(program):
        built.append(shutil.copy(programs.SOURCE / "main.go", program))

    monkeypatch.setattr(programs, "SOURCE", shutil.copytree(programs.SOURCE, tmp_path / "source"))
    monkeypatch.setattr(programs, "HOME", tmp_path)
    monkeypatch.setattr(programs, "_build", build)
    return built


def test_program_is_built_again_only_if_its_source_code_changes(builds):
    programs.install_policies()
    programs.install_policies()
    assert len(builds) == 1
    (programs.SOURCE / "main.go").write_text("package main")
    programs.install_policies()
    assert programs.policies().read_text() == "package main"


def test_failed_build_installs_nothing(builds, monkeypatch):
    def fail(program):
        program.write_text("half of a program")
        raise Failure("the disk is full")

    monkeypatch.setattr(programs, "_build", fail)
    with pytest.raises(Failure):
        programs.install_policies()
    assert not programs.has_policies()
