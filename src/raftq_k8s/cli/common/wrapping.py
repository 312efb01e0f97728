"""Wraps and shortens messages without breaking the shell commands in them.

A command is treated as one word. If it is wider than the terminal, the terminal continues it in the next row, and
still copies it as one line. Commands are recognized in the text, because some come from the agents' messages.
"""

import re
from collections.abc import Iterator
from typing import Final

from rich.cells import cell_len

_RAFTQ_COMMANDS: Final = (
    "adopt|data|doctor|drain|elections|history|leases|members|pause|rebuild|recover|report|resume|salvage|services"
    "|snapshot|status|transfer"
)
_START: Final = (
    rf"(?<![\w./-])(?:kubectl [a-z-]|helm (?:--|install|rollback|uninstall|upgrade)|raftq (?:--|{_RAFTQ_COMMANDS}))"
)
_COMMAND: Final = rf"""{_START}(?:'[^'\n]*'|"[^"\n]*"|(?![.,:;] )[^)`\n])*"""
"""Matches a command in a sentence, up to the next punctuation outside of quotes. It may include some further words."""

_WORD: Final = re.compile(rf"(?:{_COMMAND}|\S)+")


def wrap(text: str, width: int) -> Iterator[str]:
    """Yield the lines of `text`, broken at spaces so that they fit into `width` columns where that is possible.

    An indented line is a command as a whole, so it is never broken.
    """
    for paragraph in text.split("\n"):
        if paragraph.startswith("  "):
            yield paragraph
            continue
        start = end = 0
        for word in _WORD.finditer(paragraph):
            if end > start and cell_len(paragraph[start : word.end()]) > width:
                yield paragraph[start:end]
                start = word.start()
            end = word.end()
        yield paragraph[start:end]


def shorten(line: str, length: int) -> str:
    """Cut `line` after `length` characters, or at the end of the command that is there. An ellipsis marks the cut."""
    for command in re.finditer(_COMMAND, line):
        if command.start() < length <= command.end():
            length = command.end() + len(". ")
    return line if len(line) <= length else f"{line[:length]}…"
