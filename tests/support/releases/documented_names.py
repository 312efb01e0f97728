"""Lists the names that this checkout offers to users, and finds out which of them its manual shows.

Each name is one line that starts with its kind, such as `command raftq status --json` or `value auth.enabled`. Names
that are hidden from `--help`, or marked as deprecated, do not count as shown. This module starts no agent.

At a release, `python -m tests.support.releases.documented_names` replaces the list in `RECORD`.
"""

import asyncio
import inspect
import json
import re
import typing
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from operator import attrgetter
from typing import Any, NamedTuple

import yaml
from typer.main import get_command

from raftq_k8s import MemberId, MemoryVolume, Raftq, RaftqOptions
from raftq_k8s.agent.features import METRICS, OPERATIONS
from raftq_k8s.api import openapi
from raftq_k8s.cli.app import load_application
from raftq_k8s.config.loader import all_settings
from raftq_k8s.util.run_options import RUN_OPTIONS
from tests.support.paths import REPOSITORY

RECORD = REPOSITORY / "tests" / "compatibility" / "documented_names.txt"

_PAGES = ("README.md", "docs/**/*.md", "deploy/**/README.md", "deploy/helm/raftq/values*.yaml", "examples/**/*")
_CODE = ("src/**/*.py", "deploy/helm/raftq/templates/**/*", "deploy/helm/raftq/alerts/*")
_TEXT_PATTERNS = {
    "variable": r"\bRAFTQ_[A-Z_]*[A-Z]\b",
    "label": r"\braftq\.io/[a-z][a-z-]*[a-z]",
    "alert": r"\bRaftq(?!Options)[A-Z]\w+",
}
"""The kinds of names that no registry lists. Such a name exists if the code contains it."""
_MAX_SCHEMA_DEPTH = 12

_Names = Iterator[tuple[str, bool]]
"""Each name, and whether the manual shows it."""


class _Manual(NamedTuple):
    text: str
    words: frozenset[str]
    """The words in its code blocks, its inline code and its example programs."""


def missing_names(recorded: Iterable[str]) -> list[str]:
    """Return those of the recorded names that this checkout lacks. It does not matter what today's manual shows."""
    wanted = set(recorded)
    existing = {name for name, _ in _listed_names(_Manual("", frozenset()))}
    return sorted(wanted - existing - asyncio.run(_resolvable(wanted)))


def documented_names() -> list[str]:
    """Return the names that this checkout has, and that its manual shows."""
    manual = _read_manual()
    shown = {name for name, is_shown in _listed_names(manual) if is_shown}
    return sorted(shown | asyncio.run(_resolvable(_names_in_programs(manual))))


def _read(*patterns: str) -> str:
    files = sorted({file for pattern in patterns for file in REPOSITORY.glob(pattern) if file.is_file()})
    skipped = {"design", "__pycache__"}
    wanted = (file for file in files if skipped.isdisjoint(file.relative_to(REPOSITORY).parts))
    return "\n".join(file.read_text(encoding="utf-8", errors="replace") for file in wanted)


def _read_manual() -> _Manual:
    text = "\n".join(line for line in _read(*_PAGES).splitlines() if "Deprecated:" not in line)
    code = " ".join([*re.findall(r"(?s)```.*?```|`[^`\n]+`", text), _read("examples/**/*.py", "examples/**/*.go")])
    return _Manual(text, frozenset(re.findall(r"\w+", code) + re.findall(r"[\w-]+", code)))


def _listed_names(manual: _Manual) -> _Names:
    yield from _python_names(manual)
    yield from _command_names(get_command(load_application()), "raftq")
    yield from ((f"command raftq run {flag}", True) for flag in RUN_OPTIONS)
    yield from _setting_names()
    yield from _chart_names(manual)
    yield from _http_names(manual)
    yield from _metric_names(manual)
    yield from _names_in_code(manual)


# Python


def _python_names(manual: _Manual) -> _Names:
    """Yield both `__all__` lists with their members and arguments, which the manual declares public as a whole."""
    for module in map(import_module, ("raftq_k8s", "raftq_k8s.client")):
        for name in module.__all__:
            path = f"python {module.__name__}.{name}"
            value = getattr(module, name)
            yield path, True
            if not inspect.isclass(value):
                continue
            members = _members(value)
            yield from ((f"{path}.{member}", True) for member in members)
            for member, function in {**members, "__init__": vars(value).get("__init__")}.items():
                if not inspect.isfunction(function):
                    continue
                arguments = list(inspect.signature(function).parameters)[1:]
                yield from ((f"{path}.{member}({argument})", True) for argument in arguments)
                if name == "Client":
                    fields = _result_fields(_type_hints(function).get("return"), set())
                    yield from ((f"{path}.{member}().{field}", field in manual.words) for field in fields)


def _members(kind: type) -> dict[str, object]:
    """Return the public members that raftq defines in a class."""
    bases = [base for base in kind.__mro__ if base.__module__.startswith("raftq_k8s")]
    found: dict[str, object] = {name: None for base in bases for name in inspect.get_annotations(base)}
    found |= {name: value for base in reversed(bases) for name, value in vars(base).items()}
    return {name: value for name, value in found.items() if not name.startswith("_")}


def _type_hints(owner: object) -> dict[str, object]:
    try:
        return typing.get_type_hints(owner)
    except NameError:  # the annotation names a type that is imported only for type checkers
        return {}


def _result_fields(hint: object, seen: set[type]) -> Iterator[str]:
    """Yield the members of raftq's classes in a type annotation, and of the classes in their fields."""
    for inner in typing.get_args(hint):
        yield from _result_fields(inner, seen)
    if inspect.isclass(hint) and hint.__module__.startswith("raftq_k8s") and hint not in seen:
        seen.add(hint)
        yield from _members(hint)
        for name, inner in _type_hints(hint).items():
            if not name.startswith("_"):
                yield from _result_fields(inner, seen)


def _names_in_programs(manual: _Manual) -> Iterator[str]:
    """Yield the manual's imports, and its chains of attributes such as `node.state.paused`."""
    imports = re.findall(r"from (raftq_k8s[\w.]*) import (?:\(([^)]*)\)|([\w, ]+))", manual.text)
    for module, in_brackets, on_line in imports:
        imported = (in_brackets or on_line).split(",")
        yield from (f"import {module} {each.split()[0]}" for each in imported if each.strip())
    yield from (f"node {chain}" for chain in re.findall(r"\bnode\.((?:state|members)(?:\.\w+)+)", manual.text))


async def _resolvable(names: Iterable[str]) -> set[str]:
    """Return those imports and chains of attributes among `names` that work."""
    node = Raftq(RaftqOptions(), volume=MemoryVolume(MemberId("a")))
    found = set()
    for name in names:
        with suppress(ImportError, AttributeError):
            match name.split():
                case "import", module, attribute:
                    getattr(import_module(module), attribute)
                    found.add(name)
                case "node", chain:
                    attrgetter(chain)(node)
                    found.add(name)
    return found


# Commands and settings


def _command_names(command: Any, path: str) -> _Names:
    yield f"command {path}", not command.hidden
    for parameter in command.params:
        if parameter.param_type_name == "option":
            for flag in (*parameter.opts, *parameter.secondary_opts):
                yield f"command {path} {flag}", not (command.hidden or parameter.hidden)
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from _command_names(subcommand, f"{path} {name}")


def _setting_names() -> _Names:
    """Yield the settings. Each is an option of `raftq agent`, an environment variable and a TOML key."""
    for key, setting in all_settings().items():
        yield f"setting {key}", True
        yield from ((f"setting {key}={choice}", True) for choice in setting.choices)


# The chart and the HTTP API


def _schema_fields(
    schema: object, document: dict[str, Any], above: tuple[str, ...] = (), depth: int = 0
) -> Iterator[tuple[str, ...]]:
    """Yield the path of each property in a JSON schema, unless it is deprecated."""
    if not isinstance(schema, dict) or depth > _MAX_SCHEMA_DEPTH:
        return
    nested = [schema.get("items"), schema.get("additionalProperties")]
    nested += [each for key in ("anyOf", "oneOf", "allOf") for each in schema.get(key, ())]
    if "$ref" in schema:
        target = document
        for part in schema["$ref"].split("/")[1:]:
            target = target[part]
        nested.append(target)
    for each in nested:
        yield from _schema_fields(each, document, above, depth + 1)
    for name, each in schema.get("properties", {}).items():
        if not (isinstance(each, dict) and each.get("deprecated")):
            yield (*above, name)
            yield from _schema_fields(each, document, (*above, name), depth + 1)


def _chart_names(manual: _Manual) -> _Names:
    schema = json.loads(_read("deploy/helm/raftq/values.schema.json"))
    values = _read("deploy/helm/raftq/values.yaml")
    defaults = yaml.safe_load(values)
    for path in _schema_fields(schema, schema):
        yield f"value {'.'.join(path)}", path[0] in defaults and (path[-1] in manual.words or path[-1] in values)


def _http_names(manual: _Manual) -> _Names:
    api = json.loads(json.dumps(openapi.document(OPERATIONS, version="", needs_token=lambda access: False)))
    for path, operations in api["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {path}"
            is_shown = f"`{route}`" in manual.text
            yield f"route {route}", is_shown
            for part, words in _parts_of(operation, api):
                yield f"route {route} {part}", is_shown and manual.words.issuperset(words)
    for field in _schema_fields(api["components"]["schemas"]["Problem"], api):
        yield f"error-field {'.'.join(field)}", manual.words.issuperset(field)


def _parts_of(operation: dict[str, Any], api: dict[str, Any]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield each parameter, header and field of a request and of its successful responses, with its words."""
    for parameter in operation.get("parameters", ()):
        yield f"{parameter['in']} {parameter['name']}", (parameter["name"],)
    bodies = [("request", operation.get("requestBody", {}))]
    bodies += [("response", each) for status, each in operation["responses"].items() if status < "300"]
    for side, body in bodies:
        yield from ((f"{side} header {header}", (header,)) for header in body.get("headers", ()))
        for content in body.get("content", {}).values():
            yield from ((f"{side} {'.'.join(field)}", field) for field in _schema_fields(content.get("schema"), api))


# Metrics, and the names that only the text of the code has


def _metric_names(manual: _Manual) -> _Names:
    for metric in METRICS.values():
        is_shown = f"`{metric.name}" in manual.text
        yield f"metric {metric.name}", is_shown
        yield from ((f"metric {metric.name} {label}", is_shown) for label in metric.labels)
    # The proxy adds the prefix when it prints its metrics.
    for name in re.findall(r'"(?:raftq_proxy_)?(\w+)"', _read("src/raftq_k8s/proxy/metrics.py")):
        yield f"metric raftq_proxy_{name}", bool(re.search(f"`raftq_proxy_{name}[`{{]", manual.text))


def _names_in_code(manual: _Manual) -> _Names:
    code = _read(*_CODE)
    settings = {f"RAFTQ_{key.upper()}" for key in all_settings()}
    for kind, pattern in _TEXT_PATTERNS.items():
        shown = set(re.findall(pattern, manual.text))
        yield from ((f"{kind} {name}", name in shown) for name in set(re.findall(pattern, code)) - settings)
    for problem in re.findall(r'\b[45]\d\d,\s+"([a-z-]+)",', code):
        yield f"error {problem}", problem in manual.words


if __name__ == "__main__":
    RECORD.write_text("".join(f"{name}\n" for name in documented_names()))
