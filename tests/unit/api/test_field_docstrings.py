"""The docstrings of fields are read from the source files, and are omitted if there are none."""

import py_compile
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from raftq_k8s.api.field_docstrings import field_docstrings

SOURCE = '''
class Base:
    """Not a field."""

    inherited: int
    """From the
    base class.
    """

class Report(Base):
    bare: int
    own: int = 0
    """Its own."""
'''


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    file = tmp_path / f"module_{tmp_path.name}.py"
    file.write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    yield file
    del sys.modules[file.stem]


def test_own_and_inherited_docstrings_are_found(source: Path) -> None:
    report = import_module(source.stem).Report
    assert field_docstrings(report) == {"inherited": "From the base class.", "own": "Its own."}


def test_module_with_only_bytecode_has_no_docstrings(source: Path) -> None:
    py_compile.compile(str(source), str(source.with_suffix(".pyc")))
    source.unlink()
    assert field_docstrings(import_module(source.stem).Report) == {}


def test_source_that_was_deleted_after_the_import_is_no_error(source: Path) -> None:
    report = import_module(source.stem).Report
    source.unlink()
    assert field_docstrings(report) == {}
