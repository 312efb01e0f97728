"""The summary of `.ci/run` shows which test modules use the processor."""

import sys
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.slow
BUSY_CHILD = r"""
import subprocess, sys, pytest

@pytest.fixture(scope="module")
def child():
    with subprocess.Popen([sys.executable, "-c", "import time\nwhile time.process_time() < 0.6: pass"]):
        yield

def test_busy(child): pass
"""


def test_child_process_counts_only_for_its_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "test_busy.py").write_text(BUSY_CHILD)
    (tmp_path / "test_idle.py").write_text("def test_idle(): pass")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    tests = [sys.executable, "-m", "pytest", "-p", "tests.support.processor_time", "--junitxml=it.xml"]
    processes.run(tests, cwd=tmp_path, check=True)

    summary = [sys.executable, REPOSITORY / ".ci/costliest_modules.py", "lost=missing.xml", "it=it.xml"]
    _, *rows = processes.run(summary, cwd=tmp_path, capture_output=True, text=True).stdout.strip().splitlines()

    processor_s = {module: float(seconds) for _, _, seconds, _, module in map(str.split, rows)}
    assert processor_s["test_idle"] < 0.5 <= processor_s["test_busy"]
