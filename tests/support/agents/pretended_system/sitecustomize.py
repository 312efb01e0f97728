"""Has the modules of raftq find what Python has on another system, by the variable PRETENDED_PLATFORM.

Python imports this file at its start if its folder is in PYTHONPATH. What a system lacks is known from typeshed, which
mypy brings. Other packages see the system as it is.
"""

import ast
import asyncio
import builtins
import importlib.util
import os
import socket
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

MODULES = ("errno", "fcntl", "os", "resource", "select", "signal", "socket", "time")
NOT_ON_WINDOWS = ("fcntl", "resource", "uvloop")


def names_on(platform: str, body: list[ast.stmt]) -> set[str]:
    """Names that a stub defines for this value of `sys.platform`."""
    found: set[str] = set()
    for node in body:
        match node:
            case ast.If(test, then, otherwise):
                system = SimpleNamespace(platform=platform, version_info=sys.version_info)
                holds = eval(compile(ast.Expression(test), "stub", "eval"), {"sys": system})
                found |= names_on(platform, then if holds else otherwise)
            case ast.FunctionDef(name) | ast.ClassDef(name) | ast.AnnAssign(ast.Name(name)):
                found.add(name)
            case ast.Assign([ast.Name(name)]):
                found.add(name)
            case ast.ImportFrom(names=names):
                found |= {each.asname or each.name for each in names}
            case _:
                pass
    return found


def missing_names(module: str, platform: str) -> set[str]:
    spec = importlib.util.find_spec("mypy")
    assert spec is not None
    assert spec.submodule_search_locations is not None
    stubs = Path(spec.submodule_search_locations[0]) / "typeshed" / "stdlib"
    stub = next(path for path in (stubs / f"{module}.pyi", stubs / module / "__init__.pyi") if path.exists())
    body = ast.parse(stub.read_text()).body
    return names_on("linux", body) - names_on(platform, body)


class Pretended(ModuleType):
    """A module without some of its names, or with another value."""

    def __init__(self, real: ModuleType, missing: set[str], **changed: Any) -> None:
        super().__init__(real.__name__)
        vars(self).update(_real=real, _missing=missing, **changed)

    def __getattr__(self, name: str) -> Any:
        if name in self._missing:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}", name=name, obj=self)
        return getattr(self._real, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._real, name, value)


def pretend(platform: str) -> None:
    modules: dict[str, ModuleType | None] = {
        name: Pretended(import_module(name), missing_names(name, platform)) for name in MODULES
    }
    modules["sys"] = Pretended(sys, set(), platform=platform)
    if platform == "darwin":
        vars(modules["socket"])["TCP_KEEPALIVE"] = socket.TCP_KEEPIDLE
    else:
        modules |= dict.fromkeys(NOT_ON_WINDOWS)
        asyncio.SelectorEventLoop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler
    real_import = builtins.__import__

    def import_for_raftq(name: str, globals: Any = None, *arguments: Any, **options: Any) -> Any:  # noqa: A002
        if name not in modules or not str((globals or {}).get("__package__")).startswith("raftq_k8s"):
            return real_import(name, globals, *arguments, **options)
        module = modules[name]
        if module is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return module

    builtins.__import__ = import_for_raftq


if "PRETENDED_PLATFORM" in os.environ:
    pretend(os.environ["PRETENDED_PLATFORM"])
