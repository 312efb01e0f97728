"""Tests that `python -m benchmarks list` names every benchmark, and that the folder stays easy to survey."""

import re

import pytest

from benchmarks.__main__ import main
from benchmarks.commands import cluster, listing, local
from tests.support.paths import REPOSITORY

FOLDER = REPOSITORY / "benchmarks"


@pytest.fixture
def listed(capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Return the arguments of `python -m` in each line of the list."""
    assert main(["list"]) == 0
    return re.findall(r"^  python -m (.+?)  ", capsys.readouterr().out, re.MULTILINE)


def test_list_has_each_name_of_the_local_and_the_cluster_command_once(listed: list[str]) -> None:
    names = [*local.MEASUREMENTS, *(f"cluster {row}" for row in cluster.ROWS)]
    expected = [f"benchmarks {name}" for name in names]
    assert sorted(command for command in listed if command.startswith("benchmarks ")) == sorted(expected)


def test_list_has_each_benchmark_with_its_own_command(listed: list[str]) -> None:
    sources = "".join(file.read_text() for file in FOLDER.rglob("*.py"))
    modules = {command.split()[0] for command in listed}
    assert modules == set(re.findall(r'prog="python -m (benchmarks[\w.]*)', sources))


def test_subjects_are_the_folders() -> None:
    folders = {file.parent.name for file in FOLDER.glob("*/__init__.py")}
    assert folders - {"commands", "shared"} == listing.BENCHMARKS.keys()


def test_no_module_lies_outside_the_folders() -> None:
    assert {file.stem for file in FOLDER.glob("*.py")} == {"__init__", "__main__"}


def test_no_module_has_more_than_500_lines() -> None:
    assert [file for file in FOLDER.rglob("*.py") if file.read_bytes().count(b"\n") > 500] == []
