"""The `RAFTQ_*` variables of the user's shell configure the tests, but never the code under test."""

import os
import sys
from pathlib import Path

import pytest

from tests.support import processes

pytestmark = pytest.mark.slow
SHELL = {"RAFTQ_TOKEN": "valid", "RAFTQ_UNKNOWN": "1", "RAFTQ_E2E_IMAGE": "raftq:mine"}
TEST = """
import os
from tests.support.environment import user_variable

def test_variables():
    assert not [name for name in os.environ if name.startswith("RAFTQ_")]
    assert user_variable("RAFTQ_E2E_IMAGE") == "raftq:mine"
"""


def test_variables_are_hidden_but_readable_in_a_worker(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-p", "tests.conftest", "--numprocesses=1"]
    variables = os.environ | SHELL | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = processes.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
