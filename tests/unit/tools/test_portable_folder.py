"""The folder for other images. `tests/integration/test_run_election.py` runs it in such an image."""

import ast
import codecs
import json
import os
import sys
from pathlib import Path

import pytest

from raftq_k8s.release import release
from tests.support import processes
from tests.support.paths import REPOSITORY
from tools.image.portable_folder import LATER


@pytest.mark.parametrize(
    "encoding", ["utf-8-sig", *(f"utf-{n}{order}" for n in (16, 32) for order in ("", "-le", "-be"))]
)
def test_folder_has_the_codec_for_a_token_file_in_any_encoding(encoding):
    codec = codecs.lookup(json.detect_encoding("token".encode(encoding)))
    assert codec.incrementaldecoder.__module__ in LATER


def test_folder_has_the_modules_that_the_wrapper_imports_late():
    package = REPOSITORY / "src" / "raftq_k8s"
    trees = [ast.parse(file.read_text()) for file in (*package.glob("wrapper/*.py"), package / "util/text_input.py")]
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
    assert ("raftq_k8s.wrapper.agent_tls.AgentTls" in late, missing) == (True, set())


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("image") / "raftq"
    variables = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}  # for patchelf
    processes.run([sys.executable, REPOSITORY / "tools/image/portable_folder.py", folder], env=variables, check=True)
    return folder


@pytest.mark.slow
def test_folder_has_what_the_wrapper_imports_lazily_but_no_other_command(folder):
    modules = {file.stem for file in folder.rglob("*.pyc")}
    assert {"difflib", "exec_probe", "ssl", "tls_context"} <= modules
    assert modules.isdisjoint({"agent", "early_parser", "helm_plugin"})


@pytest.fixture(scope="module")
def raftq(folder):
    """Return a function that runs the folder's `raftq`. It names the loader, because the folder is not at `/raftq`."""
    loader = next(folder.glob("lib/ld-*"))
    command = [loader, "--library-path", folder / "lib", folder / "bin/python3", "-I", folder / "bin/raftq"]
    return lambda *words: processes.run([*command, *words], capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_folder_prints_its_version(raftq):
    done = raftq("--version")
    assert (done.returncode, done.stdout, done.stderr) == (0, f"{release()}\n", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ((), "only the command `raftq run`"),
        (("agent",), "only the command `raftq run`"),
        (("run", "--electoin", "jobs", "--", "true"), "(did you mean --election?)"),
        (("run", "--sever=http://127.0.0.1:1", "--", "true"), "(did you mean --server?)"),
        (("run", "--", "true"), "--election or --server is required"),
    ],
)
def test_folder_explains_in_one_line_that_it_lacks_the_agent_and_the_other_commands(raftq, words, advice):
    done = raftq(*words)
    assert (done.returncode, len(done.stderr.splitlines())) == (2, 1), done.stderr
    assert advice in done.stderr
