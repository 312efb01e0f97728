"""The folder for other images. `tests/integration/test_run_election.py` runs it in such an image."""

import ast
import codecs
import json

import pytest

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
    assert ("ssl" in late, missing) == (True, set())
