"""The chart's helpers form the layers of docs/design/source-code.md. These tests read the templates without Helm."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

from tests.support.deploy.rendered_chart import CHART, template_code

TEMPLATES = CHART / "templates"
MAY_CALL = {
    "context": {"context"},
    "render": {"context", "render"},
    "checks": {"context", "render", "checks"},
    "notes": {"context", "render", "notes"},
}
"""For each folder of helpers, the folders whose helpers it may include."""

CODE = {path: template_code(path) for path in TEMPLATES.rglob("*.tpl")}
DEFINED_IN = {name: path for path, code in CODE.items() for name in re.findall(r'define "([^"]+)"', code)}


def called_files(code: str) -> set[Path]:
    """Return the files of the helpers that some code names, even if it passes the name to `include` in a variable."""
    return {path for name, path in DEFINED_IN.items() if f'"{name}"' in code}


CALLS = {path: called_files(code) - {path} for path, code in CODE.items()}


def test_every_helper_file_is_in_a_layer() -> None:
    assert {str(path.parent.relative_to(TEMPLATES)) for path in CODE} == MAY_CALL.keys()


def test_no_helper_file_is_in_a_cycle() -> None:
    """`static_order` raises an error that lists the files of a cycle."""
    order = list(TopologicalSorter(CALLS).static_order())
    assert order.index(DEFINED_IN["raftq.name"]) < order.index(DEFINED_IN["raftq.validate"])


def test_helpers_call_only_their_own_layer_and_those_below() -> None:
    calls = [(caller, called) for caller, files in CALLS.items() for called in files]
    assert [
        (caller, called) for caller, called in calls if called.parent.name not in MAY_CALL[caller.parent.name]
    ] == []


def test_objects_print_no_notes_and_run_the_checks_in_one_place() -> None:
    objects = {path.name: called_files(template_code(path)) for path in TEMPLATES.rglob("*.yaml")}
    calls = {(name, called.parent.name) for name, files in objects.items() for called in files}
    assert {call for call in calls if call[1] in ("checks", "notes")} == {("statefulset.yaml", "checks")}


def test_only_the_context_changes_the_values() -> None:
    change = re.compile(r"\b(?:un)?set \$?(?:root)?\.Values\b")
    assert {path.parent.name for path, code in CODE.items() if change.search(code)} == {"context"}


def test_no_message_prints_an_option_of_helm_that_bypasses_the_values_file() -> None:
    option = re.compile(r"--set\b|reuse-values|helm upgrade")
    assert [path.name for path in TEMPLATES.rglob("*.*") if option.search(template_code(path))] == []


def test_only_one_file_calls_lookup() -> None:
    call = re.compile(r"\{\{(?:(?!\}\}).)*\blookup\b", re.DOTALL)
    assert [path.name for path in TEMPLATES.rglob("*.*") if call.search(template_code(path))] == ["_lookups.tpl"]
