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
    Severity.ERROR: ("✗", "red"),
    Severity.WARNING: ("!", "yellow"),
    Severity.OK: ("✓", "green"),
    Severity.SKIPPED: ("-", "dim"),
}
"""The symbol and the style of each severity, in the order in which the findings are shown."""


def draw(headline: Text, findings: Sequence[Finding]) -> Padding:
    """Draw `headline`, and then the worst findings first. Findings of equal severity keep their order."""
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for width in (1, None, None):
        table.add_column(width=width, no_wrap=width == 1, overflow="fold")
    for finding in sorted(findings, key=lambda each: list(_SYMBOLS).index(each.state)):
        symbol, style = _SYMBOLS[finding.state]
        text = Text(finding.found)
        if finding.advice:
            text.append(f"\n→ {finding.advice}", "bold" if finding.state is Severity.ERROR else "")
        table.add_row(Text(symbol, style=style), Text(finding.check, style=style), text)
    errors, warnings = (sum(each.state is state for each in findings) for state in (Severity.ERROR, Severity.WARNING))
    counts = f"errors: {errors}, warnings: {warnings}" if errors or warnings else "no problems found"
    summary = Text(counts, style="bold red" if errors else "bold green")
    return Padding(Group(headline, Text(), table, Text(), summary), (1, 1), expand=False)
