"""Findings of `raftq doctor`: what was checked, what was found, and how to solve it."""

import re
from collections.abc import Sequence
from enum import Enum

import msgspec
from rich.console import Console, ConsoleOptions, Group, RenderResult
from rich.measure import Measurement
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


_SHELL_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|\S)+""")


def _break_commands(text: str, width: int) -> str:
    """Break the indented lines of `text` with backslashes, so that a command can be copied from a narrow terminal."""
    lines = []
    for line in text.split("\n"):
        if line.startswith("  ") and len(line) > width:
            first, *words = _SHELL_WORD.findall(line)
            line = f"  {first}"
            for word in words:
                if len(f"{line} {word} \\") > width:
                    lines.append(f"{line} \\")
                    line = "   "
                line += f" {word}"
        lines.append(line)
    return "\n".join(lines)


class _Explanation:
    """The table cell with what a check has found, and its advice."""

    def __init__(self, finding: Finding) -> None:
        self._finding = finding

    def __rich_measure__(self, console: Console, options: ConsoleOptions) -> Measurement:
        return Measurement.get(console, options, Text(f"{self._finding.found}\n→ {self._finding.advice}"))

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        yield Text(_break_commands(self._finding.found, options.max_width))
        if advice := self._finding.advice:
            style = "bold" if self._finding.state is Severity.ERROR else ""
            yield Text(_break_commands(f"→ {advice}", options.max_width), style)


def draw(headline: Text, findings: Sequence[Finding]) -> Padding:
    """Draw `headline`, and then the worst findings first. Findings of equal severity keep their order."""
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for width in (1, None, None):
        table.add_column(width=width, no_wrap=width == 1, overflow="fold")
    for finding in sorted(findings, key=lambda each: list(_SYMBOLS).index(each.state)):
        symbol, style = _SYMBOLS[finding.state]
        table.add_row(Text(symbol, style=style), Text(finding.check, style=style), _Explanation(finding))
    errors, warnings = (sum(each.state is state for each in findings) for state in (Severity.ERROR, Severity.WARNING))
    counts = f"errors: {errors}, warnings: {warnings}" if errors or warnings else "no problems found"
    summary = Text(counts, style="bold red" if errors else "bold green")
    return Padding(Group(headline, Text(), table, Text(), summary), (1, 1), expand=False)
