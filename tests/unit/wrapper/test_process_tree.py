"""Tests of finding and killing the processes of COMMAND."""

import sys

import pytest

from raftq_k8s.wrapper import process_tree
from raftq_k8s.wrapper.process_tree import ExecFailed, ProcessTree
from tests.support import processes, timeouts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


KILL_WITHOUT_PERMISSION = """
import os, subprocess, sys
from raftq_k8s.wrapper.process_tree import ProcessTree

def refuse(*_):
    os.getpid = lambda: int(sys.argv[1])  # from here on, because /proc has the real process id
    raise PermissionError

child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)  # ends with this process
os.kill = refuse
ProcessTree(["true"]).kill()
"""


@pytest.mark.parametrize(("process", "exit_code"), [(1, 137), (2, 0)])
def test_process_of_another_user_ends_with_the_container(process, exit_code):
    """Only PID 1 can stop a process that it has no permission to kill. It does so by exiting."""
    done = processes.run([sys.executable, "-c", KILL_WITHOUT_PERMISSION, str(process)], timeout=timeouts.CONDITION_S)
    assert done.returncode == exit_code


def test_nothing_starts_without_the_means_to_find_it(monkeypatch):
    monkeypatch.setattr(process_tree, "process_ids", list)
    with pytest.raises(ExecFailed, match="/proc"):
        ProcessTree(["true"]).start({}, lambda: None)
