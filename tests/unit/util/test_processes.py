"""Tests of finding child processes, with and without the kernel's list of children, and of ending them."""

import os
import signal
import subprocess
import sys

import pytest

from raftq_k8s.util.processes import children
from tests.support import processes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture(params=["with a list of children", "without one"])
def kernel(request, monkeypatch, tmp_path):
    if request.param == "without one":
        monkeypatch.setattr("raftq_k8s.util.processes._TASKS", tmp_path)


def test_children_are_found_until_they_are_waited_for(kernel):
    with processes.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in children()
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert child.pid in children()
    assert child.pid not in children()


def test_child_dies_if_its_parent_is_already_gone():
    code = f"from raftq_k8s.util.processes import die_with_parent; die_with_parent({os.getppid()})(); print('lives')"
    done = processes.run([sys.executable, "-c", code], capture_output=True, timeout=30)
    assert (done.returncode, done.stdout) == (-signal.SIGKILL, b"")
