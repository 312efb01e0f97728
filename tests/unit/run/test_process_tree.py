"""Processes are found on all kernels."""

import os
import subprocess
import sys

import pytest

from raftq_k8s.run import process_tree
from raftq_k8s.run.process_tree import NotExecuted, ProcessTree, children
from tests.support import processes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture(params=["with a list of children", "without one"])
def kernel(request, monkeypatch, tmp_path):
    if request.param == "without one":
        monkeypatch.setattr(process_tree, "_TASKS", tmp_path)


def test_children_are_found_until_they_are_waited_for(kernel):
    with processes.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in children()
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert child.pid in children()
    assert child.pid not in children()


@pytest.mark.parametrize(("process", "exits"), [(1, [137]), (2, [])])
def test_process_of_another_user_ends_with_the_container(monkeypatch, process, exits):
    def refuse(*_):
        raise PermissionError

    found = []
    monkeypatch.setattr(process_tree.os, "getpid", lambda: process)
    monkeypatch.setattr(process_tree.os, "kill", refuse)
    monkeypatch.setattr(process_tree.os, "_exit", found.append)
    monkeypatch.setattr(process_tree, "_processes", lambda: [7])
    monkeypatch.setattr(process_tree, "_parent_of", lambda _: process)
    ProcessTree(["true"]).kill()
    assert found == exits


def test_nothing_starts_without_the_means_to_find_it(monkeypatch):
    monkeypatch.setattr(process_tree, "_processes", list)
    with pytest.raises(NotExecuted, match="/proc is not mounted"):
        ProcessTree(["true"]).start({}, lambda: None)
