"""Findings of `raftq doctor`: what was checked, what was found, and how to solve it."""

from collections.abc import Sequence
from enum import Enum

import msgspec
from rich.console import Group
from rich.padding import Padding
from rich.table import Table
from rich.text import Text


class Severity(Enum):
    OK = "ok"
    WARNING = "warning"
    ERROR = "error"
    SKIPPED = "skipped"
    """The check does not apply, or cannot be run from this machine."""


class Finding(msgspec.Struct, frozen=True):
    state: Severity
    check: str
    found: str
    advice: str = ""
    """Text that explains how to fix the problem. Commands may follow on separate, indented lines."""

    @classmethod
    def ok(cls, check: str, found: str, advice: str = "") -> "Finding":
        return cls(Severity.OK, check, found, advice)

    @classmethod
    def warning(cls, check: str, found: str, advice: str = "") -> "Finding":
        return cls(Severity.WARNING, check, found, advice)

    @classmethod
    def error(cls, check: str, found: str, advice: str = "") -> "Finding":
        return cls(Severity.ERROR, check, found, advice)

    @classmethod
    def skipped(cls, check: str, found: str, advice: str = "") -> "Finding":
        return cls(Severity.SKIPPED, check, found, advice)


_SYMBOLS = {
    Severity.OK: ("✓", "green"),
    Severity.WARNING: ("!", "yellow"),
    Severity.ERROR: ("✗", "red"),
    Severity.SKIPPED: ("-", "dim"),
}


def draw(findings: Sequence[Finding]) -> Padding:
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for width in (1, None, None):
        table.add_column(width=width, no_wrap=width == 1, overflow="fold")
    for finding in findings:
        symbol, style = _SYMBOLS[finding.state]
        text = Text(finding.found)
        if finding.advice:
            text.append(f"\n→ {finding.advice}", "bold" if finding.state is Severity.ERROR else "")
        table.add_row(Text(symbol, style=style), Text(finding.check, style=style), text)
    errors, warnings = (sum(each.state is state for each in findings) for state in (Severity.ERROR, Severity.WARNING))
    counts = f"errors: {errors}, warnings: {warnings}" if errors or warnings else "no problems found"
    summary = Text(counts, style="bold red" if errors else "bold green")
    return Padding(Group(table, Text(), summary), (1, 1), expand=False)
