"""Tests of the deprecated commands that run tools from the repository."""

import sys

import pytest

from raftq_k8s.cli.app import run


def test_simulate_runs_the_simulator_with_its_options(monkeypatch, capsys):
    received = []
    monkeypatch.setattr("simulator.__main__.main", lambda arguments: received.extend(arguments) or 1)
    assert run(["simulate", "--seed", "42", "--seeds=1", "--json"]) == 1
    assert received == ["--seed", "42", "--seeds=1", "--json"]
    output, error = capsys.readouterr()
    assert (output, "python -m simulator" in error) == ("", True)


def test_help_of_simulate_is_that_of_the_simulator(capsys):
    with pytest.raises(SystemExit, match="0"):
        run(["simulate", "--help"])
    assert "usage: python -m simulator" in capsys.readouterr().out


@pytest.mark.parametrize(("command", "tool"), [("simulate", "simulator"), ("bench", "benchmarks")])
def test_without_the_repository_a_sentence_says_where_the_tool_is(command, tool, monkeypatch, capsys, snapshot):
    for name in [name for name in sys.modules if name.partition(".")[0] == tool]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(sys, "path", [path for path in sys.path if path.endswith(("site-packages", "src"))])
    assert run([command]) == 2
    error = capsys.readouterr().err
    assert f"python -m {tool}" in error
    snapshot(error)
