"""Lays out the `--help` of every command that typer parses.

Typer's own layout shows Python types, and divides the width among up to five columns. This layout has two columns, and
gives ranges, defaults and environment variables as sentences.

A command's epilog holds its examples, each in the form `Caption:  [bold]command[/]`. The caption is optional.
"""

import inspect
import re
import textwrap
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

from rich.console import Console
from rich.text import Text

from raftq_k8s.cli.common.output import Panel
from raftq_k8s.cli.common.suggestions import CONNECTION_OPTIONS

_MIN_WIDTH, _MAX_WIDTH = 50, 100
_OPTION_COLUMN = 26
"""The column in which the description of an option starts. A longer option gets a line of its own."""
_COMMAND_COLUMN = 13
_EXAMPLE = re.compile(r"(?:^(?:For example|(.+?)): +)?\[bold\](.+?)\[/\]", re.MULTILINE)


def print_help(context: Any, kubeconfig_options: Collection[str]) -> None:
    """Print the help of the context's command, without the final line break, which typer adds.

    `kubeconfig_options` names the global options that have an effect on this command.
    """
    console = Console(highlight=False)
    page = _Page(console, min(_MAX_WIDTH, max(_MIN_WIDTH, console.width)))
    command = context.command
    parameters = [each for each in command.get_params(context) if not each.hidden]

    page.add_paragraph(Text.assemble(("Usage: ", "bold"), _usage(context.command_path, command, parameters)), hanging=4)
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        page.lines.append(Text())
        for line in re.split(r"\n(?= )", paragraph):  # an indented line is an item of a list
            page.add_paragraph(Text.from_markup(line.replace("\n", " "), emoji=False))
    for heading, commands in _group_commands(command).items():
        page.add_section(heading, [(each.name, summary(each)) for each in commands], _COMMAND_COLUMN)
    for heading, group in _group_parameters(context, parameters, kubeconfig_options).items():
        page.add_section(heading, [(_label(each), _describe(each)) for each in group], _OPTION_COLUMN)
    page.add_examples(_EXAMPLE.findall(command.epilog or ""))
    console.print(Text("\n").join(page.lines), end="", soft_wrap=True)


def summary(command: Any) -> str:
    """Return the first paragraph of a command's help, as one line without markup."""
    return " ".join(Text.from_markup(command.help.partition("\n\n")[0], emoji=False).plain.split())


def _usage(path: str, command: Any, parameters: Sequence[Any]) -> str:
    """Return the synopsis of a command, which names its required options and its arguments."""
    words = [path, *(_label(each) for each in parameters if each.required and not _is_argument(each)), "[OPTIONS]"]
    words += [_label(each) if each.required else f"[{_label(each)}]" for each in parameters if _is_argument(each)]
    if hasattr(command, "commands"):
        words.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    return " ".join(words)


def _group_commands(command: Any) -> dict[str, list[Any]]:
    """Return the subcommands under their headings, in the order of `Panel`."""
    groups: dict[str, list[Any]] = {heading: [] for heading in (*Panel, "Commands")}
    for each in getattr(command, "commands", {}).values():
        if not each.hidden:
            groups[each.rich_help_panel if isinstance(each.rich_help_panel, Panel) else "Commands"].append(each)
    return groups


def _group_parameters(
    context: Any, parameters: Sequence[Any], kubeconfig_options: Collection[str]
) -> dict[str, list[Any]]:
    """Return a command's parameters, and the global options that apply to it, under their headings."""
    # A command's own option replaces the global option of the same name.
    by_name = {each.opts[0]: each for each in (*context.find_root().command.params, *parameters)}
    kubeconfig = [each for name, each in by_name.items() if name in kubeconfig_options]
    connection = [each for each in parameters if each.opts[0] in CONNECTION_OPTIONS]
    arguments = [each for each in parameters if _is_argument(each)]
    return {
        "Arguments": arguments,
        "Options": [each for each in parameters if each not in (*arguments, *kubeconfig, *connection)],
        "Options for connecting through your kubeconfig": kubeconfig,
        "Options for the agents' address and credentials": connection,
    }


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _label(parameter: Any) -> str:
    """Return how a parameter is written on a command line, such as `-n, --namespace NAME`."""
    value: str = parameter.metavar or parameter.name.upper()
    if _is_argument(parameter):
        return value
    names = ", ".join(sorted(parameter.opts, key=len))
    return names if parameter.is_flag else f"{names} {value}"


def _describe(parameter: Any) -> str:
    """Return a parameter's help, followed by one sentence each for its range, default and environment variables."""
    sentences = [parameter.help]
    limits = getattr(parameter, "type", parameter)  # older versions of typer keep the range in click's type
    least, most = getattr(limits, "min", None), getattr(limits, "max", None)
    if most is not None:
        sentences.append(f"The range is {least:g} to {most:g}.")
    elif least:
        sentences.append(f"The minimum is {least:g}.")
    default = parameter.show_default if isinstance(parameter.show_default, str) else parameter.default
    if parameter.required and not _is_argument(parameter):
        sentences.append("This option is required.")
    elif isinstance(default, str | int | float) and not isinstance(default, bool) and default != "":
        sentences.append(f"The default is {default:{'g' if isinstance(default, float) else ''}}.")
    if variables := parameter.envvar:
        sentences.append(f"You can also set {variables if isinstance(variables, str) else ' or '.join(variables)}.")
    return " ".join(sentences)


def _wrap_command(command: str, width: int) -> Iterator[str]:
    """Break a command into lines that a shell reads as the same command. An option stays with its value."""
    joined = re.sub(r"(?<= )(--\S+|[<>]) (?!--)", "\\1\N{NO-BREAK SPACE}", command)
    *continued, last = textwrap.wrap(
        joined, width - 2, initial_indent="  ", subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
    )
    quotes = 0
    for line in continued:
        quotes += line.count("'")
        yield line.replace("\N{NO-BREAK SPACE}", " ") + ("" if quotes % 2 else " \\")
    yield last.replace("\N{NO-BREAK SPACE}", " ")


class _Page:
    """The lines of a help page, wrapped to `width` columns."""

    def __init__(self, console: Console, width: int) -> None:
        self.lines: list[Text] = []
        self._console = console
        self._width = width

    def add_paragraph(self, text: Text, *, hanging: int = 0, label: Text | None = None) -> None:
        """Add a paragraph whose later lines are indented by `hanging` columns. `label` precedes its first line."""
        margin = label or Text()
        for line in text.wrap(self._console, self._width - hanging):
            self.lines.append(margin + line)
            self.lines[-1].rstrip()
            margin = Text(" " * hanging)

    def add_section(self, heading: str, rows: Sequence[tuple[str, str]], column: int) -> None:
        """Add a heading with names and their descriptions, which start in `column`. Without rows, add nothing."""
        if rows:
            self.lines += [Text(), Text(f"{heading}:", "bold")]
        for name, description in rows:
            label = Text.assemble("  ", (name, "cyan"))
            if len(label) + 2 > column:
                self.lines.append(label)
                label = Text()
            label.pad_right(column - len(label))
            self.add_paragraph(Text(description), hanging=column, label=label)

    def add_examples(self, examples: Iterable[tuple[str, str]]) -> None:
        """Add commands, each below its caption if it has one."""
        for index, (caption, command) in enumerate(examples):
            if not index:
                self.lines += [Text(), Text("Examples:", "bold")]
            if caption:
                self.lines.append(Text(f"  # {caption}", "dim"))
            self.lines += map(Text, _wrap_command(command, self._width))
