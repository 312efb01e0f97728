"""The launcher of the folder for other images. `tests/integration/test_run_election.py` runs it in such an image."""

import ast
import platform
import re
import signal
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.paths import REPOSITORY
from tools.image.portable_folder import LATER, PLACE, launcher


def test_launcher_says_where_its_folder_must_be(tmp_path):
    if PLACE.exists() or (program := launcher(platform.machine())) is None:
        pytest.skip("the folder is here, or there is no launcher for this processor")
    file = Path(tmp_path / "raftq")
    file.write_bytes(program)
    file.chmod(0o755)
    done = processes.run([file, "run"], capture_output=True, text=True, check=False)
    assert done.returncode == 127
    assert "/raftq/bin/python3" in done.stderr


def test_launcher_blocks_signals_until_they_are_handled(tmp_path):
    """The kernel drops unhandled signals to a container's first process, unless they are blocked."""
    if (program := launcher(platform.machine())) is None:
        pytest.skip("there is no launcher for this processor")
    # It executes `cat -u /proc/self/status`.
    for words in ((f"{PLACE}/bin/python3", "/bin/cat"), ("-I", "-u"), (f"{PLACE}/bin/raftq", "/proc/self/status")):
        program = program.replace(*(word.encode().ljust(max(map(len, words)) + 1, b"\0") for word in words))
    file = Path(tmp_path / "raftq")
    file.write_bytes(program)
    file.chmod(0o755)
    status = processes.run([file], capture_output=True, text=True, check=True).stdout
    blocked = int(re.search(r"SigBlk:\s(\w+)", status)[1], 16)
    assert {signal.SIGTERM, signal.SIGINT, signal.SIGRTMAX} <= {
        number + 1 for number in range(64) if blocked >> number & 1
    }


def test_processor_without_launcher_has_the_script():
    assert launcher("riscv64") is None


def test_folder_has_the_modules_that_the_wrapper_imports_late():
    package = REPOSITORY / "src" / "raftq_k8s"
    trees = [ast.parse(file.read_text()) for file in (*package.glob("run/*.py"), package / "text_input.py")]
    late = {
        f"{node.module}.{alias.name}" if isinstance(node, ast.ImportFrom) else alias.name
        for tree in trees
        for function in ast.walk(tree)
        if isinstance(function, ast.FunctionDef)
        for node in ast.walk(function)
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    }
    missing = {name for name in late if name not in LATER and name.rpartition(".")[0] not in LATER}
    assert ("ssl" in late, missing) == (True, set())
