"""Reads a command line before typer does, to find the command and the options that select a cluster.

Typer accepts a global option only before the command name, and needs every command to be imported before it parses.
"""

from collections.abc import Sequence
from itertools import islice, pairwise, takewhile
from typing import Any

from raftq_k8s.cli.common.suggestions import CONNECTION_OPTIONS, KubeContext

_NAMESPACE_OPTIONS = ("--namespace", "-n")
CLUSTER_OPTIONS = (
    *_NAMESPACE_OPTIONS,
    *("--release", "--context", "--kubeconfig"),
    *("--cluster", "--user", "--as", "--as-group"),
)
"""The global options that select a cluster from the kubeconfig. Each of them takes a value."""


def read_selection(application: Any, arguments: Sequence[str]) -> KubeContext:
    """Return the options of a command line that select a cluster."""
    moved, kept, _ = _split_options(application, arguments)
    options = list(zip(moved[::2], moved[1::2], strict=False))
    for word, following in pairwise([*takewhile(lambda word: word != "--", kept), ""]):
        name, equals, value = word.partition("=")
        if name in CONNECTION_OPTIONS:
            options.append((name, value if equals else following))
    return KubeContext.from_options(options)


def without_options(arguments: Sequence[str]) -> Sequence[str]:
    """Drop the global options that precede the command name, and return the remaining arguments.

    `--version` counts as a command name.
    """
    for index, (before, argument) in enumerate(pairwise(("", *arguments))):
        if argument == "--version" or not (argument.startswith("-") or before in CLUSTER_OPTIONS):
            return arguments[index:]
    return ()


def cluster_options_first(application: Any, arguments: Sequence[str]) -> list[str]:
    """Move kubeconfig options such as `--namespace` in front of the command name. Return the reordered arguments.

    This lets users put these options anywhere, as with kubectl. An option is not moved if the command defines its own
    option of that name. In `services` and `elections`, the command's own `--namespace` only completes a bare NAME, so
    it is moved if the first argument is NAMESPACE/NAME and there is no global `--namespace` yet.
    """
    moved, kept, first_argument = _split_options(application, arguments)
    takes_workload = command_path(application, kept).startswith(("raftq services", "raftq elections"))
    if takes_workload and "/" in first_argument and not {*moved[::2]} & {*_NAMESPACE_OPTIONS}:
        moved, kept, _ = _split_options(application, arguments, always_global=_NAMESPACE_OPTIONS)
    return [*moved, *kept]


def _split_options(
    application: Any, arguments: Sequence[str], always_global: Sequence[str] = ()
) -> tuple[list[str], list[str], str]:
    """Return the kubeconfig options with their values, the other words, and the first argument of the command."""
    moved: list[str] = []
    kept: list[str] = []
    command = application
    words = iter(arguments)
    first_argument = ""
    for word in words:
        if word == "--":
            return moved, [*kept, word, *words], first_argument
        own = {name: each for each in command.params for name in each.opts if name.startswith("-")}
        name, equals, value = word.partition("=")
        if name.startswith("-n") and name != "-n":  # -nNAME
            name, equals, value = "-n", "=", word[2:]
        if name in CLUSTER_OPTIONS and (command is application or name not in own or name in always_global):
            values = [value] if equals else list(islice(words, 1))
            if not values:
                return [*moved, name], [], ""  # so that typer reports this option's missing value
            moved += [name, *values]
            continue
        kept.append(word)
        if name in own and not equals and not own[name].is_flag:
            kept += islice(words, 1)
        elif not word.startswith("-") and not hasattr(command, "commands"):
            first_argument = first_argument or word
        command = getattr(command, "commands", {}).get(word, command)
    return moved, kept, first_argument


def command_path(application: Any, arguments: Sequence[str]) -> str:
    """Return the full name of the invoked command, such as `raftq data get`."""
    words = ["raftq"]
    offered: dict[str, Any] = getattr(application, "commands", {})
    for argument in without_options(arguments):
        if argument not in offered:
            break
        words.append(argument)
        offered = getattr(offered[argument], "commands", {})
    return " ".join(words)
