"""Reads the docstrings below the fields of a class, which describe those fields in the OpenAPI document.

Python discards such docstrings when it compiles a module, so they cost nothing until this module reads the source.
"""

import ast
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from importlib.machinery import SourceFileLoader
from itertools import pairwise


def field_docstrings(owner: type) -> dict[str, str]:
    """Return the docstring of each field or enum member of a top-level class, including inherited ones, on one line.

    A field without a docstring is omitted, and so are all fields if the package is installed without its source files.
    """
    docstrings: dict[str, str] = {}
    for base in reversed(owner.__mro__):
        if base.__module__.partition(".")[0] == owner.__module__.partition(".")[0]:
            docstrings |= _read_module(base.__module__).get(base.__name__, {})
    return docstrings


@cache
def _read_module(name: str) -> Mapping[str, Mapping[str, str]]:
    source = ""
    # `inspect.getsource` would keep the whole file in memory.
    if isinstance(loader := sys.modules[name].__loader__, SourceFileLoader):
        with suppress(ImportError):
            source = loader.get_source(name) or ""
    return {each.name: _read_class(each) for each in ast.parse(source).body if isinstance(each, ast.ClassDef)}


def _read_class(definition: ast.ClassDef) -> dict[str, str]:
    docstrings = {}
    for field, below in pairwise(definition.body):
        match field, below:
            case (
                ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)]),
                ast.Expr(ast.Constant(str(docstring))),
            ):
                docstrings[name] = " ".join(docstring.split())
            case _:
                pass
    return docstrings
