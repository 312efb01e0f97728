"""Draws the changes that `raftq adopt` plans, for the user to confirm."""

import json
import shlex
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.optional.adopt.patches import Manifest, changes, merge
from raftq_k8s.cli.optional.adopt.probes import read_probes
from raftq_k8s.cli.optional.wrapper_options import find_wrapped, options_of

_SHORT = 80
"""Maximum number of characters of a value, or of a script in a command line, in the table of planned changes."""


def draw_plan(
    heading: str, manifest: Manifest, patch: Manifest, services: Mapping[str, str], notes: Sequence[str]
) -> RenderableType:
    """Draw what `patch` changes in the Deployment `manifest`. `services` describes the change of each Service."""
    wrapped = find_wrapped(merge(manifest, patch)["spec"]["template"]["spec"])
    kept_probes = read_probes(options_of(wrapped).get("--probes", "")) if wrapped else {}
    grid = Table.grid(padding=(0, 2, 0, 0))
    for field, before, after in changes(manifest, patch):
        short = field.removeprefix("spec.").removeprefix("template.spec.")
        change = _describe_change(_without_probes(before), _without_probes(after))
        if after is None and field.rpartition(".")[2] in kept_probes:
            change = "moves into --probes"
        grid.add_row(short, Text(change, overflow="fold"))
    for name, change in services.items():
        grid.add_row(f"Service {name}", Text(change, overflow="fold"))
    parts: list[RenderableType] = [Text(heading), Text(), grid, Text(), *(Text(f"· {note}") for note in notes)]
    return Padding(Group(*parts), (1, 1), expand=False)


def _without_probes(value: Any) -> Any:
    """Replace the JSON of `--probes` in a command line, because it is long, and its headers may contain a password."""
    if not isinstance(value, list) or "--probes" not in value[:-1]:
        return value
    position = value.index("--probes") + 1
    return [*value[:position], "JSON", *value[position + 1 :]]


def _describe_change(before: Any, after: Any) -> str:
    if after is None:
        return "removed"
    if before is None:
        return _as_text(after)
    if isinstance(after, list) and not all(isinstance(each, str) for each in after):
        # Omit the unchanged objects, which would fill the line.
        added, removed = (
            [each for each in one if each not in other] for one, other in ((after, before), (before, after))
        )
        return ", ".join(f"{verb} {_as_text(each)}" for verb, each in (("removes", removed), ("adds", added)) if each)
    if isinstance(after, list) and after[-len(before) :] == before:
        return f"{shlex.join(after[: -len(before)])} {_as_text(before)}"
    if isinstance(after, list):
        return f"   {_as_text(before)}\n→  {_as_text(after)}"
    return f"{_as_text(before)}  →  {_as_text(after)}"


def _as_text(value: Any) -> str:
    """Format a manifest value as one line, truncated to `_SHORT` characters. `--print` shows the full values.

    A command line keeps all of its arguments, because the user confirms them. Only scripts in it are truncated.
    """
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return " ".join(_shorten(each) if len(each.split()) > 1 else each for each in map(shlex.quote, value))
    return _shorten(json.dumps(value).replace('"', "") if isinstance(value, dict | list) else str(value))


def _shorten(text: str) -> str:
    return textwrap.shorten(text, _SHORT, placeholder=" …")
