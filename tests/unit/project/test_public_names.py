"""What `raftq_k8s` and `raftq_k8s.client` export is all that the documentation tells programs to import."""

import ast
import inspect
import re
import sys
from pathlib import Path

import pytest

import raftq_k8s
from raftq_k8s import client
from tests.support import processes

ROOT = Path(__file__).parents[3]
PUBLIC = {"raftq_k8s": raftq_k8s.__all__, "raftq_k8s.client": client.__all__}
FOR_CONTRIBUTORS = {ROOT / "docs/design/extending.md", *(ROOT / "docs").glob("*.py")}
TAUGHT = [
    path
    for folder in ("docs", "examples")
    for path in sorted((ROOT / folder).rglob("*"))
    if path.suffix in (".md", ".py") and path not in FOR_CONTRIBUTORS
]
SOURCES = "\n".join(path.read_text() for path in sorted((ROOT / "src").rglob("*.py")))


def has_docstring(name: str, found: object) -> bool:
    """That of a type alias or `NewType` is the text below it in the source."""
    if inspect.isclass(found) or inspect.isfunction(found):
        return bool(found.__doc__)
    return re.search(rf'^{name}\b.* = .*\n"""', SOURCES, re.MULTILINE) is not None


@pytest.mark.parametrize("module", [raftq_k8s, client], ids=lambda module: module.__name__)
def test_public_names_exist_and_have_a_docstring(module) -> None:
    assert [name for name in module.__all__ if not has_docstring(name, getattr(module, name))] == []


@pytest.mark.parametrize("path", TAUGHT, ids=lambda path: str(path.relative_to(ROOT)))
def test_documentation_and_examples_use_public_names_only(path: Path) -> None:
    text = path.read_text()
    assert {*re.findall(r"\braftq_k8s(?:\.[a-z]\w*)*", text)} <= {*PUBLIC}
    imports = re.findall(r"^\s*(from raftq_k8s\S* import (?:\([^)]*\)|.*))", text, re.MULTILINE)
    for statement in (ast.parse(found).body[0] for found in imports):
        assert isinstance(statement, ast.ImportFrom)
        assert {alias.name for alias in statement.names} <= {*PUBLIC[statement.module or ""]}


def test_package_loads_its_names_at_their_first_use() -> None:
    program = "import sys, raftq_k8s; print([name for name in sys.modules if name.startswith('raftq_k8s.')])"
    ran = processes.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ran.stdout == "[]\n"
